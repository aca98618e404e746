//! Ids as clients of Docker write them. [`wharf_proto::docker_names`] derives them from Wharf's ids and
//! names.

use uuid::Uuid;
pub(crate) use wharf_client::request_id;
pub use wharf_proto::docker_names::container_id;
pub(crate) use wharf_proto::docker_names::{
    endpoint_id, network_id, node_id, object_id, parse_container_id, parse_node_id, parse_swarm_id, swarm_id,
};

use crate::error::ApiError;

/// Number of digits that clients show of an id.
pub(crate) const SHORT_LENGTH: usize = 12;

/// Returns a random id of 64 hexadecimal digits, for commands in containers and for anonymous volumes.
pub(crate) fn random_id() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

/// Returns the first digits of an id, as clients show it.
pub(crate) fn short(id: &str) -> &str {
    id.get(..SHORT_LENGTH).unwrap_or(id)
}

/// Finds an object in Docker's order: by its full id, its exact name, or any prefix of its id. `id` returns
/// the id of an object, and `is_named` tells whether an object has a name.
///
/// # Errors
/// If several ids have the prefix.
pub(crate) fn find<'a, T>(
    objects: &'a [T],
    text: &str,
    id: impl Fn(&T) -> String,
    is_named: impl Fn(&T, &str) -> bool,
) -> Result<Option<&'a T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let ids: Vec<String> = objects.iter().map(id).collect();
    let exact = ids.iter().position(|id| id == text);
    let named = || objects.iter().position(|object| is_named(object, text));
    if let Some(index) = exact.or_else(named) {
        return Ok(objects.get(index));
    }
    let mut matching = objects.iter().zip(&ids).filter(|(_, id)| id.starts_with(text));
    match (matching.next(), matching.next()) {
        (Some(_), Some(_)) => {
            Err(ApiError::invalid(format!("multiple IDs found with provided prefix: {text}")))
        }
        (first, _) => Ok(first.map(|(object, _)| object)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;
    use wharf_model::ids::TaskId;

    proptest! {
        #[test]
        fn ids_can_be_decoded(number: u64) {
            let id = container_id(TaskId(number));
            prop_assert!(id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
            prop_assert_eq!(parse_container_id(&id), Some(TaskId(number)));
            let id = swarm_id(number);
            prop_assert!(id.len() == 25 && id.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase()));
            prop_assert_eq!(parse_swarm_id(&id), Some(number));
            let node = number >> 1;
            prop_assert_eq!(parse_node_id(&node_id(node)), Some(node));
            prop_assert_ne!(node_id(node), swarm_id(node));
        }

        #[test]
        fn other_texts_are_no_ids(text in "\\PC{0,70}") {
            prop_assert_eq!(parse_container_id(&text), None);
            prop_assert_eq!(parse_swarm_id(&text), None);
        }
    }

    #[test]
    fn ids_of_neighbours_have_different_prefixes() {
        let shortened = |id: String| id[..SHORT_LENGTH].to_owned();
        let containers: BTreeSet<String> =
            (0..10_000).map(|number| shortened(container_id(TaskId(number)))).collect();
        assert_eq!(containers.len(), 10_000);
        let objects: BTreeSet<String> = (0..10_000).map(|number| shortened(swarm_id(number))).collect();
        assert_eq!(objects.len(), 10_000);
    }

    #[test]
    fn objects_with_the_same_name_have_different_ids() {
        assert_ne!(object_id("secret", "key", 1), object_id("secret", "key", 2));
        assert_ne!(object_id("secret", "key", 1), object_id("config", "key", 1));
        assert_eq!(object_id("secret", "key", 1).len(), 25);
        assert_ne!(network_id("a", 1, 1), network_id("a", 11, 1));
        assert_ne!(random_id(), random_id());
        assert_eq!(random_id().len(), 64);
    }

    #[test]
    fn objects_are_found_by_id_then_name_then_prefix() {
        let objects = [("abc1", "x"), ("abd2", "abc"), ("abd2x", "abd")];
        let found = |text: &str| {
            find(&objects, text, |object| object.0.to_owned(), |object, name| object.1 == name)
                .map(|found| found.map(|object| object.0))
        };
        assert_eq!(found("abc").unwrap(), Some("abd2"), "a name has priority over a prefix");
        assert_eq!(found("abd2").unwrap(), Some("abd2"), "a full id has priority over a prefix");
        assert_eq!(found("abc1").unwrap(), Some("abc1"));
        assert_eq!((found("").unwrap(), found("zz").unwrap()), (None, None));
        assert_eq!(found("ab").unwrap_err().status, http::StatusCode::BAD_REQUEST);
    }
}
