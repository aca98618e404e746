//! Files of projects in the state: which contents stay, who may use them, and which nodes get their tasks.

use crate::{
    access::permit,
    world::{
        World,
        spec::{modify, replicated},
    },
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AccessValue, Mount, MountKind, NodeDescription, ProjectContent, Quota, StackSpec, Submounts, level::Level,
};
use wharf_replicated::{access::Rights, command::Command, handlers::check_command, state::Rejection};

/// Returns the command that stores the listing `version` with a chunk of its own, and one that all versions
/// share.
fn upload(stack: &str, version: &str, size: u64) -> Command {
    let chunk = format!("{version}chunk");
    let content = |size, parts| {
        Arc::new(ProjectContent { data: b"sealed".to_vec().into(), size, parts, ..ProjectContent::default() })
    };
    let contents = BTreeMap::from([
        (Arc::from(chunk.as_str()), content(size, Vec::new())),
        (Arc::from("shared"), content(1, Vec::new())),
        (Arc::from(version), content(1, vec![Arc::from(chunk.as_str()), Arc::from("shared")])),
    ]);
    Command::StoreProjectContents { stack: stack.to_owned(), contents }
}

fn create_stack(stack: &str, version: &str) -> StackSpec {
    let kind = MountKind::Project { source: "./conf".to_owned(), version: version.to_owned() };
    let mount = Mount { kind, target: "/conf".to_owned(), read_only: true };
    let web = modify(replicated("web:1", 1), |spec| spec.template.container.mounts = vec![mount]);
    StackSpec { name: stack.to_owned(), services: [("web".to_owned(), web)].into(), ..StackSpec::default() }
}

fn apply(spec: StackSpec) -> Command {
    Command::ApplyStack { spec, expected_version: None }
}

fn deploy(world: &mut World, version: &str) {
    world.request(upload("shop", version, 1)).unwrap();
    world.request(apply(StackSpec { project: version.to_owned(), ..create_stack("shop", version) })).unwrap();
    world.run_until_idle();
}

fn upgrade_agent(world: &mut World, index: usize) {
    let node = world.node(index);
    let description = NodeDescription::clone(&world.state.node(node).unwrap().description);
    let description = NodeDescription { has_project_files: true, ..description };
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

fn list_contents(world: &World, stack: &str) -> Vec<String> {
    world.state.project_contents_of(stack).map(|(id, _)| id.to_string()).collect()
}

#[test]
fn contents_stay_as_long_as_a_template_or_the_project_needs_them() {
    let mut world = World::at_newest_level(1);
    upgrade_agent(&mut world, 0);
    for number in 10..30 {
        deploy(&mut world, &format!("v{number}"));
    }
    let contents = list_contents(&world, "shop");
    let versions = world.service("shop/web").templates.len();
    assert!(versions < 20 && !contents.contains(&"v10chunk".to_owned()), "{contents:?}");
    assert_eq!(contents.len(), 2 * versions + 1, "{contents:?}");
    assert_eq!(world.state.project_version("shop"), Some("v29"));
    world.recreate_replica();

    world.request(Command::UndoRollout { service: "shop/web".parse().unwrap(), to: None }).unwrap();
    world.run_until_idle();
    let container = &world.service("shop/web").spec.template.container;
    assert_eq!(container.project_versions().collect::<Vec<_>>(), ["v28"]);

    // The task may have to start again until it has stopped.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    assert!(
        world.state.project_version("shop").is_none() && world.state.project_content("shop", "v28").is_some()
    );
    world.run_until_idle();
    assert_eq!(list_contents(&world, "shop"), ["v29"], "the next apply is compared with this listing");
    let without_chunks = apply(StackSpec { project: "v29".to_owned(), ..create_stack("shop", "v29") });
    assert!(matches!(world.request(without_chunks), Err(Rejection::Conflict(_))));
    deploy(&mut world, "v29");
}

#[test]
fn the_last_hundred_removed_stacks_without_data_are_remembered() {
    let mut world = World::at_newest_level(1);
    let names = Vec::from_iter((0..=100).map(|number| format!("shop{number:03}")));
    let is_remembered = |world: &World, name: &str| {
        let has_specs = world.state.list_last_specs(name).contains_key("web");
        assert_eq!(world.state.find_last_listing(name), has_specs.then_some("v1"));
        assert_eq!(list_contents(world, name).len(), usize::from(has_specs));
        has_specs
    };
    let create = |world: &mut World, name: &str| {
        world.request(upload(name, "v1", 1)).unwrap();
        let services = [("web".to_owned(), replicated("web:1", 0))].into();
        let spec =
            StackSpec { name: name.to_owned(), services, project: "v1".to_owned(), ..StackSpec::default() };
        world.request(apply(spec)).unwrap();
    };
    for name in &names {
        create(&mut world, name);
        world.request(Command::RemoveStack { stack: name.clone() }).unwrap();
        world.run_until_idle();
    }
    world.recreate_replica();
    assert!(!is_remembered(&world, &names[0]));
    assert!(names[1..].iter().all(|name| is_remembered(&world, name)));

    create(&mut world, &names[1]);
    assert_eq!(world.state.stack(&names[1]).unwrap().version, 1);
    world.request(Command::RemoveStackWithData { stack: names[1].clone() }).unwrap();
    world.run_until_idle();
    assert!(!is_remembered(&world, &names[1]));
}

#[test]
fn uploads_wait_for_an_hour_and_are_limited() {
    let mut world = World::at_newest_level(0);
    world.request(upload("left", "v1", 1)).unwrap();
    world.run_for(3_000_000);
    world.request(upload("shop", "v1", 200 << 20)).unwrap();
    assert_eq!(list_contents(&world, "left").len(), 3);
    world.run_for(1_000_000);
    world.request(upload("shop", "v2", 1)).unwrap();
    assert_eq!(list_contents(&world, "left"), [""; 0]);

    let rejection = world.request(upload("shop", "v3", 100 << 20)).unwrap_err();
    assert!(rejection.to_string().contains("256 MiB"), "{rejection}");
    let rights: Rights = ["deploy:shop*".parse().unwrap()].into_iter().collect();
    for number in 1..=4 {
        let command = upload(&format!("shop{number}"), "v1", 200 << 20);
        let of_stack: Rights = [format!("deploy:shop{number}").parse().unwrap()].into_iter().collect();
        check_command(&world.state, &of_stack, &command).unwrap();
        world.request(command).unwrap();
    }
    let refusal = check_command(&world.state, &rights, &upload("shop5", "v1", 200 << 20)).unwrap_err();
    assert!(refusal.0.contains("the cluster"), "{refusal}");
    assert!(check_command(&world.state, &rights, &upload("bank", "v1", 1)).is_err());

    let quota = Quota { stacks: vec!["shop*".parse().unwrap()], ..Quota::default() };
    let value = Box::new(AccessValue::Quota(quota));
    world.request(Command::StoreAccess { name: "team".to_owned(), value, expected_version: 0 }).unwrap();
    let refusal = check_command(&world.state, &rights, &upload("shop5", "v1", 1)).unwrap_err();
    assert!(refusal.0.contains("quota team"), "{refusal}");

    let mut printed = upload("shop", "v1", 1);
    assert_eq!(printed.level(), Level::SIXTH);
    printed.remove_secrets();
    assert!(!format!("{printed:?}").contains("Blob(6 bytes)"), "{printed:?}");
}

#[test]
fn the_files_of_one_account_leave_room_for_others() {
    let mut world = World::at_newest_level(0);
    for stack in ["ann-1", "ann-2"] {
        world.request(upload(stack, "v1", 250 << 20)).unwrap();
    }
    let check = |world: &World, role: &str, stack: &str| {
        let rights: Rights = [role.parse().unwrap()].into_iter().collect();
        check_command(&world.state, &rights, &upload(stack, "v1", 100 << 20))
    };
    let refusal = check(&world, "deploy:ann-*", "ann-3").unwrap_err();
    assert!(refusal.0.contains("your stacks") && refusal.0.contains("ann-1 has 250 MiB"), "{refusal}");
    check(&world, "deploy:bob-*", "bob-1").unwrap();
    check(&world, "deploy:*", "ann-3").unwrap();
    for stack in ["eve-1", "eve-2"] {
        world.request(upload(stack, "v1", 250 << 20)).unwrap();
    }
    let refusal = check(&world, "deploy:bob-*", "bob-1").unwrap_err();
    assert!(refusal.0.contains("(other stacks have 1000 MiB)"), "{refusal}");
}

#[test]
fn files_need_no_permit_and_belong_to_one_stack() {
    let mut world = World::at_newest_level(1);
    world.request(upload("shop", "v1", 1)).unwrap();
    let foreign = world.request(apply(create_stack("blog", "v1")));
    assert!(matches!(foreign, Err(Rejection::Conflict(_))), "{foreign:?}");
    let rights: Rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    let mut spec = create_stack("shop", "v1");
    assert_eq!(spec.level(), Level::SIXTH);
    check_command(&world.state, &rights, &apply(spec.clone())).unwrap();

    // The node writes initial files, also for a read-only mount.
    permit(&mut world, "shop", &["bind-ro:/srv/conf"]);
    let container = &mut spec.services.get_mut("web").unwrap().template.container;
    let source = "/srv/conf".to_owned();
    container.mounts[0].kind =
        MountKind::Bind { source, create_host_path: true, propagation: None, submounts: Submounts::Included };
    container.initial_files.insert("/conf".to_owned(), "v1".to_owned());
    let refusal = check_command(&world.state, &rights, &apply(spec)).unwrap_err();
    assert!(refusal.0.contains("bind:/srv/conf"), "{refusal}");
}

#[test]
fn older_agents_get_no_task_with_files() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, "v1");
    assert!(world.unplaced_reason("shop/web").contains("agent is too old"));
    upgrade_agent(&mut world, 1);
    world.run_until_idle();
    assert_eq!(world.running("shop/web")[0].node, Some(world.node(1)));
}
