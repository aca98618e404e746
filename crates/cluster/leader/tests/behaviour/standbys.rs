//! Standbys of volumes in the state: their units, plans, and the commands of users. The simulation tests the
//! lease.

use crate::world::{
    World,
    spec::{modify, replicated, volume_mount},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_leader::{
    preview::{Fate, describe_standby_losses, plan_drain, plan_node_loss, preview},
    standby::{
        Planner, find_abandoned_writes, is_home, judge_leftover, list_safe_ancestors, may_be_last_copy,
        stays_plain,
    },
};
use wharf_model::{
    CopyRole, Failover, NodeDescription, StackSpec, Standby, StandbyPhase, StandbyPolicy, StandbyStep,
    VolumeCopy, VolumeSpec,
    fencing::{FENCE_TIME, LEASE, Leftover, Report},
    find_former_epoch, format_kept_snapshot_name, format_replaced_snapshot_name,
    format_standby_snapshot_name,
    ids::{Millis, NodeId},
};
use wharf_replicated::{
    command::{Command, ImageVolumeReport, TaskReport},
    state::RecoveryController,
};
use wharf_standby::{Member, Observations};

pub(crate) const DATA: &str = "shop_data";
pub(crate) const LOGS: &str = "shop_logs";

/// Returns a stack whose database has two volumes. Those in `copied` have a standby.
pub(crate) fn create_stack(copied: &[&str]) -> StackSpec {
    let db = modify(replicated("db:1", 1), |spec| {
        spec.template.container.mounts = vec![volume_mount(DATA), volume_mount(LOGS)];
    });
    let declare = |name: &str| {
        let standby = copied.contains(&name).then(StandbyPolicy::default);
        (name.to_owned(), VolumeSpec { standby, ..VolumeSpec::default() })
    };
    let services = [("db".to_owned(), db)].into();
    let volumes = [DATA, LOGS].map(declare).into();
    StackSpec { name: "shop".to_owned(), services, volumes, ..StackSpec::default() }
}

pub(crate) fn create_world() -> World {
    support_standbys(World::at_newest_level(3))
}

pub(crate) fn support_standbys(mut world: World) -> World {
    for node in world.state.nodes().cloned().collect::<Vec<_>>() {
        let description =
            NodeDescription { keeps_standbys: true, ..NodeDescription::clone(&node.description) };
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
    }
    world
}

/// Starts the stack, and lets its standby get a copy.
pub(crate) fn start() -> (World, NodeId, NodeId) {
    start_in(create_world())
}

pub(crate) fn start_in(mut world: World) -> (World, NodeId, NodeId) {
    world.request(Command::ApplyStack { spec: create_stack(&[DATA, LOGS]), expected_version: None }).unwrap();
    world.run_for(1_000);
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    let record = read_record(&world);
    assert!(record.has_copy, "{record:?}");
    (world, record.order.writer, record.order.standby.unwrap())
}

pub(crate) fn read_record(world: &World) -> Standby {
    Standby::clone(world.state.volume(DATA).unwrap().standby.as_ref().unwrap())
}

/// Lets a new leader decide once. The nodes have done all that they were told, and the copy has this age.
pub(crate) fn lead(world: &mut World, age: Duration) {
    let mut planner = Planner::new(world.now);
    for unit in world.state.list_standby_units() {
        let order = &unit.record.order;
        let report = Report {
            version: order.version,
            epoch: order.epoch,
            is_sealed: order.phase == StandbyPhase::Handover,
            has_fenced: order.phase == StandbyPhase::Takeover,
            copy_age: Some(age),
            ..Report::default()
        };
        let is_connected = |node: &NodeId| world.agents.get(node).is_some_and(|agent| agent.connected);
        for node in order.standby.into_iter().chain([order.writer]).filter(is_connected) {
            planner.receive(&world.state, node, &order.unit, report.clone(), world.now);
        }
    }
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).unwrap();
    }
    world.run_for(1_000);
}

pub(crate) fn find_third_node(world: &World, others: [NodeId; 2]) -> NodeId {
    world.state.nodes().map(|node| node.id).find(|id| !others.contains(id)).unwrap()
}

pub(crate) fn list_wanted_nodes(world: &World) -> Vec<Option<NodeId>> {
    world.tasks("shop/db").iter().filter(|task| task.is_wanted()).map(|task| task.node).collect()
}

#[test]
fn the_volumes_of_a_task_fail_over_together_as_the_plan_says() {
    let (mut world, writer, standby) = start();
    let plan = plan_node_loss(&world.state, &BTreeSet::from([writer])).unwrap();
    assert_eq!((&plan.tasks[0].fate, &plan.tasks[0].wait), (&Fate::Restarts(standby), &None));
    let describe = |node: NodeId| describe_standby_losses(&world.state, &BTreeSet::from([node])).concat();
    assert!(describe(writer).contains("volume shop_data would fail over to"), "{}", describe(writer));
    assert!(describe(standby).contains("volume shop_logs would lose its standby"), "{}", describe(standby));
    let drain = plan_drain(&world.state, writer, true).unwrap();
    assert_eq!((&drain.moves[0].to, &drain.tasks[0].fate), (&Ok(standby), &Fate::Restarts(standby)));

    world.lose_node(writer);
    (0..4).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    for name in [DATA, LOGS] {
        let volume = world.state.volume(name).unwrap();
        assert!(volume.data.list_homes().eq([standby]), "{volume:?}");
        assert!(volume.standby_history.failovers.len() == 1 && !volume.backups.paused, "{volume:?}");
    }
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
    assert!(read_record(&world).order.standby.is_some_and(|third| third != writer));
    assert_eq!(judge(&world, writer, DATA), Some(Leftover::Keep));
}

#[test]
fn a_healthy_writer_is_left_by_a_move_instead_of_a_failover() {
    let (mut world, writer, standby) = start();
    let check = |world: &World, node: NodeId| {
        world
            .state
            .check_failover_needed(world.state.volume(DATA).unwrap(), node)
            .map_err(|error| error.to_string())
    };
    assert!(check(&world, standby).unwrap_err().contains("wharf volume move shop_data --to"));
    assert_eq!(check(&world, writer), Ok(()));
    world.lose_node(writer);
    assert_eq!(check(&world, standby), Ok(()));
}

#[test]
fn the_writes_since_a_failover_are_found_after_the_way_back() {
    let (mut world, writer, standby) = start();
    let copy = VolumeCopy { snapshot: format_kept_snapshot_name(51), ..create_former_copy(51) };
    report_copy(&mut world, standby, &copy);
    let find = |home: NodeId, epoch: u64| {
        let [from, to] = [home, standby].map(|node| world.state.node_name(node));
        let snapshot = format_kept_snapshot_name(epoch);
        let failover = Failover {
            at: world.now,
            from,
            to,
            copied: world.now,
            loss: Millis(0),
            snapshot,
            was_outdated: false,
        };
        let found = find_abandoned_writes(&world.state, world.state.volume(DATA).unwrap(), &failover);
        found.map(|found| found.snapshot.to_owned())
    };
    assert_eq!(find(writer, 26), Some(copy.snapshot));
    assert_eq!(find(writer, 60), None, "the copy is older than the failover");
    assert_eq!(find(find_third_node(&world, [writer, standby]), 26), None, "the volume has not gone back");
}

#[test]
fn an_old_copy_takes_over_only_on_request() {
    let (mut world, writer, standby) = start();
    world.run_for(100_000);
    world.lose_node(writer);
    let age = Duration::from_secs(90);
    (0..2).for_each(|_| lead(&mut world, age));
    let record = read_record(&world);
    assert_eq!(
        (record.order.phase, record.delay.unwrap().loss),
        (StandbyPhase::Steady, Some(Millis(105_000)))
    );
    assert_eq!(list_wanted_nodes(&world), [None]);

    let node = find_third_node(&world, [writer, standby]);
    let refusal = world.request(Command::UseVolume { name: DATA.to_owned(), node }).unwrap_err();
    assert!(refusal.to_string().contains("use that copy first"), "{refusal}");
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    assert_eq!(read_record(&world).order.writer, writer, "the lease has to end first");
    lead(&mut world, age);
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
}

#[test]
fn a_standby_that_has_released_its_writer_takes_over_only_after_a_new_lease() {
    let (mut world, writer_id, standby_id) = start();
    let mut order = read_record(&world).order;
    let (mut writer, mut standby) = (Member::default(), Member::default());
    writer.follow(writer_id, &order);
    standby.follow(standby_id, &order);
    assert!(writer.require_lease(order.epoch) && standby.store_round(writer_id, order.epoch));
    assert!(standby.release_writer() && writer.accept_release(order.epoch));
    assert_eq!(writer.find_deadline(None), Duration::MAX);

    let mut seen = Observations::default();
    let mut planner = Planner::new(world.now);
    let report = standby.report(&mut seen, Duration::ZERO);
    planner.receive(&world.state, standby_id, &order.unit, report, world.now);
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).unwrap();
    }
    assert!(!read_record(&world).has_copy, "the state still promises a failover");

    // Another leader has begun a takeover before it heard of the release.
    order.version += 1;
    order.phase = StandbyPhase::Takeover;
    standby.follow(standby_id, &order);
    let mut has_fenced =
        |standby: &Member, waits: u32| standby.report(&mut seen, FENCE_TIME * waits).has_fenced;
    assert!(!has_fenced(&standby, 1) && !has_fenced(&standby, 2));
    assert!(writer.require_lease(order.epoch) && standby.store_round(writer_id, order.epoch));
    assert_eq!(writer.find_deadline(Some(FENCE_TIME * 2)), FENCE_TIME * 2 + LEASE);
    assert!(!has_fenced(&standby, 2) && has_fenced(&standby, 3));
    assert!(!standby.release_writer(), "a takeover releases nobody");
}

#[test]
fn a_recovered_state_trusts_no_roles() {
    let (mut world, ..) = start();
    let controller = RecoveryController::New { name: "new".to_owned(), address: "10.0.0.1:7400".to_owned() };
    world.state.recover_with(&controller, world.now).unwrap();
    assert!(world.state.list_standby_units().is_empty());
}

pub(crate) fn recover(world: &mut World) {
    let backup = world.state.clone();
    world.restore_backup(backup);
}

pub(crate) fn report_volumes(world: &mut World, node: NodeId, names: &[&str]) {
    let held = Some(names.iter().map(|name| (*name).to_owned()).collect());
    world.propose(Command::ReportVolumes { node, held }).unwrap();
}

/// Lets all nodes but `except` report that they have no volumes.
pub(crate) fn report_no_volumes(world: &mut World, except: &[NodeId]) {
    let nodes: Vec<NodeId> = world.state.nodes().map(|node| node.id).collect();
    for node in nodes.into_iter().filter(|node| !except.contains(node)) {
        report_volumes(world, node, &[]);
    }
}

fn judge(world: &World, node: NodeId, name: &str) -> Option<Leftover> {
    judge_leftover(&world.state, node, &[name.to_owned()], /* hears_of_removals */ true)
}

#[test]
fn the_last_copy_outlives_a_recovery_without_its_writer() {
    let (mut world, writer, standby) = start();
    recover(&mut world);
    report_no_volumes(&mut world, &[writer]);
    assert_eq!(judge(&world, standby, DATA), None);
    assert_eq!(judge(&world, standby, "younger"), Some(Leftover::Keep));
    let commands = Planner::new(world.now).decide(&world.state, world.now);
    assert!(commands.is_empty(), "a unit needs the report of its writer: {commands:?}");

    world.lose_node(writer);
    assert_eq!(judge(&world, standby, DATA), None);
    assert_eq!(judge(&world, standby, "younger"), Some(Leftover::Keep));
    world.propose(Command::RemoveNode { node: writer, force: true }).unwrap();
    assert_eq!(judge(&world, standby, DATA), Some(Leftover::Keep));
    assert!(is_home(&world.state, standby, DATA), "it may have become the writer");

    let node = find_third_node(&world, [writer, standby]);
    world.request(Command::UseVolume { name: DATA.to_owned(), node }).unwrap();
    assert_eq!(judge(&world, standby, DATA), Some(Leftover::Keep), "the empty volume replaces no copy");
}

#[test]
fn an_older_agent_has_to_save_a_copy_that_may_be_the_last() {
    let (mut world, writer, standby) = start();
    let epoch = read_record(&world).order.epoch;
    let is_last =
        |world: &World, name: &str| may_be_last_copy(&world.state, standby, epoch, &[name.to_owned()]);
    assert!(!is_last(&world, DATA));
    recover(&mut world);
    report_no_volumes(&mut world, &[writer]);
    assert!(!is_last(&world, "younger"), "its writer may still report");
    world.lose_node(writer);
    assert!(is_last(&world, "younger"));
    world.propose(Command::RemoveNode { node: writer, force: true }).unwrap();
    assert!(is_last(&world, DATA));
}

/// Reports the same copy of both volumes.
pub(crate) fn report_copy(world: &mut World, node: NodeId, copy: &VolumeCopy) {
    let copies = [DATA, LOGS].map(|name| (Arc::from(name), vec![copy.clone()])).into();
    world.propose(Command::ReportVolumeCopies { node, copies }).unwrap();
}

pub(crate) fn create_live_copy(record: &Standby) -> VolumeCopy {
    let unit = record.order.unit.to_string();
    VolumeCopy { epoch: record.order.epoch, unit, ancestors: vec!["a".repeat(32)], ..VolumeCopy::default() }
}

fn create_former_copy(epoch: u64) -> VolumeCopy {
    let snapshot = format_standby_snapshot_name(epoch, &"a".repeat(32));
    VolumeCopy { role: CopyRole::Former, snapshot, epoch, ..VolumeCopy::default() }
}

pub(crate) fn check_choice(world: &World, node: NodeId, snapshot: &str) -> Result<(), String> {
    let volume = world.state.volume(DATA).unwrap();
    world.state.check_copy_choice(volume, node, snapshot, false, world.now).map_err(|error| error.to_string())
}

#[test]
fn a_healthy_unit_continues_after_a_recovery() {
    let (mut world, writer, standby) = start();
    // No data has to move, so a task that must not be stopped is no obstacle.
    crate::standby_limits::run_with(&mut world, &[DATA]);
    let before = read_record(&world);
    recover(&mut world);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_copy(&mut world, writer, &create_live_copy(&before));
    report_no_volumes(&mut world, &[writer]);
    assert_eq!([writer, standby].map(|node| judge(&world, node, DATA)), [None, None]);
    lead(&mut world, Duration::ZERO);
    let after = read_record(&world).order;
    assert_eq!((&after.unit, after.writer, after.standby), (&before.order.unit, writer, Some(standby)));
    assert!(after.epoch > before.order.epoch);
}

#[test]
fn a_former_writer_waits_while_the_standby_of_its_lost_successor_has_later_data() {
    let (mut world, former, successor) = start();
    let third = find_third_node(&world, [former, successor]);
    let before = read_record(&world);
    recover(&mut world);
    report_volumes(&mut world, former, &[DATA, LOGS]);
    report_copy(&mut world, former, &create_live_copy(&before));
    report_volumes(&mut world, third, &[]);
    let copy = create_former_copy(before.order.epoch + 9);
    report_copy(&mut world, third, &copy);
    world.propose(Command::RemoveNode { node: successor, force: true }).unwrap();

    assert_eq!([former, third].map(|node| judge(&world, node, DATA)), [None, Some(Leftover::Keep)]);
    assert!(Planner::new(world.now).decide(&world.state, world.now).is_empty());
    let refusal = check_choice(&world, former, "").unwrap_err();
    assert!(refusal.contains("older data") && refusal.contains(&copy.snapshot), "{refusal}");
    assert_eq!(check_choice(&world, third, &copy.snapshot), Ok(()));
}

#[test]
fn a_returning_former_writer_does_not_get_a_volume_with_a_later_copy() {
    let (mut world, former, writer) = start();
    world.lose_node(former);
    (0..6).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    let record = read_record(&world);
    assert!(record.order.writer == writer && record.has_copy, "{record:?}");
    world.propose(Command::RemoveNode { node: writer, force: true }).unwrap();
    report_volumes(&mut world, former, &[]);
    report_volumes(&mut world, former, &[DATA, LOGS]);
    assert!(!world.state.volume(DATA).unwrap().data.is_on(former));
}

#[test]
fn a_standby_is_replaced_only_after_its_writer_has_compared_their_data() {
    let (mut world, _, standby) = start();
    let availability = wharf_model::Availability::Cordoned;
    world.request(Command::SetAvailability { node: standby, availability }).unwrap();
    assert!(Planner::new(world.now).decide(&world.state, world.now).is_empty());
    lead_without_standby(&mut world, Report { is_unchecked: true, ..Report::default() });
    assert_eq!(read_record(&world).order.standby, Some(standby));
    lead_without_standby(&mut world, Report::default());
    assert_ne!(read_record(&world).order.standby, Some(standby));
}

#[test]
fn an_older_disk_waits_across_a_recovery() {
    let (mut world, writer, standby) = start();
    let before = read_record(&world);
    recover(&mut world);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_no_volumes(&mut world, &[writer]);
    report_copy(&mut world, writer, &VolumeCopy { is_outdated: true, ..create_live_copy(&before) });
    let copy = create_former_copy(before.order.epoch);
    report_copy(&mut world, standby, &copy);
    assert!(Planner::new(world.now).decide(&world.state, world.now).is_empty());
    assert!(check_choice(&world, writer, "").unwrap_err().contains("older data"));
    assert_eq!(check_choice(&world, standby, &copy.snapshot), Ok(()));
}

#[test]
fn a_volume_stays_in_its_unit_while_only_the_standby_has_the_data() {
    let (mut world, ..) = start();
    world.request(Command::ApplyStack { spec: create_stack(&[]), expected_version: None }).unwrap();
    lead_without_standby(&mut world, Report { lacks_data: true, ..Report::default() });
    assert!(read_record(&world).has_copy);
    let is_plain = |world: &World| stays_plain(&world.state, world.state.volume(DATA).unwrap());
    assert!(!is_plain(&world), "a task would start empty");
    lead_without_standby(&mut world, Report::default());
    assert!(is_plain(&world));
}

#[test]
fn a_former_copy_prevents_an_empty_start_and_goes_with_its_volume() {
    let (mut world, writer, standby) = start();
    let third = find_third_node(&world, [writer, standby]);
    let before = read_record(&world);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_copy(&mut world, writer, &create_live_copy(&before));
    let count_ancestors =
        |world: &World| list_safe_ancestors(&world.state, world.state.volume(DATA).unwrap()).len();
    assert_eq!(count_ancestors(&world), 1);
    let replace = Command::ReplaceNode { node: writer, by: third, volumes: true };

    let change = world.state.list_standby_units()[0].create_change(StandbyStep::Choose(third));
    world.propose(Command::Standby { change }).unwrap();
    let copy = create_former_copy(before.order.epoch);
    report_copy(&mut world, standby, &copy);
    assert_eq!(count_ancestors(&world), 0, "the new standby has no copy yet");
    world.lose_node(writer);
    let refusal = world.request(replace).unwrap_err().to_string();
    assert!(refusal.contains(&copy.snapshot), "{refusal}");
    let switch = Command::SwitchVolume { name: DATA.to_owned(), node: standby };
    assert!(world.propose(switch).unwrap_err().to_string().contains("wharf node rm"));

    world.propose(Command::RemoveNode { node: writer, force: true }).unwrap();
    assert!(check_choice(&world, third, "").unwrap_err().contains("would start empty"));
    assert_eq!(check_choice(&world, standby, &copy.snapshot), Ok(()));
    world.request(Command::RemoveVolume { name: DATA.to_owned(), force: false }).unwrap();
    let pending = &world.state.node(standby).unwrap().volumes;
    assert!(pending.to_delete.contains_key(DATA) && pending.keeps_snapshots.is_empty(), "{pending:?}");
}

#[test]
fn the_copy_of_an_untrusted_node_counts_only_if_it_had_a_role() {
    let mut world = create_world();
    let liar = world.node(2);
    crate::trust::distrust(&mut world, liar);
    report_copy(&mut world, liar, &create_former_copy(u64::MAX));
    world.request(Command::ApplyStack { spec: create_stack(&[DATA, LOGS]), expected_version: None }).unwrap();
    world.run_for(1_000);
    let node = list_wanted_nodes(&world)[0].expect("the report does not hold the service back");
    assert_eq!(check_choice(&world, node, ""), Ok(()));

    let (mut world, writer, standby) = start();
    let third = find_third_node(&world, [writer, standby]);
    let epoch = read_record(&world).order.epoch;
    let change = world.state.list_standby_units()[0].create_change(StandbyStep::Choose(third));
    world.propose(Command::Standby { change }).unwrap();
    crate::trust::distrust(&mut world, standby);
    report_copy(&mut world, standby, &create_former_copy(epoch));
    let spare = world.state.find_spare_copy(world.state.volume(DATA).unwrap());
    assert_eq!(spare.map(|copy| copy.node.id), Some(standby));
}

#[test]
fn the_epochs_after_a_recovery_have_short_names() {
    let epoch = (31_608_882_498_u64 << 22) + 14;
    let name = format_kept_snapshot_name(epoch);
    assert!(name.len() <= "before-failover-".len() + 10 && name.ends_with(".14"), "{name}");
    for name in [name, format!("before-failover-{epoch}"), format_standby_snapshot_name(epoch, "abcdef")] {
        assert_eq!(find_former_epoch(&name), Some(epoch), "{name}");
    }
    assert_eq!(find_former_epoch("before-failover-1.2"), None);
    assert_eq!(find_former_epoch(&format_replaced_snapshot_name(epoch)), Some(0));
}

#[test]
fn a_writer_that_has_missed_a_failover_gets_no_lease_after_a_recovery() {
    for chooses_former in [false, true] {
        let (mut world, former, writer) = start();
        recover(&mut world);
        let expect_doubt = |world: &World, advice: &str| {
            assert_eq!([former, writer].map(|node| judge(world, node, DATA)), [None, None]);
            assert!(Planner::new(world.now).decide(&world.state, world.now).is_empty());
            let reason = world.state.explain_missing_standby(world.state.volume(DATA).unwrap()).unwrap().0;
            assert!(reason.contains(advice), "{reason}");
        };
        report_volumes(&mut world, former, &[DATA, LOGS]);
        report_no_volumes(&mut world, &[former, writer]);
        expect_doubt(&world, "start its agent");
        report_volumes(&mut world, writer, &[DATA, LOGS]);
        expect_doubt(&world, "wharf volume use shop_data");

        let (node, other) = if chooses_former { (former, writer) } else { (writer, former) };
        world.request(Command::UseVolume { name: DATA.to_owned(), node }).unwrap();
        (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
        assert!(world.state.list_standby_units().is_empty(), "the unit is taken apart between two choices");
        world.request(Command::UseVolume { name: LOGS.to_owned(), node }).unwrap();
        lead(&mut world, Duration::ZERO);
        assert!(judge(&world, other, DATA).is_some() && !is_home(&world.state, other, DATA));
        world.run_for(60_000);
        assert_eq!(list_wanted_nodes(&world), [Some(node)]);
    }
}

#[test]
fn a_writer_that_a_recovered_state_does_not_know_keeps_its_volumes() {
    let (mut world, former, writer) = start();
    world.lose_node(former);
    recover(&mut world);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    assert_eq!(judge(&world, writer, DATA), None);

    world.return_node(former);
    report_no_volumes(&mut world, &[writer]);
    assert!(is_home(&world.state, writer, DATA) && judge(&world, writer, DATA).is_some());
    world.run_for(60_000);
    assert_eq!(list_wanted_nodes(&world), [Some(writer)]);
    assert!(!world.state.volume(DATA).unwrap().standby_history.expects_data);
}

#[test]
fn a_volume_that_no_node_has_after_a_recovery_starts_empty_only_on_request() {
    let (mut world, writer, standby) = start();
    recover(&mut world);
    report_volumes(&mut world, writer, &[]);
    assert_eq!(judge(&world, standby, DATA), None);
    report_no_volumes(&mut world, &[writer]);
    assert_eq!(judge(&world, standby, DATA), Some(Leftover::Keep));
    world.run_for(60_000);
    assert_eq!(list_wanted_nodes(&world), [None]);

    for name in [DATA, LOGS] {
        world.request(Command::UseVolume { name: name.to_owned(), node: standby }).unwrap();
    }
    world.run_for(60_000);
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
}

#[test]
fn the_plan_says_why_a_volume_gets_no_standby() {
    let list_notes = |world: &World, copied: &[&str]| {
        let notes = preview(&world.state, &create_stack(copied)).unwrap().notes;
        notes.into_iter().map(|note| note.text).filter(|note| note.contains("standby")).collect::<String>()
    };
    assert_eq!(list_notes(&create_world(), &[DATA, LOGS]), "");
    let notes = list_notes(&create_world(), &[DATA]);
    assert!(notes.contains("shop/db also needs volume shop_logs, which has no x-wharf-standby"), "{notes}");
    let notes = list_notes(&World::at_newest_level(3), &[DATA, LOGS]);
    assert!(notes.contains("it needs btrfs-progs") && notes.contains("loop devices"), "{notes}");
}

/// Reports that the database has written to a path that only its image declares.
fn write_to_image_path(world: &mut World) {
    let task = world.running("shop/db")[0].id;
    let volumes = ImageVolumeReport { written: ["/cache".to_owned()].into(), ..ImageVolumeReport::default() };
    let last = world.delivered_reports.iter().rfind(|report| report.task == task).unwrap();
    let report = TaskReport { image_volumes: Some(Arc::new(volumes)), ..last.clone() };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
}

#[test]
fn a_path_of_the_image_does_not_keep_a_service_from_failing_over() {
    let (mut world, writer, standby) = start();
    write_to_image_path(&mut world);
    world.lose_node(writer);
    (0..4).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
}

#[test]
fn an_earlier_image_volume_is_named_as_the_obstacle_to_a_standby() {
    let mut world = create_world();
    world.request(Command::ApplyStack { spec: create_stack(&[]), expected_version: None }).unwrap();
    world.run_for(1_000);
    write_to_image_path(&mut world);
    world.request(Command::ApplyStack { spec: create_stack(&[DATA, LOGS]), expected_version: None }).unwrap();
    let reason = world.state.explain_missing_standby(world.state.volume(DATA).unwrap()).unwrap().0;
    assert!(reason.contains("also needs volume shop_db_cache-1"), "{reason}");
}

/// Gives the database further volumes with a standby.
fn add_volumes(world: &mut World, names: &[&str]) {
    let mut spec = create_stack(&[DATA, LOGS]);
    for name in names {
        spec.volumes.insert((*name).to_owned(), spec.volumes[DATA].clone());
        spec.services.get_mut("db").unwrap().template.container.mounts.push(volume_mount(name));
    }
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_for(10_000);
}

/// Lets a new leader decide once, with only this report of the writer.
fn lead_without_standby(world: &mut World, report: Report) {
    let order = read_record(world).order;
    let mut planner = Planner::new(world.now);
    let report = Report { version: order.version, epoch: order.epoch, ..report };
    planner.receive(&world.state, order.writer, &order.unit, report, world.now);
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).unwrap();
    }
}

#[test]
fn a_copy_that_differs_is_recorded_although_it_is_recent() {
    let (mut world, ..) = start();
    lead_without_standby(&mut world, Report { error: "it differs".to_owned(), ..Report::default() });
    assert!(read_record(&world).delay.is_none());
    let report = Report { has_bad_copy: true, error: "it differs".to_owned(), ..Report::default() };
    lead_without_standby(&mut world, report);
    assert!(read_record(&world).delay.unwrap().reason.ends_with("reports: it differs"));
    lead(&mut world, Duration::ZERO);
    assert!(read_record(&world).delay.is_none());
}

#[test]
fn a_copy_that_differs_takes_over_only_on_request() {
    let (mut world, writer, standby) = start();
    lead_without_standby(&mut world, Report { has_bad_copy: true, ..Report::default() });
    world.lose_node(writer);
    (0..4).for_each(|_| lead(&mut world, Duration::ZERO));
    let record = read_record(&world);
    assert_eq!((record.order.phase, record.order.writer), (StandbyPhase::Steady, writer));
    assert!(record.delay.is_some_and(|delay| delay.loss.is_some() && delay.reason.contains("differs")));
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    lead(&mut world, Duration::ZERO);
    assert_eq!(list_wanted_nodes(&world), [Some(standby)]);
}

#[test]
fn only_joining_volumes_may_start_empty() {
    let (mut world, ..) = start();
    for names in [&["shop_a"][..], &["shop_a", "shop_b"]] {
        add_volumes(&mut world, names);
        lead_without_standby(&mut world, Report::default());
        let record = read_record(&world);
        assert!(record.was_copied && !record.has_copy, "{record:?}");
        assert_eq!(Vec::from_iter(record.joining.iter().map(|name| &**name)), names);
    }
    lead(&mut world, Duration::ZERO);
    assert!(read_record(&world).joining.is_empty());
}

#[test]
fn no_volume_joins_while_only_the_standby_has_the_data() {
    let (mut world, ..) = start();
    add_volumes(&mut world, &["shop_a"]);
    lead_without_standby(&mut world, Report { lacks_data: true, ..Report::default() });
    assert!(read_record(&world).has_copy && world.state.volume("shop_a").unwrap().standby.is_none());
}
