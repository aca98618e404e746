//! The steps of `pre_start` run once for each template. `World` simulates a cluster.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_model::{Hook, NodeDescription, ServiceSpec, StackSpec, level::Level};
use wharf_replicated::command::Command;

fn with_step(image: &str, replicas: u32, step_image: Option<&str>) -> ServiceSpec {
    let step = Hook { image: step_image.map(str::to_owned), ..Hook::default() };
    modify(replicated(image, replicas), |spec| spec.template.container.hooks.pre_start.push(step))
}

fn upgrade_agents(world: &mut World) {
    let nodes: Vec<_> = world.state.nodes().cloned().collect();
    for node in nodes {
        let description =
            NodeDescription { runs_pre_start: true, ..NodeDescription::clone(&node.description) };
        assert!(description.lowered_to(Level::SEVENTH).level() <= Level::SEVENTH);
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
    }
}

fn needs_steps(world: &World) -> bool {
    let service = world.service("shop/web");
    world.state.needs_pre_start(service, service.template_version)
}

#[test]
fn replicas_wait_for_the_task_that_runs_the_steps() {
    let mut world = World::at_newest_level(3);
    assert_eq!(with_step("web:1", 3, None).level(), Level::PRE_START);
    world.apply("shop", vec![("web", with_step("web:1", 3, None))]).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/web");
    assert!(reason.contains("its agent is too old for pre_start"), "{reason}");

    upgrade_agents(&mut world);
    for _ in 0..5 {
        world.run_leader();
    }
    assert_eq!(world.tasks("shop/web").iter().filter(|task| task.node.is_some()).count(), 1);
    assert_eq!(world.unplaced_reason("shop/web"), "waiting for shop/web.1 to run pre_start");
    assert!(needs_steps(&world));
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 3);
    assert!(!needs_steps(&world));

    // Each new template runs them, even if an earlier one was the same.
    for image in ["web:2", "web:1"] {
        world.apply("shop", vec![("web", with_step(image, 3, None))]).unwrap();
        assert!(needs_steps(&world), "{image}");
        world.run_until_idle();
        assert_eq!(world.running_images("shop/web"), [image; 3]);
        assert!(!needs_steps(&world), "{image}");
    }

    // The restart of all replicas does not.
    for task in world.running("shop/web") {
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    }
    world.deliver_reports();
    assert!(world.running("shop/web").is_empty() && !needs_steps(&world));
}

#[test]
fn a_step_gets_the_image_that_the_stack_runs() {
    let pinned = "registry.test/tools:latest@sha256:ab";
    let services = [
        ("own", with_step(pinned, 1, Some("tools"))),
        ("same", with_step("web:1", 1, Some("tools"))),
        ("other", with_step("web:1", 1, Some("tools:2"))),
    ];
    let services = services.map(|(name, spec)| (name.to_owned(), spec)).into();
    let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    World::at_newest_level(1).state.qualify_images(&mut spec);
    let image = |name: &str| spec.services[name].template.container.hooks.pre_start[0].image.as_deref();
    assert_eq!([image("own"), image("same"), image("other")], [None, Some(pinned), Some("tools:2")]);
}
