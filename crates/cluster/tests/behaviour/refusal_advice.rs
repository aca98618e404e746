//! Follows the command that a refusal names, as it is printed. Commands that only show something are left
//! out.

use crate::world::{
    World,
    spec::{global, job, modify, replicated, with_volume},
};
use std::sync::Arc;
use wharf_cluster::{
    command::Command,
    ids::NodeId,
    model::{Run, Schedule, ServiceName, ServiceSpec, StackSpec, VolumeSpec},
};

const VOLUME: &str = "shop_data";

/// What the advised command is for.
enum Purpose {
    /// The refused command succeeds afterwards.
    Prepares,
    /// It is what the user should have run.
    Replaces,
}

/// Refusal with its advice.
struct Case {
    /// Brings the cluster into the state for the refusal, and returns the command that is refused.
    cause: fn(&mut World) -> Command,
    /// First words of the advice.
    advice: &'static str,
    purpose: Purpose,
}

fn name_service() -> ServiceName {
    ServiceName::new("shop", "app")
}

fn create_apply(spec: ServiceSpec, volume: Option<VolumeSpec>) -> Command {
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("app".to_owned(), spec)].into(),
        volumes: volume.map(|volume| (VOLUME.to_owned(), volume)).into_iter().collect(),
        ..StackSpec::default()
    };
    Command::ApplyStack { spec, expected_version: None }
}

fn run(world: &mut World, command: Command) {
    let described = format!("{command:?}");
    world.request(command).unwrap_or_else(|refusal| panic!("{described}: {refusal}"));
    world.run_for(10_000);
    for node in Vec::from_iter(world.state.nodes().map(|node| node.id)) {
        world.delete_volumes(node);
    }
    world.run_for(10_000);
}

/// Starts a task with a volume. Returns its node, and the other one.
fn start_database(world: &mut World) -> (NodeId, NodeId) {
    run(world, create_apply(with_volume(replicated("db:1", 1)), Some(VolumeSpec::default())));
    let home = world.running("shop/app")[0].node.expect("a running task has a node");
    (home, if home == world.node(0) { world.node(1) } else { world.node(0) })
}

fn apply_job_with_parameter(world: &mut World) {
    let spec = modify(job("job:1", 1, 1), |spec| spec.parameters = ["NAME".to_owned()].into());
    run(world, create_apply(spec, None));
}

fn change_left_volume(world: &mut World, wanted: VolumeSpec) -> Command {
    start_database(world);
    run(world, Command::RemoveStack { stack: "shop".to_owned() });
    create_apply(with_volume(replicated("db:1", 1)), Some(wanted))
}

const CASES: &[Case] = &[
    Case {
        cause: |world| {
            run(world, create_apply(replicated("web:1", 1), None));
            create_apply(global("web:1"), None)
        },
        advice: "wharf rm service",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            let spec = Arc::new(modify(job("job:1", 1, 1), |spec| spec.run = Some(Run::default())));
            let start = Command::Run { name: "once".to_owned(), spec, node: None };
            run(world, start.clone());
            start
        },
        advice: "wharf rm service",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |_| {
            let external = VolumeSpec { external: true, ..VolumeSpec::default() };
            create_apply(with_volume(replicated("db:1", 1)), Some(external))
        },
        advice: "wharf volume create",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            let options =
                [("type", "tmpfs"), ("device", "tmpfs")].map(|(key, value)| (key.into(), value.into()));
            change_left_volume(world, VolumeSpec { options: options.into(), ..VolumeSpec::default() })
        },
        advice: "wharf volume rm",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            change_left_volume(world, VolumeSpec { driver: "plugin".to_owned(), ..VolumeSpec::default() })
        },
        advice: "wharf volume rm",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            let schedule = Some(Schedule { cron: "@yearly".to_owned(), ..Schedule::default() });
            run(world, create_apply(ServiceSpec { schedule, ..job("job:1", 1, 1) }, None));
            run(world, Command::ScaleServices { replicas: vec![(name_service(), 0)] });
            Command::RestartService { service: name_service() }
        },
        advice: "wharf scale",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            let schedule =
                Some(Schedule { cron: "@yearly".to_owned(), suspended: true, ..Schedule::default() });
            run(world, create_apply(ServiceSpec { schedule, ..job("job:1", 1, 1) }, None));
            Command::RestartService { service: name_service() }
        },
        advice: "wharf scale",
        purpose: Purpose::Prepares,
    },
    Case {
        cause: |world| {
            apply_job_with_parameter(world);
            Command::RestartService { service: name_service() }
        },
        advice: "wharf job start",
        purpose: Purpose::Replaces,
    },
    Case {
        cause: |world| {
            apply_job_with_parameter(world);
            Command::QueueRun { service: name_service(), values: [].into() }
        },
        advice: "wharf job start",
        purpose: Purpose::Replaces,
    },
    Case {
        cause: |world| {
            run(world, create_apply(job("job:1", 1, 1), None));
            Command::QueueRun { service: name_service(), values: [].into() }
        },
        advice: "wharf restart",
        purpose: Purpose::Replaces,
    },
    Case {
        cause: |world| {
            let (home, other) = start_database(world);
            for (node, held) in [(home, vec![VOLUME.to_owned()]), (other, Vec::new())] {
                world.propose(Command::ReportVolumes { node, held: Some(held) }).expect("it is a report");
            }
            Command::RemoveVolumeCopy { name: VOLUME.to_owned(), node: home }
        },
        advice: "wharf volume move",
        purpose: Purpose::Replaces,
    },
    Case {
        cause: |world| {
            let (node, _) = start_database(world);
            run(world, Command::RemoveStack { stack: "shop".to_owned() });
            Command::RemoveVolumeCopy { name: VOLUME.to_owned(), node }
        },
        advice: "wharf volume rm",
        purpose: Purpose::Replaces,
    },
    Case {
        cause: |world| {
            let (home, other) = start_database(world);
            world.lose_node(home);
            Command::AcceptVolumeData { name: VOLUME.to_owned(), node: other }
        },
        advice: "wharf node rm",
        purpose: Purpose::Prepares,
    },
];

/// Returns the command that `wharf` sends for these arguments. `NODE` is a node without the volume.
fn translate(world: &World, arguments: &[&str]) -> Command {
    let parse = |name: &str| name.parse::<ServiceName>().unwrap_or_else(|_| panic!("{name} is no service"));
    let split = |pair: &str| pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    let find_node = |name: &str| {
        let has_volume = |id| world.state.volume(VOLUME).is_some_and(|volume| volume.data.is_on(id));
        let mut nodes = world.state.nodes();
        let found = nodes.find(|node| if name == "NODE" { !has_volume(node.id) } else { node.name == name });
        found.map(|node| node.id).expect("the advice names a node")
    };
    match *arguments {
        ["rm", "service", name] => Command::RemoveService { service: parse(name), volumes: false },
        ["restart", name] => Command::RestartService { service: parse(name) },
        ["scale", pair] => {
            let (name, number) = split(pair).expect("it has a number");
            Command::ScaleServices { replicas: vec![(parse(&name), number.parse().expect("it is a number"))] }
        }
        ["job", "start", name, pair] => {
            Command::QueueRun { service: parse(name), values: split(pair).into_iter().collect() }
        }
        ["node", "rm", name] => Command::RemoveNode { node: find_node(name), force: false },
        ["volume", "create", name] => {
            Command::CreateVolume { name: name.to_owned(), spec: VolumeSpec::default(), node: None }
        }
        ["volume", "rm", name] => Command::RemoveVolume { name: name.to_owned(), force: false },
        ["volume", "move", name, "--to", node] => {
            Command::MoveVolume { name: name.to_owned(), to: find_node(node) }
        }
        _ => panic!("add {arguments:?} to this function"),
    }
}

#[test]
fn the_command_that_a_refusal_names_leads_on() {
    for Case { cause, advice, purpose } in CASES {
        let mut world = World::at_newest_level(2);
        let refused = cause(&mut world);
        let refusal = world.propose(refused.clone()).unwrap_err().to_string();
        println!("{refusal}");
        let printed = refusal[refusal.find(advice).unwrap()..].split([';', ')']).next().unwrap();
        let command = translate(&world, &Vec::from_iter(printed.split(' ').skip(1)));
        run(&mut world, command);
        if matches!(purpose, Purpose::Prepares) {
            world.propose(refused).unwrap();
        }
    }
}
