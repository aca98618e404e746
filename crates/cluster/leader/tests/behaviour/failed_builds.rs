//! The record of a client's failed build.

use crate::world::{World, spec::replicated};
use wharf_replicated::command::Command;

fn report(world: &mut World, stack: &str, failed_service: Option<&str>) {
    let (stack, failed_service) = (stack.to_owned(), failed_service.map(str::to_owned));
    world.request(Command::ReportBuild { stack, failed_service, details: "exit code 2".to_owned() }).unwrap();
}

#[test]
fn a_failed_build_stays_until_a_good_one_or_a_release() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_for(60_000);
    let read = |world: &World| {
        let stack = world.state.stack("shop").unwrap();
        (stack.version, stack.failed_build.as_ref().map(|build| build.service.clone()))
    };
    let (version, _) = read(&world);
    report(&mut world, "shop", Some("web"));
    world.recreate_replica();
    assert_eq!(read(&world), (version, Some("web".to_owned())));
    report(&mut world, "shop", None);
    assert_eq!(read(&world), (version, None));

    report(&mut world, "shop", Some("web"));
    world.apply("shop", vec![("web", replicated("web:2", 1))]).unwrap();
    assert_eq!(read(&world).1, None);
    report(&mut world, "other", Some("web"));
    assert!(world.state.stack("other").is_none());
}
