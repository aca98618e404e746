//! Services whose tasks use the namespaces of another service's tasks: the tasks of slot 1 use the namespaces
//! of slot 1, and so on. `World::at_newest_level` simulates a cluster with this number of nodes.

use crate::{
    budgets::{drain, start},
    scale_down::with_own_volumes,
    world::{
        World,
        spec::{global, job, modify, replicated, volume_mount},
    },
};
use std::collections::BTreeMap;
use wharf_model::{
    Condition, DataFinding, Dependency, Mode, Order, ServiceSpec, Task, TaskState,
    ids::{Millis, NodeId, TaskId},
};
use wharf_replicated::command::Command;

/// Returns the spec with tasks that use the network namespaces of service `vpn`.
fn join_vpn_network(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| {
        spec.template.container.shared_namespaces.network = Some("vpn".to_owned());
        let started = Dependency { condition: Condition::Started, required: true, restart: false };
        spec.depends_on.insert("vpn".to_owned(), started);
    })
}

fn list_nodes(world: &World, service: &str) -> Vec<Option<NodeId>> {
    world.running(service).iter().map(|task| task.node).collect()
}

fn list_task_ids(world: &World, service: &str) -> Vec<TaskId> {
    world.running(service).iter().map(|task| task.id).collect()
}

fn fail(world: &mut World, task: &Task) {
    let now = world.now;
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
}

#[test]
fn tasks_that_share_namespaces_are_on_one_node() {
    let mut world = World::at_newest_level(4);
    let services =
        || vec![("vpn", replicated("vpn:1", 3)), ("app", join_vpn_network(replicated("app:1", 3)))];
    world.apply("shop", services()).unwrap();
    world.run_until_idle();
    assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));
    assert_eq!(list_task_ids(&world, "shop/app").len(), 3);

    // If a namespace owner fails, only the task that uses its namespaces is replaced.
    let vpn = world.running("shop/vpn")[1].clone();
    let before = list_task_ids(&world, "shop/app");
    fail(&mut world, &vpn);
    world.run_until_idle();
    let after = list_task_ids(&world, "shop/app");
    assert_eq!((after[0], after[2]), (before[0], before[2]));
    assert_ne!(after[1], before[1]);
    assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));

    // If a namespace user fails, the owner continues to run.
    let app = world.running("shop/app")[0].clone();
    let vpns = list_task_ids(&world, "shop/vpn");
    fail(&mut world, &app);
    world.run_until_idle();
    assert_eq!(list_task_ids(&world, "shop/vpn"), vpns);
    assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));

    // An update of the owners replaces each user once. Both move together.
    let newest = world.tasks("shop/app").iter().map(|task| task.id).max();
    let mut updated = services();
    updated[0].1.template.container.image = "vpn:2".to_owned();
    world.apply("shop", updated).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/vpn"), ["vpn:2"; 3]);
    assert_eq!(world.tasks("shop/app").iter().filter(|task| Some(task.id) > newest).count(), 3);

    // They also stay together if a node is lost and returns.
    let lost = world.running("shop/vpn")[0].node.unwrap();
    world.lose_node(lost);
    world.run_until_idle();
    assert_eq!(list_task_ids(&world, "shop/app").len(), 3);
    assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));
    world.return_node(lost);
    world.run_until_idle();
    assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));

    // The fourth task of `app` waits, because `vpn` has only three.
    let scale = Command::ScaleServices { replicas: vec![("shop/app".parse().unwrap(), 4)] };
    world.request(scale).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/app");
    assert_eq!(reason, "4 of 4 nodes: waits for shop/vpn.4, whose namespaces it uses");
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn a_namespace_owner_is_placed_on_a_node_that_suits_its_users() {
    let mut world = World::at_newest_level(3);
    let ssd_node = world.node(2);
    let label = BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
    world.request(Command::SetNodeLabels { node: ssd_node, set: label, remove: Vec::new() }).unwrap();
    let app = modify(join_vpn_network(replicated("app:1", 1)), |spec| {
        spec.template.placement.constraints.push("node.labels.disk==ssd".parse().unwrap());
        spec.template.container.mounts.push(volume_mount("shop_data"));
    });
    world.apply("shop", vec![("vpn", replicated("vpn:1", 1)), ("app", app.clone())]).unwrap();
    world.run_until_idle();
    assert_eq!(
        (list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app")),
        (vec![Some(ssd_node)], vec![Some(ssd_node)])
    );
    // Without the constraint, the volume still determines the node.
    let unconstrained = modify(app, |spec| spec.template.placement.constraints.clear());
    world.apply("shop", vec![("vpn", replicated("vpn:2", 1)), ("app", unconstrained)]).unwrap();
    world.run_until_idle();
    assert_eq!(
        (list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app")),
        (vec![Some(ssd_node)], vec![Some(ssd_node)])
    );
    world.lose_node(ssd_node);
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/vpn");
    assert!(
        reason.contains("volume shop_data is on node-3 (needed by shop/app, which uses its namespaces)"),
        "{reason}"
    );
}

#[test]
fn a_namespace_owner_leaves_room_for_its_user_beside_other_slots() {
    let with_memory =
        |spec: ServiceSpec, memory| modify(spec, |spec| spec.template.resources.reservations.memory = memory);
    // The small node, with 1,000 bytes of memory, has room for one task of each service, or for several tasks
    // of `vpn`.
    let mut world = World::at_newest_level(1);
    let large = world.add_node(4_000_000_000, 3_000);
    let services = |replicas| {
        let app = with_memory(join_vpn_network(replicated("app:1", replicas)), 600);
        vec![("vpn", with_memory(replicated("vpn:1", replicas), 100)), ("app", app)]
    };
    for replicas in [4, 5] {
        world.apply("shop", services(replicas)).unwrap();
        world.run_until_idle();
        assert_eq!(world.running("shop/app").len(), replicas as usize);
        let on_large = list_nodes(&world, "shop/vpn").iter().filter(|node| **node == Some(large)).count();
        assert_eq!(on_large, replicas as usize - 1);
    }
}

#[test]
fn global_services_share_namespaces_on_each_node() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("vpn", global("vpn:1")), ("app", join_vpn_network(global("app:1")))]).unwrap();
    world.run_until_idle();
    assert_eq!(list_task_ids(&world, "shop/app").len(), 2);
    let vpn = world.running("shop/vpn")[0].clone();
    let before = list_task_ids(&world, "shop/app");
    fail(&mut world, &vpn);
    world.run_until_idle();
    let after = list_task_ids(&world, "shop/app");
    assert!(after.len() == 2 && after[0] != before[0] && after[1] == before[1], "{before:?} {after:?}");
}

fn scale(world: &mut World, services: &[&str], replicas: u32) {
    let replicas = services.iter().map(|name| (name.parse().unwrap(), replicas)).collect();
    world.request(Command::ScaleServices { replicas }).unwrap();
}

fn run_rounds(world: &mut World, rounds: usize) {
    for _ in 0..rounds {
        world.run_round();
    }
}

/// Runs the cluster for a minute. Returns the running slots of `vpn` and `app`.
fn settle(world: &mut World) -> [Vec<u32>; 2] {
    world.run_for(60_000);
    ["shop/vpn", "shop/app"].map(|name| world.running_slots(name))
}

#[test]
fn paired_services_keep_the_same_slots_whenever_they_are_scaled_down() {
    let disturbances: [fn(&mut World); 3] = [
        |world| drain(world, 0),
        |world| {
            let task = world.running("shop/app").remove(0);
            fail(world, &task);
        },
        |world| {
            let task = world.running("shop/vpn").remove(0);
            fail(world, &task);
        },
    ];
    let (vpn, app) = ("shop/vpn", "shop/app");
    let sequences = [vec![vec![vpn, app]], vec![vec![vpn], vec![app]], vec![vec![app], vec![vpn]]];
    for order in [Order::StopFirst, Order::StartFirst] {
        let owner = modify(replicated("vpn:1", 2), |spec| spec.update.order = order);
        let user = modify(join_vpn_network(replicated("app:1", 2)), |spec| {
            spec.template.restart.delay = Millis(1_000);
        });
        for (index, disturb) in disturbances.iter().enumerate() {
            for sequence in &sequences {
                for (before, between) in (0..12).flat_map(|rounds| [(rounds, 1), (rounds, 20)]) {
                    let mut world = start(3, 2, vec![("vpn", owner.clone()), ("app", user.clone())]);
                    disturb(&mut world);
                    run_rounds(&mut world, before);
                    for services in sequence {
                        scale(&mut world, services, 1);
                        run_rounds(&mut world, between);
                    }
                    let case = format!("{order:?}, {index}, {sequence:?}, {before}, {between}");
                    assert_eq!(settle(&mut world), [[1], [1]], "{case}");
                }
            }
        }
    }
}

/// Returns a cluster in which both services run, and `sparse` has only the slot 2. They are not paired yet.
fn start_with_gap(sparse: &str, vpn: ServiceSpec, app: ServiceSpec) -> World {
    let mut world = start(2, 2, vec![("vpn", vpn), ("app", app)]);
    scale(&mut world, &[sparse], 2);
    world.run_for(60_000);
    let task = world.running(sparse).remove(0);
    fail(&mut world, &task);
    world.deliver_reports();
    scale(&mut world, &[sparse], 1);
    world.run_for(60_000);
    assert_eq!(world.running_slots(sparse), [2]);
    world
}

#[test]
fn a_service_that_joins_later_takes_the_slots_of_its_owner() {
    let (vpn, app) = (replicated("vpn:1", 1), replicated("app:1", 1));
    for (sparse, slot) in [("shop/vpn", 2), ("shop/app", 1)] {
        for is_new in [false, true] {
            let mut world = start_with_gap(sparse, vpn.clone(), app.clone());
            if is_new {
                world.apply("shop", vec![("vpn", vpn.clone())]).unwrap();
                world.run_for(60_000);
            }
            let owners = list_task_ids(&world, "shop/vpn");
            world.apply("shop", vec![("vpn", vpn.clone()), ("app", join_vpn_network(app.clone()))]).unwrap();
            assert_eq!(settle(&mut world), [[slot], [slot]], "{sparse}, {is_new}");
            assert_eq!(list_task_ids(&world, "shop/vpn"), owners);
            assert_eq!(list_nodes(&world, "shop/vpn"), list_nodes(&world, "shop/app"));
        }
    }
}

#[test]
fn a_pair_keeps_the_slot_in_which_one_of_them_has_data() {
    for has_owner_data in [false, true] {
        let (vpn, app) = (replicated("vpn:1", 2), join_vpn_network(replicated("app:1", 2)));
        let (vpn, app) =
            if has_owner_data { (with_own_volumes(vpn), app) } else { (vpn, with_own_volumes(app)) };
        let mut world = World::at_newest_level(2);
        for (agent, finding) in world.agents.values_mut().zip([DataFinding::Unwritten, DataFinding::Written])
        {
            agent.finding = Some(finding);
        }
        world.apply("shop", vec![("vpn", vpn), ("app", app)]).unwrap();
        assert_eq!(settle(&mut world), [[1, 2], [1, 2]]);
        scale(&mut world, &["shop/vpn", "shop/app"], 1);
        assert_eq!(settle(&mut world), [[2], [2]], "{has_owner_data}");
    }
}

#[test]
fn a_task_that_waits_for_its_namespaces_keeps_its_memory_when_more_owners_come() {
    let reserve = |spec, memory| modify(spec, |spec| spec.template.resources.reservations.memory = memory);
    let mut world = World::at_newest_level(3);
    world.limits.max_creations = 2;
    let user = join_vpn_network(reserve(job("job", 1, 2), 400));
    let services = vec![
        ("agent", global("web:1")),
        ("each", reserve(ServiceSpec { mode: Mode::GlobalJob, ..job("job", 0, 0) }, 100)),
        ("job", user),
        ("vpn", reserve(replicated("vpn:1", 4), 100)),
    ];
    world.apply("shop", services).unwrap();
    // The world checks that the state machine accepts each placement.
    world.run_until_idle();
    assert_eq!(world.tasks("shop/job")[0].status.state, TaskState::Complete);
}
