//! Names of services. Wharf's services belong to stacks (`shop/web`). Docker's have plain names, and a stack
//! is only a label.

use std::collections::BTreeMap;

use wharf_model::RUN_STACK;
pub(super) use wharf_model::expand::NAMESPACE_LABEL;
use wharf_proto::docker_names::DEFAULT_STACK;
pub(crate) use wharf_proto::docker_names::{list_full_names, service_name, stack_namespace};

/// Returns the full name for a new service. If its name starts with the stack in its label, the service is in
/// this stack: `shop_web` becomes `shop/web`. All other services are in the stack `docker`, also services
/// whose label names one of the reserved stacks `run` and `docker`.
pub(super) fn full_name(name: &str, labels: &BTreeMap<String, String>) -> String {
    if let Some(stack) = labels.get(NAMESPACE_LABEL)
        && !["", RUN_STACK, DEFAULT_STACK].contains(&stack.as_str())
        && let Some(suffix) = name.strip_prefix(stack.as_str())
        && let Some(service) = suffix.strip_prefix('_')
        && service.starts_with(|c: char| c.is_ascii_alphanumeric())
    {
        return format!("{stack}/{service}");
    }
    format!("{DEFAULT_STACK}/{name}")
}

/// Returns whether a service is in the stack `run`. Wharf stores each container of `docker run` and `wharf
/// run` as such a service, which must not appear among the services of the swarm.
pub(super) fn is_run(full_name: &str) -> bool {
    full_name.strip_prefix(RUN_STACK).is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn in_stack(name: &str, stack: &str) -> String {
        full_name(name, &BTreeMap::from([(NAMESPACE_LABEL.to_owned(), stack.to_owned())]))
    }

    #[test]
    fn services_are_in_the_stack_of_their_label() {
        assert_eq!(full_name("web", &BTreeMap::new()), "docker/web");
        assert_eq!(in_stack("shop_web", "shop"), "shop/web");
        assert_eq!(in_stack("my_shop_web_1", "my_shop"), "my_shop/web_1");
        for (name, stack) in
            [("web", "shop"), ("run_web", "run"), ("docker_web", "docker"), ("a__b", "a"), ("_b", "")]
        {
            assert_eq!(in_stack(name, stack), format!("docker/{name}"));
        }
        assert_eq!((stack_namespace("docker/web"), stack_namespace("shop/web")), (None, Some("shop")));
        assert!(is_run("run/web") && !is_run("running/web"));
    }

    #[test]
    fn a_name_can_be_in_several_stacks() {
        assert_eq!(list_full_names("my_shop_web"), ["my/shop_web", "my_shop/web", "docker/my_shop_web"]);
        assert_eq!(list_full_names("docker_web"), ["docker/docker_web"]);
    }

    proptest! {
        #[test]
        fn names_survive_the_conversion(name in "[a-z0-9_]{1,20}", stack in "[a-z0-9_]{0,10}") {
            prop_assert_eq!(service_name(&in_stack(&name, &stack)), name);
        }
    }
}
