//! A standby never makes a service less available without saying so: settings, one-off containers, the
//! choice of the standby, and the conditions of a failover.

use crate::{
    standbys::{DATA, LOGS, create_stack, create_world, lead, list_wanted_nodes, read_record, start},
    world::{
        World,
        spec::{job, modify, replicated, volume_mount},
    },
};
use std::{sync::Arc, time::Duration};
use wharf_leader::{
    preview::{Severity, preview},
    standby::{Planner, list_limits, stays_plain},
};
use wharf_model::{
    NodeDescription, Run, StackSpec, StandbyPhase, StandbyPolicy, TRUST_LABEL, VolumeSpec,
    fencing::Report,
    ids::{Millis, NodeId},
    level::Level,
};
use wharf_replicated::command::{Command, ImageVolumeReport, TaskReport};

const AGE: Duration = Duration::from_secs(3);

fn apply(world: &mut World, spec: StackSpec) {
    world.request(Command::ApplyStack { spec, expected_version: None }).expect("the stack is valid");
    world.run_for(1_000);
}

fn settle(world: &mut World) {
    (0..4).for_each(|_| lead(world, AGE));
}

fn create_volume(world: &mut World, name: &str, spec: VolumeSpec, node: NodeId) {
    let command = Command::CreateVolume { name: name.to_owned(), spec, node: Some(node) };
    world.request(command).expect("the name is free");
}

pub(crate) fn run_with(world: &mut World, names: &[&str]) {
    let spec = modify(job("look:1", 1, 1), |spec| {
        spec.run = Some(Run::default());
        spec.template.container.mounts = names.iter().copied().map(volume_mount).collect();
    });
    let command = Command::Run { name: "look".to_owned(), spec: Arc::new(spec), node: None };
    world.request(command).expect("the run is valid");
    // The job must not complete.
    for _ in 0..20 {
        if !world.running("run/look").is_empty() {
            return;
        }
        world.run_round();
    }
    panic!("the run has not started: {:?}", world.tasks("run/look"));
}

fn read_limits(world: &World) -> String {
    list_limits(&world.state, world.state.volume(DATA).expect("the volume exists")).concat()
}

fn list_warnings(world: &World, spec: &StackSpec) -> String {
    let notes = preview(&world.state, spec).expect("the stack is valid").notes;
    notes.into_iter().filter(|note| note.severity != Severity::Note).map(|note| note.text).collect()
}

#[test]
fn a_stack_adopts_a_created_volume_and_no_other_stack_changes_its_standby() {
    let mut world = create_world();
    let node = world.node(0);
    for name in [DATA, LOGS] {
        create_volume(&mut world, name, VolumeSpec::default(), node);
    }
    apply(&mut world, create_stack(&[DATA]));
    for name in [DATA, LOGS] {
        let volume = world.state.volume(name).unwrap();
        assert_eq!((volume.stack.as_deref(), volume.spec.standby.is_some()), (Some("shop"), name == DATA));
    }
    let spec = StackSpec { name: "blog".to_owned(), ..create_stack(&[DATA, LOGS]) };
    let refusal = world.request(Command::ApplyStack { spec, expected_version: None }).unwrap_err();
    assert!(refusal.to_string().contains("would have no effect"), "{refusal}");
}

#[test]
fn an_unchanged_file_adopts_no_volume_after_an_upgrade() {
    let mut world = World::with_nodes(3);
    world.propose(Command::RaiseLevel { to: Level::SEVENTH }).unwrap();
    let node = world.node(0);
    create_volume(&mut world, DATA, VolumeSpec::default(), node);
    apply(&mut world, create_stack(&[DATA]));
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    let warnings = list_warnings(&world, &create_stack(&[DATA]));
    assert!(warnings.contains("x-wharf-standby of volume shop_data has no effect"), "{warnings}");
    apply(&mut world, create_stack(&[DATA]));
    let volume = world.state.volume(DATA).unwrap();
    assert!(volume.stack.is_none() && volume.spec.standby.is_none(), "{volume:?}");

    apply(&mut world, create_stack(&[]));
    apply(&mut world, create_stack(&[DATA]));
    assert!(world.state.volume(DATA).unwrap().spec.standby.is_some());
}

#[test]
fn a_run_joins_no_units() {
    let (mut world, writer, _) = start();
    let spec = VolumeSpec { standby: Some(StandbyPolicy::default()), ..VolumeSpec::default() };
    create_volume(&mut world, "other", spec, writer);
    settle(&mut world);
    run_with(&mut world, &[DATA, "other"]);
    settle(&mut world);
    assert_eq!(world.state.list_standby_units().len(), 2);
}

#[test]
fn data_is_not_moved_beside_a_run() {
    let mut world = create_world();
    apply(&mut world, create_stack(&[]));
    run_with(&mut world, &[DATA, LOGS]);
    world.request(Command::ApplyStack { spec: create_stack(&[DATA, LOGS]), expected_version: None }).unwrap();
    assert!(stays_plain(&world.state, world.state.volume(DATA).unwrap()));
    let (db, run) = (world.running("shop/db")[0].id, world.running("run/look")[0].id);
    let node = world.running("shop/db")[0].node.unwrap();
    let mut planner = Planner::new(world.now);
    let report = Report { blocking_tasks: vec![db, run], ..Report::default() };
    planner.receive(&world.state, node, "1-1", report, world.now);
    let commands = planner.decide(&world.state, world.now);
    assert!(commands.is_empty(), "{commands:?}");
}

#[test]
fn a_trusted_writer_gets_no_untrusted_standby() {
    let mut world = create_world();
    apply(&mut world, create_stack(&[DATA, LOGS]));
    let trust = |world: &mut World, node: NodeId| {
        let set = [(TRUST_LABEL.to_owned(), "true".to_owned())].into();
        world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
        settle(world);
    };
    let writer = list_wanted_nodes(&world)[0].unwrap();
    trust(&mut world, writer);
    let reason = world.state.explain_missing_standby(world.state.volume(DATA).unwrap()).unwrap().0;
    assert!(reason.contains("is not trusted") && read_record(&world).order.standby.is_none(), "{reason}");
    let last = world.state.nodes().map(|node| node.id).filter(|id| *id != writer).max().unwrap();
    trust(&mut world, last);
    assert_eq!(read_record(&world).order.standby, Some(last));
}

#[test]
fn the_plan_warns_of_one_controller_and_the_standby_avoids_its_machine() {
    let (.., usual) = start();
    let mut world = create_world();
    let add = |world: &mut World, name: String, number: u8| {
        let address = format!("192.0.2.{number}:7400");
        world.propose(Command::AddController { name, address, level: Level::NEWEST }).unwrap();
    };
    let name = world.state.node(usual).unwrap().description.hostname.clone();
    add(&mut world, name, 1);
    let spec = create_stack(&[DATA, LOGS]);
    assert!(list_warnings(&world, &spec).contains("fewer than 3 controllers"));
    apply(&mut world, spec);
    settle(&mut world);
    assert!(read_record(&world).order.standby.is_some_and(|standby| standby != usual));
    for number in [2, 3] {
        add(&mut world, format!("c{number}"), number);
    }
    assert_eq!(read_limits(&world), "");
}

#[test]
fn max_loss_includes_the_lease() {
    for (seconds, is_automatic) in [(15, false), (20, true)] {
        let (mut world, writer, standby) = start();
        let mut spec = create_stack(&[DATA, LOGS]);
        spec.volumes.get_mut(DATA).unwrap().standby =
            Some(StandbyPolicy { max_loss: Millis::from_secs(seconds) });
        assert_eq!(list_warnings(&world, &spec).contains("includes the lease"), !is_automatic);
        apply(&mut world, spec);
        world.lose_node(writer);
        settle(&mut world);
        assert_eq!(read_record(&world).order.writer, if is_automatic { standby } else { writer });
    }
}

#[test]
fn a_failover_waits_for_room_on_the_standby() {
    let (mut world, writer, standby) = start();
    let mut spec = create_stack(&[DATA, LOGS]);
    spec.services.get_mut("db").unwrap().template.resources.reservations.memory = 600;
    apply(&mut world, spec);
    world.run_for(10_000);
    assert_eq!(read_limits(&world), "");
    let large = modify(replicated("large:1", 2), |spec| spec.template.resources.reservations.memory = 600);
    world.apply("other", vec![("large", large)]).unwrap();
    world.run_for(1_000);
    assert!(
        read_limits(&world).contains("no room for shop/db: not enough memory"),
        "{}",
        read_limits(&world)
    );

    world.lose_node(writer);
    settle(&mut world);
    assert_eq!(read_record(&world).order.phase, StandbyPhase::Steady);
    assert_eq!(read_record(&world).order.writer, writer);
    world.apply("other", vec![("large", replicated("large:1", 0))]).unwrap();
    world.run_for(10_000);
    settle(&mut world);
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
}

#[test]
fn a_downgraded_writer_runs_no_task_and_is_not_replaced() {
    let (mut world, writer, _) = start();
    let present = NodeDescription::clone(&world.state.node(writer).unwrap().description);
    let description = NodeDescription { keeps_standbys: false, has_directories: false, ..present };
    world.propose(Command::DescribeNode { node: writer, description }).unwrap();
    settle(&mut world);
    assert_eq!(list_wanted_nodes(&world), [None]);
    world.lose_node(writer);
    settle(&mut world);
    let order = read_record(&world).order;
    assert_eq!((order.writer, order.phase), (writer, StandbyPhase::Steady));
}

#[test]
fn a_lost_store_fails_over_unless_a_task_runs_or_the_standby_fails() {
    for (replicas, standby_fails, fails_over) in [(0, false, true), (1, false, false), (0, true, false)] {
        let (mut world, writer, standby) = start();
        let mut spec = create_stack(&[DATA, LOGS]);
        spec.services.get_mut("db").unwrap().mode = replicated("db:1", replicas).mode;
        apply(&mut world, spec);
        let copied = world.now;
        let mut planner = Planner::new(world.now);
        for _ in 0..15 {
            let order = read_record(&world).order;
            for (node, lacks_data) in [(writer, true), (standby, standby_fails)] {
                let report = Report {
                    version: order.version,
                    epoch: order.epoch,
                    lacks_data,
                    error: if lacks_data { "I/O error".to_owned() } else { String::new() },
                    has_fenced: order.phase == StandbyPhase::Takeover,
                    copy_age: Some(world.now.duration_since(copied)),
                    ..Report::default()
                };
                planner.receive(&world.state, node, &order.unit, report, world.now);
            }
            for command in planner.decide(&world.state, world.now) {
                world.propose(command).unwrap();
            }
            world.run_for(1_000);
        }
        let volume = world.state.volume(DATA).unwrap();
        assert_eq!(volume.data.is_on(standby), fails_over, "{volume:?}");
        assert!(volume.standby_history.failovers.iter().all(|failover| failover.count_lost_seconds() < 20));
    }
}

/// Lets a new leader decide once, after the standby has reported that it has no copy.
fn report_no_copy(world: &mut World, standby: NodeId) {
    let order = read_record(world).order;
    let report = Report { version: order.version, epoch: order.epoch, has_fenced: true, ..Report::default() };
    let mut planner = Planner::new(world.now);
    planner.receive(&world.state, standby, &order.unit, report, world.now);
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).unwrap();
    }
}

#[test]
fn a_takeover_ends_if_the_standby_has_lost_its_copy() {
    let (mut world, writer, standby) = start();
    world.lose_node(writer);
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    assert_eq!(read_record(&world).order.phase, StandbyPhase::Takeover);
    (0..2).for_each(|_| report_no_copy(&mut world, standby));
    let record = read_record(&world);
    assert_eq!(
        (record.order.phase, record.order.writer, record.has_copy),
        (StandbyPhase::Steady, writer, false)
    );
}

#[test]
fn a_writer_without_its_store_starts_empty_only_if_the_standby_has_no_copy() {
    let (mut world, writer, standby) = start();
    let report = |names: &[&str]| Command::ReportVolumes {
        node: writer,
        held: Some(names.iter().map(|name| (*name).to_owned()).collect()),
    };
    let choose_writer = || Command::UseVolume { name: DATA.to_owned(), node: writer };
    world.propose(report(&[DATA, LOGS])).unwrap();
    world.request(choose_writer()).unwrap();
    assert!(read_record(&world).has_copy, "the choice of a healthy writer changes nothing");

    world.propose(report(&[])).unwrap();
    let refusal = world.request(choose_writer()).unwrap_err();
    assert!(refusal.to_string().contains("use that copy first"), "{refusal}");
    world.lose_node(standby);
    world.request(Command::RemoveNode { node: standby, force: true }).unwrap();
    world.request(choose_writer()).unwrap();
    assert_eq!(world.state.volume(DATA).unwrap().standby, None, "its agent would wait for the lost data");
}

#[test]
fn the_plan_warns_of_writes_to_a_volume_of_the_image() {
    let (mut world, ..) = start();
    let spec = create_stack(&[DATA, LOGS]);
    assert_eq!(list_warnings(&world, &spec), "");
    let task = world.running("shop/db")[0].id;
    let volumes = ImageVolumeReport { has_unkept_writes: true, ..ImageVolumeReport::default() };
    let last = world.delivered_reports.iter().rfind(|report| report.task == task).unwrap();
    let report = TaskReport { image_volumes: Some(Arc::new(volumes)), ..last.clone() };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    assert!(list_warnings(&world, &spec).contains("shop/db has written to a VOLUME of its image"));
}
