//! Quotas limit what the stacks of users need together.

use super::{apply, create_stack, run, store};
use crate::world::{
    World,
    spec::{host_port, modify, replicated},
};
use wharf_model::{AccessValue, KernelSettings, Mode, Quota, StackSpec};
use wharf_replicated::{
    access::{Rights, check_new_limits},
    command::Command,
    handlers::check_quotas,
};

#[test]
fn a_quota_rejects_growth_and_names_what_uses_it() {
    let mut world = World::at_newest_level(2);
    let limited = |replicas: u32, mebibytes: u64| {
        modify(replicated("web:1", replicas), |spec| spec.template.resources.limits.memory = mebibytes << 20)
    };
    world.apply("team-a", vec![("web", limited(2, 300))]).unwrap();
    world.request(run(&world, "one", "team-b", limited(1, 100))).unwrap();
    let quota = |memory: u64| {
        AccessValue::Quota(Quota {
            stacks: vec!["team-*".parse().unwrap()],
            memory: Some(memory << 20),
            ports: Some(1),
            ..Quota::default()
        })
    };
    store(&mut world, "teams", quota(1000));
    let check = |world: &World, command: Command| {
        check_quotas(&world.state, &command).err().map(|refusal| refusal.0).unwrap_or_default()
    };
    let scale =
        |replicas: u32| Command::ScaleServices { replicas: vec![("team-a/web".parse().unwrap(), replicas)] };
    assert_eq!(check(&world, scale(3)), "");
    let expected = "quota teams limits memory to 1000 MiB, and this change needs 1300 MiB (team-a/web 1200 MiB, run/one 100 MiB)";
    assert!(check(&world, scale(4)).starts_with(expected), "{}", check(&world, scale(4)));
    assert!(
        check(&world, run(&world, "two", "team-c", limited(1, 301))).starts_with("quota teams limits memory")
    );
    assert!(check(&world, run(&world, "two", "team-c", limited(1, 0))).contains("needs a limit"));
    assert!(
        check(
            &world,
            apply(create_stack("team-c", modify(limited(1, 200), |spec| spec.mode = Mode::Global)))
        )
        .contains("team-c/web 400 MiB")
    );
    let ports = modify(limited(1, 1), |spec| spec.template.container.ports = [80, 443].map(host_port).into());
    assert!(check(&world, apply(create_stack("team-c", ports))).contains("published ports to 1"));
    assert_eq!(check(&world, apply(create_stack("other", limited(9, 0)))), "");
    // A service that replaces another service gets its share.
    let replaced = StackSpec {
        services: [("api".to_owned(), limited(3, 300))].into(),
        name: "team-a".to_owned(),
        ..StackSpec::default()
    };
    assert_eq!(check(&world, apply(replaced)), "");
    let update = |mebibytes| {
        check_new_limits(
            &world.state,
            &Rights::ADMIN,
            world.service("run/one"),
            Some(&limited(1, mebibytes).template.resources),
            Some(&KernelSettings::default()),
        )
    };
    assert!(update(50).is_ok() && update(101).is_err() && update(0).is_err());
    store(&mut world, "teams", quota(100));
    assert_eq!(check(&world, scale(1)), "", "stacks above their quota can shrink");
}

#[test]
fn tasks_that_do_not_stop_keep_their_share_of_a_quota() {
    let mut world = World::at_newest_level(1);
    store(
        &mut world,
        "shop",
        AccessValue::Quota(Quota {
            stacks: vec!["shop".parse().unwrap()],
            tasks: Some(2),
            ..Quota::default()
        }),
    );
    world.apply("shop", vec![("old", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    let next = apply(create_stack("shop", replicated("web:1", 1)));
    assert!(check_quotas(&world.state, &next).unwrap_err().0.contains("shop/old 2"));
    world.run_until_idle();
    assert_eq!(check_quotas(&world.state, &next), Ok(()));
}

#[test]
fn a_refusal_names_all_missing_limits() {
    let mut world = World::at_newest_level(1);
    let stacks = vec!["team-*".parse().unwrap()];
    let quota = Quota { stacks, memory: Some(1 << 30), nano_cpus: Some(1_000_000_000), ..Quota::default() };
    store(&mut world, "teams", AccessValue::Quota(quota));
    let refusal =
        check_quotas(&world.state, &run(&world, "one", "team-a", replicated("web:1", 1))).unwrap_err();
    assert!(refusal.0.contains("--cpus and --memory"), "{refusal}");
}
