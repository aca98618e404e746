//! A plan names a fixed address that a container does not get, and a password that a route loses.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_leader::preview::{describe_compose_differences, describe_opened_routes};
use wharf_model::{NetworkUse, Order, ServiceSpec, StackSpec};

fn describe(world: &World, web: &ServiceSpec) -> Vec<(String, String)> {
    let services = [("web".to_owned(), web.clone())].into();
    let spec = StackSpec { name: "shop".into(), services, ..StackSpec::default() };
    let notes = describe_compose_differences(&world.state, &spec);
    notes.into_iter().map(|note| (note.service.to_string(), note.text)).collect()
}

#[test]
fn a_plan_says_if_a_container_does_not_get_its_fixed_address() {
    let world = World::at_newest_level(1);
    for (replicas, order, is_own) in
        [(1, Order::StopFirst, true), (2, Order::StopFirst, false), (1, Order::StartFirst, false)]
    {
        let web = modify(replicated("web:1", replicas), |spec| {
            let fixed = NetworkUse { address: Some([10, 82, 6, 11].into()), ..NetworkUse::default() };
            spec.template.container.networks = [("ring".to_owned(), fixed)].into();
            spec.update.order = order;
        });
        let notes = describe(&world, &web);
        assert_eq!(notes.iter().any(|(_, text)| text.contains("sees another address")), !is_own, "{notes:?}");
    }
}

#[test]
fn a_route_that_loses_its_password_gets_a_warning() {
    let create = |route: &str| {
        modify(replicated("web:1", 1), |spec| {
            spec.labels.insert("wharf.route".to_owned(), route.to_owned());
        })
    };
    let closed = "shop.test:80?password-file=/run/secrets/door";
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", create(closed))]).unwrap();
    for (route, warnings) in [(closed, 0), ("shop.test:80", 1)] {
        let services = [("web".to_owned(), create(route))].into();
        let spec = StackSpec { name: "shop".into(), services, ..StackSpec::default() };
        assert_eq!(describe_opened_routes(&world.state, &spec).len(), warnings, "{route}");
    }
}
