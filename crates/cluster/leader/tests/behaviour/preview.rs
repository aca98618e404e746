//! Previews of stacks, compared with the result of applying them. `World` simulates a cluster.

use crate::world::{
    World,
    spec::{global, host_port, job, modify, replicated, update_config, with_volume},
};
use std::collections::BTreeMap;
use wharf_leader::{
    intent::list_data_images,
    preview::{Action, PlannedTask, Preview, Unplaced, preview},
    scheduler::explain_no_eligible_node,
};
use wharf_model::{
    CONTAINER_NAME_LABEL, FailureAction, FileSpec, Mode, NetworkSpec, NodeState, Order, PullPolicy, Schedule,
    ServiceName, ServiceSpec, StackSpec, UpdateConfig, VolumeSpec, ids::Millis,
};
use wharf_replicated::{command::Command, state::Rejection};

fn create_stack(services: &[(&str, &ServiceSpec)]) -> StackSpec {
    let services = services.iter().map(|(name, spec)| ((*name).to_owned(), (*spec).clone())).collect();
    StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() }
}

/// Previews and applies a stack, and checks that the new placements match the preview.
fn preview_and_apply(world: &mut World, services: &[(&str, &ServiceSpec)]) -> Preview {
    let preview = preview(&world.state, &create_stack(services)).unwrap();
    let before = world.state.clone();
    let services = services.iter().map(|(name, spec)| (*name, (*spec).clone())).collect();
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    let mut placements = Vec::new();
    for service in world.state.services_of("shop") {
        for task in world.state.tasks_of(service.id) {
            if let Some(node) = task.node
                && task.is_wanted()
                && before.task(task.id).is_none_or(|before| before.node.is_none())
            {
                let node_name = world.state.node(node).unwrap().name.clone();
                placements.push(PlannedTask {
                    service: service.name.clone(),
                    slot: task.slot,
                    node,
                    node_name,
                });
            }
        }
    }
    assert_eq!(preview.placements, placements);
    preview
}

fn list_actions(preview: &Preview) -> BTreeMap<&str, Action> {
    preview.changes.iter().map(|change| (&*change.service.service, change.action)).collect()
}

#[test]
fn the_first_record_of_a_container_name_is_no_change() {
    let mut world = World::at_newest_level(1);
    let with_name = |name: &str| {
        modify(replicated("web:1", 1), |spec| {
            spec.labels.insert(CONTAINER_NAME_LABEL.to_owned(), name.to_owned());
        })
    };
    preview_and_apply(&mut world, &[("web", &replicated("web:1", 1))]);
    let task = world.running("shop/web")[0].id;
    let recorded = preview_and_apply(&mut world, &[("web", &with_name("first"))]);
    assert_eq!(list_actions(&recorded)["web"], Action::Unchanged);
    assert_eq!(world.service("shop/web").spec.labels[CONTAINER_NAME_LABEL], "first");
    let renamed = preview_and_apply(&mut world, &[("web", &with_name("second"))]);
    assert_eq!(renamed.changes[0].fields[0].to_string(), "container_name: first -> second");
    assert_eq!(world.running("shop/web")[0].id, task);
}

#[test]
fn previews_match_the_result_of_applying_a_stack() {
    let mut world = World::at_newest_level(3);
    let web = modify(replicated("web:1", 5), |spec| {
        spec.update = update_config(2, Order::StopFirst, FailureAction::Pause);
    });
    let agent = global("agent:1");
    let cache = modify(replicated("cache:1", 4), |spec| spec.template.container.ports.push(host_port(6379)));
    let first = preview_and_apply(&mut world, &[("web", &web), ("agent", &agent), ("cache", &cache)]);
    // The stack did not exist before.
    assert_eq!(first.version, 0);
    // Each node has room for only one task of `cache`, because its port is published on the node.
    assert_eq!(first.placements.len(), 5 + 3 + 3);
    let cache_name = ServiceName::new("shop", "cache");
    let reason = "3 of 3 nodes: port 6379/tcp is taken".to_owned();
    assert_eq!(first.unplaced, [Unplaced { service: cache_name, tasks: 1, reason, is_wait: false }]);
    assert!(first.changes.iter().all(|change| change.action == Action::Create));

    let web = modify(web, |spec| {
        spec.template.container.image = "web:2".to_owned();
        spec.template.container.environment.insert("A".to_owned(), "1".to_owned());
    });
    let agent = modify(agent, |spec| spec.update = UpdateConfig { delay: Millis(5), ..spec.update.clone() });
    let second =
        preview_and_apply(&mut world, &[("web", &web), ("agent", &agent), ("new", &replicated("new:1", 2))]);
    assert_eq!(second.version, 1);
    assert_eq!(
        list_actions(&second),
        BTreeMap::from([
            ("agent", Action::Configure),
            ("cache", Action::Remove),
            ("new", Action::Create),
            ("web", Action::Update),
        ])
    );
    let web_change = second.changes.iter().find(|change| &*change.service.service == "web").unwrap();
    let differences = Vec::from_iter(web_change.fields.iter().map(ToString::to_string));
    assert_eq!(differences, ["environment.A: 1 added", "image: web:1 -> web:2"]);

    let web = modify(web, |spec| spec.mode = Mode::Replicated { replicas: 8 });
    let third = preview_and_apply(&mut world, &[("web", &web), ("agent", &agent)]);
    assert_eq!(list_actions(&third)["web"], Action::Scale);
    assert_eq!(list_actions(&third)["agent"], Action::Unchanged);
    assert_eq!(third.placements.len(), 3);
}

#[test]
fn changes_of_networks_volumes_and_secrets_are_previewed() {
    let mut world = World::at_newest_level(1);
    let mut spec = create_stack(&[("web", &replicated("web:1", 1))]);
    spec.networks.insert("shop_back".to_owned(), NetworkSpec::default());
    spec.volumes.insert("shop_data".to_owned(), VolumeSpec::default());
    let secret =
        FileSpec { version: "one".to_owned(), data: Some(b"x".to_vec().into()), ..FileSpec::default() };
    spec.secrets.insert("shop_key".to_owned(), secret);
    let list = |world: &World, spec: &StackSpec| -> Vec<(&str, String, Action)> {
        let planned = preview(&world.state, spec).unwrap().objects;
        planned.into_iter().map(|change| (change.kind, change.name.to_string(), change.action)).collect()
    };
    let change = |kind, name: &str, action| (kind, name.to_owned(), action);
    let created = [("network", "shop_back"), ("secret", "shop_key"), ("volume", "shop_data")];
    assert_eq!(list(&world, &spec), created.map(|(kind, name)| change(kind, name, Action::Create)));
    world.request(Command::ApplyStack { spec: spec.clone(), expected_version: None }).unwrap();
    world.run_until_idle();
    assert_eq!(list(&world, &spec), []);
    spec.networks.get_mut("shop_back").unwrap().internal = true;
    spec.secrets.clear();
    let changed =
        [change("network", "shop_back", Action::Configure), change("secret", "shop_key", Action::Remove)];
    assert_eq!(list(&world, &spec), changed);
}

#[test]
fn a_preview_does_not_change_the_state_and_rejects_invalid_stacks() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let before = world.state.clone();
    assert!(preview(&world.state, &create_stack(&[("web", &replicated("web:2", 9))])).is_ok());
    // A replicated service cannot become a job.
    let rejection = preview(&world.state, &create_stack(&[("web", &job("web:1", 1, 1))]));
    assert!(matches!(rejection.unwrap_err().plain(), Rejection::Precondition(_)));
    assert_eq!(world.state, before);
}

#[test]
fn a_large_rollout_is_previewed_in_few_batches() {
    let mut world = World::at_newest_level(5);
    let web = |image| {
        modify(replicated(image, 400), |spec| {
            let config = update_config(1, Order::StopFirst, FailureAction::Pause);
            spec.update = UpdateConfig { delay: Millis(1_000), ..config };
        })
    };
    world.apply("shop", vec![("web", web("web:1"))]).unwrap();
    world.run_until_idle();
    // The preview updates several tasks at once, although the service allows only one, because its rounds are
    // limited.
    let preview = preview(&world.state, &create_stack(&[("web", &web("web:2"))])).unwrap();
    assert_eq!(preview.placements.len(), 400);
}

#[test]
fn a_frequent_job_does_not_use_up_the_rounds_of_a_preview() {
    let mut world = World::at_newest_level(3);
    let web = |image| {
        modify(replicated(image, 3), |spec| {
            let config = update_config(1, Order::StopFirst, FailureAction::Pause);
            spec.update = UpdateConfig { delay: Millis::from_mins(60), ..config };
        })
    };
    world.apply("shop", vec![("web", web("web:1"))]).unwrap();
    world.run_until_idle();
    let frequent = modify(job("job:1", 1, 1), |spec| {
        spec.schedule = Some(Schedule { cron: "@every 1s".to_owned(), ..Schedule::default() });
    });
    let stack = create_stack(&[("web", &web("web:2")), ("job", &frequent)]);
    assert_eq!(preview(&world.state, &stack).unwrap().placements.len(), 3);
}

#[test]
fn a_global_service_without_eligible_nodes_has_a_reason() {
    let mut world = World::at_newest_level(3);
    let agent = modify(global("agent:1"), |spec| {
        spec.template.placement.constraints.extend("node.labels.disk==ssd".parse());
    });
    let preview = preview_and_apply(&mut world, &[("agent", &agent)]);
    let service = ServiceName::new("shop", "agent");
    let reason = "3 of 3 nodes: the placement constraint node.labels.disk==ssd is not met".to_owned();
    assert_eq!(preview.unplaced, [Unplaced { service, tasks: 0, reason: reason.clone(), is_wait: false }]);
    let result = explain_no_eligible_node(&world.state, world.service("shop/agent")).unwrap();
    assert_eq!((&*result.reason, result.is_temporary), (reason.as_str(), false));

    // An eligible node that is unknown may become ready again.
    let node = world.node(1);
    let set = [("disk".to_owned(), "ssd".to_owned())].into();
    world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
    world.set_node(node, NodeState::Unknown);
    let result = explain_no_eligible_node(&world.state, world.service("shop/agent")).unwrap();
    assert!(result.is_temporary && result.reason.contains("1: not ready"), "{result:?}");
    world.return_node(node);
    world.run_until_idle();
    assert_eq!(explain_no_eligible_node(&world.state, world.service("shop/agent")), None);
    assert_eq!(world.running("shop/agent").len(), 1);
    // In a cluster without nodes, one may join later.
    assert!(
        explain_no_eligible_node(&World::new().state, world.service("shop/agent"))
            .is_some_and(|result| result.is_temporary)
    );
}

#[test]
fn a_service_with_data_and_its_companions_should_keep_their_image() {
    let mut world = World::at_newest_level(1);
    let before = vec![
        ("db", with_volume(replicated("db:1@old", 1))),
        ("worker", replicated("db:1@old", 1)),
        ("ahead", replicated("db:1@other", 1)),
        ("web", replicated("web:1@old", 1)),
    ];
    world.apply("shop", before).unwrap();
    world.run_until_idle();
    let list_kept = |db: &ServiceSpec| {
        let plain = replicated("db:1@new", 1);
        let web = replicated("web:1@new", 1);
        let services = [("db", db), ("worker", &plain), ("ahead", &plain), ("added", &plain), ("web", &web)];
        let kept = list_data_images(&world.state, &create_stack(&services));
        assert!(kept.values().all(|image| image == "db:1@old"), "{kept:?}");
        Vec::from_iter(kept.into_keys()).join(" ")
    };
    let db = with_volume(replicated("db:1@new", 1));
    assert_eq!(list_kept(&db), "added db worker");
    assert_eq!(list_kept(&with_volume(replicated("db:1@new", 2))), "added db worker");
    assert_eq!(list_kept(&with_volume(replicated("db:2@new", 1))), "");
    let changed = modify(db, |spec| spec.template.container.pull_policy = PullPolicy::Never);
    assert_eq!(list_kept(&changed), "added db worker");
}
