//! Commands about the standbys of volumes. `wharf_leader::standby::Planner` decides on them.
//!
//! The *writer* is the node with a volume's data, and regularly sends snapshots to the *standby* node. All
//! volumes of a standby unit have the same `Standby` record. The record's *order* tells the nodes their
//! roles: it names the unit, the writer, the standby and one of three phases.
//!
//! ```text
//!  Steady -- HandOver --> Handover (planned, loses nothing)
//!  Steady -- TakeOver --> Takeover (failover, may lose data)
//!
//!  Handover or Takeover -- Promote --> Steady, with the standby as the writer
//!  Handover or Takeover -- Resume ---> Steady, with the same writer
//! ```
//!
//! A new writer, standby or volume begins a new *epoch*. A copy counts only in its epoch, so the standby
//! cannot take over until `ConfirmCopy` has recorded a complete copy in the new one. Data that the standby
//! already has need not be sent again for that. Each new phase or epoch gets a new `version`, and a step that
//! was decided for an older version is rejected.

use super::{
    find_volume,
    volume_data::{check_not_busy, start_empty},
    volume_holds::find_tasks_to_stop,
};
use crate::{
    event::Event,
    handlers::{
        nodes::find_node,
        rules::{EventsResult, Handler, Rules},
    },
    state::{Rejection, RejectionKind, State, volumes::standby_units::Unit},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    CopyRole, DesiredState, Failover, KEPT_PREFIX, Node, NodeState, Standby, StandbyArbiter, StandbyChange,
    StandbyOrder, StandbyPhase, StandbyStep, Volume, VolumeSpec,
    error::Obstacle,
    format_kept_snapshot_name,
    ids::{Millis, NodeId, TaskId, Timestamp},
    level::Level,
};

pub(crate) fn change(change: &StandbyChange) -> Handler<'_> {
    Rules::for_controllers(Level::SEVENTH).with_effects(move |state| match change {
        StandbyChange::Group { volumes } => group(state, volumes),
        StandbyChange::Leave { volume } => {
            let volume = find_volume(state, volume)?;
            check_steady(state, volume)?;
            Ok(vec![Event::StandbyChanged { name: volume.name.clone(), standby: None }])
        }
        StandbyChange::Step { unit, version, step } => {
            let unit = state.find_standby_unit(unit).filter(|unit| unit.record.order.version == *version);
            take_step(state, &unit.ok_or_else(create_conflict)?, step)
        }
    })
}

pub(crate) fn create_conflict() -> Rejection {
    Rejection::Conflict("the standby has changed meanwhile".to_owned())
}

/// Rejects a volume that cannot join or leave a unit now.
fn check_steady(state: &State, volume: &Volume) -> Result<(), Rejection> {
    if volume.standby.as_ref().is_some_and(|record| record.order.phase != StandbyPhase::Steady) {
        return Err(create_conflict());
    }
    check_not_busy(state, volume)
}

/// Joins volumes with the same writer into one unit. If one of them is in a unit already, that unit is
/// continued.
fn group(state: &State, names: &[Arc<str>]) -> EventsResult {
    let volumes = names.iter().map(|name| find_volume(state, name).map(|volume| &**volume));
    let mut volumes: Vec<&Volume> = volumes.collect::<Result<_, _>>()?;
    let writer =
        volumes.first().and_then(|volume| state.find_standby_writer(volume)).ok_or_else(create_conflict)?;
    for volume in &volumes {
        check_steady(state, volume)?;
        if state.find_standby_writer(volume) != Some(writer) || state.check_writer_known(volume).is_err() {
            return Err(create_conflict());
        }
    }
    // When the writer gets the order, it creates an empty volume for each volume of which it has no data. So
    // the state must be up to date about this node: the node must be connected, and after a restore of the
    // cluster from a backup, it must have reported which volumes it has.
    let node = find_node(state, writer)?;
    if node.status.state != NodeState::Ready || node.volumes.awaits_report {
        return Err(create_conflict());
    }
    let existing_unit =
        volumes.iter().find_map(|volume| state.find_standby_unit(&volume.standby.as_ref()?.order.unit));
    let (unit, standby) = match &existing_unit {
        Some(existing) => (existing.record.order.unit.clone(), existing.record.order.standby),
        // A new unit has no standby yet. Its id contains the time, so that it differs from the ids that a
        // node has kept from another cluster.
        None => super::copies::find_unit_to_resume(state, &volumes, writer)
            .unwrap_or_else(|| (format!("{}-{}", state.next_id(), state.now().0).into(), None)),
    };
    // `names` lacks the unit's volumes that are no longer to be replicated. A separate `Leave` removes each
    // of them (`standby/grouping.rs`). Until then, they need the same record as the rest of the unit.
    if let Some(existing) = &existing_unit {
        volumes.extend(existing.volumes.iter().copied().filter(|volume| !names.contains(&volume.name)));
    }
    let mut previous = existing_unit.map(|existing| existing.record.clone()).unwrap_or_default();
    // The writer must not take a joining volume, which is not yet among the unit's data, for a volume whose
    // data has vanished.
    let joining = volumes
        .iter()
        .filter(|volume| volume.standby.as_ref().is_none_or(|record| record.order.unit != unit));
    previous.joining.extend(joining.map(|volume| volume.name.clone()));
    let order = StandbyOrder { unit, writer, standby, ..StandbyOrder::default() };
    Ok(record_all(&volumes, begin_epoch(state, order, &previous)))
}

/// Returns the record of a new epoch with the nodes of `order`. Of the `previous` record, it keeps only what
/// standbys have had: a writer that lacks this data must start neither empty nor with older data.
fn begin_epoch(state: &State, order: StandbyOrder, previous: &Standby) -> Standby {
    Standby {
        order: StandbyOrder {
            // `next_id` only reads the counter, so both fields get the same number. The counter advances when
            // `StandbyChanged` is applied.
            version: state.next_id(),
            epoch: state.next_id(),
            phase: StandbyPhase::Steady,
            ..order
        },
        since: state.now(),
        was_copied: previous.was_copied,
        joining: previous.joining.clone(),
        known_round: previous.known_round.clone(),
        ..Standby::default()
    }
}

fn begin_phase(state: &State, record: &Standby, phase: StandbyPhase) -> Standby {
    let order = StandbyOrder { version: state.next_id(), phase, ..record.order.clone() };
    Standby { order, since: state.now(), is_forced: false, ..record.clone() }
}

/// Returns the record with another arbiter. Its new version lets the leader see when the writer knows that.
fn announce_arbiter(state: &State, record: &Standby, arbiter: StandbyArbiter) -> Standby {
    let order = StandbyOrder { version: state.next_id(), ..record.order.clone() };
    Standby { order, arbiter: Some(arbiter), ..record.clone() }
}

/// Returns the events that give all `volumes` the same record.
fn record_all(volumes: &[&Volume], record: Standby) -> Vec<Event> {
    let standby = Some(Arc::new(record));
    volumes
        .iter()
        .map(|volume| Event::StandbyChanged { name: volume.name.clone(), standby: standby.clone() })
        .collect()
}

fn refuse(unit: &Unit<'_>, obstacle: &Obstacle) -> Rejection {
    let name = unit.volumes.first().map_or("", |volume| &*volume.name);
    Rejection::Precondition(format!("volume {name} cannot change to its standby: {}", obstacle.0))
}

/// Returns the events of `step`, or a conflict if the unit's phase does not allow the step.
fn take_step(state: &State, unit: &Unit<'_>, step: &StandbyStep) -> EventsResult {
    let record = unit.record;
    let order = &unit.record.order;
    let new_record = match (step, order.phase) {
        (StandbyStep::Choose(node), StandbyPhase::Steady) if *node != order.writer => {
            let standby = Some(find_node(state, *node)?.id);
            begin_epoch(state, StandbyOrder { standby, ..order.clone() }, record)
        }
        (StandbyStep::ConfirmCopy, StandbyPhase::Steady) => {
            Standby { has_copy: true, was_copied: true, joining: BTreeSet::new(), ..record.clone() }
        }
        (StandbyStep::RecordDelay(delay), _) => Standby { delay: delay.clone(), ..record.clone() },
        (StandbyStep::RecordRound(round), _) => {
            Standby { known_round: Some(round.clone()), ..record.clone() }
        }
        (StandbyStep::HandOver, StandbyPhase::Steady) => {
            unit.check_handover(state).map_err(|obstacle| refuse(unit, &obstacle))?;
            begin_phase(state, record, StandbyPhase::Handover)
        }
        (StandbyStep::TakeOver, StandbyPhase::Steady) => {
            unit.check_promotable(state).map_err(|obstacle| refuse(unit, &obstacle))?;
            begin_phase(state, record, StandbyPhase::Takeover)
        }
        (StandbyStep::Resume, StandbyPhase::Handover | StandbyPhase::Takeover) => {
            begin_phase(state, record, StandbyPhase::Steady)
        }
        (StandbyStep::Promote { copied, loss }, StandbyPhase::Handover | StandbyPhase::Takeover) => {
            return promote(state, unit, *copied, *loss);
        }
        (StandbyStep::ChooseArbiter(node), StandbyPhase::Steady) if record.arbiter.is_none() => {
            let node = find_node(state, *node)?.id;
            announce_arbiter(state, record, StandbyArbiter { node, is_dismissed: false })
        }
        (StandbyStep::DismissArbiter, StandbyPhase::Steady) => {
            let arbiter = record.arbiter.ok_or_else(create_conflict)?;
            announce_arbiter(state, record, StandbyArbiter { is_dismissed: true, ..arbiter })
        }
        (StandbyStep::ForgetArbiter, StandbyPhase::Steady)
            if record.arbiter.is_some_and(|arbiter| arbiter.is_dismissed) =>
        {
            Standby { arbiter: None, ..record.clone() }
        }
        _ => return Err(create_conflict()),
    };
    Ok(record_all(&unit.volumes, new_record))
}

/// Makes the standby the writer of all volumes of a unit, and stops their tasks, so that they start again on
/// the new writer. For a takeover, the volumes' history records the time of the last copy (`copied`) and the
/// span of writes that may be lost (`loss`).
fn promote(state: &State, unit: &Unit<'_>, copied: Timestamp, loss: Millis) -> EventsResult {
    let order = &unit.record.order;
    let from = order.writer;
    let to = unit.check_promotable(state).map_err(|obstacle| refuse(unit, &obstacle))?;
    let is_handover = order.phase == StandbyPhase::Handover;
    let mut events = Vec::new();
    let mut tasks = BTreeSet::<TaskId>::new();
    for volume in &unit.volumes {
        let name = || volume.name.clone();
        let failover = (!is_handover).then(|| Failover {
            at: state.now(),
            from: volume.data.find_home_name(from).map(ToString::to_string).unwrap_or_default(),
            to: to.name.clone(),
            copied,
            loss,
            // Only agents that report their copies shorten the number. The state has no reports below feature
            // level 8.
            snapshot: match volume.find_reported_copy(from, CopyRole::Live) {
                Some(_) => format_kept_snapshot_name(order.epoch),
                None => format!("{KEPT_PREFIX}{}", order.epoch),
            },
            was_outdated: volume
                .find_reported_copy(from, CopyRole::Live)
                .is_some_and(|copy| copy.is_outdated && copy.epoch == order.epoch),
        });
        events.extend([
            // The record is cleared first, and set again below. Otherwise, `VolumeUnplaced` would see a
            // volume that leaves its writer, and would count the standby as a former node
            // (`abandon_copies`).
            Event::StandbyChanged { name: name(), standby: None },
            Event::VolumeUnplaced { name: name(), node: from },
            Event::VolumePlaced { name: name(), node: to.id },
            Event::StandbyPromoted { name: name(), from, failover: failover.map(Arc::new) },
        ]);
        tasks.extend(find_tasks_to_stop(state, &volume.name));
    }
    // After a handover, the previous writer has the same data. It becomes the standby, so the first copy of
    // the new epoch has little to send. After a takeover, there is no standby until `Choose` names one.
    let new_order = StandbyOrder { writer: to.id, standby: is_handover.then_some(from), ..order.clone() };
    events.extend(record_all(&unit.volumes, begin_epoch(state, new_order, unit.record)));
    events.extend(tasks.into_iter().map(|id| Event::TaskDesired { id, desired: DesiredState::Shutdown }));
    Ok(events)
}

/// Lets the writer of a unit go on with older data than a standby has had, in a new epoch.
pub(super) fn accept_older_data(state: &State, unit: &Unit<'_>) -> EventsResult {
    if unit.record.order.phase != StandbyPhase::Steady {
        return Err(create_conflict());
    }
    let record = begin_epoch(state, unit.record.order.clone(), unit.record);
    Ok(record_all(&unit.volumes, Standby { known_round: None, ..record }))
}

fn find_unit<'a>(state: &'a State, volume: &Volume) -> Option<Unit<'a>> {
    state.find_standby_unit(&volume.standby.as_ref()?.order.unit)
}

/// Handles a user's request to move a volume to the node `to`. Returns `None` if the volume is in no unit,
/// and so needs an ordinary move. A unit moves as a whole, by a handover, and only to its standby.
pub(super) fn start_move(state: &State, volume: &Volume, to: NodeId) -> Option<EventsResult> {
    let unit = find_unit(state, volume)?;
    let order = &unit.record.order;
    // A drain requests the move of each volume of the unit, so a move that has begun or ended is not an
    // error.
    if order.writer == to || (order.standby == Some(to) && order.phase == StandbyPhase::Handover) {
        return Some(Ok(Vec::new()));
    }
    if order.standby != Some(to) {
        let standby = order.standby.map_or_else(|| "none at present".to_owned(), |id| state.node_name(id));
        return Some(Err(Rejection::Precondition(format!(
            "volume {} can only move to its standby ({standby}); for another node, remove x-wharf-standby during the move",
            volume.name
        ))));
    }
    Some(take_step(state, &unit, &StandbyStep::HandOver))
}

/// Handles a user's choice of `node` for a volume: begins a takeover that accepts any loss of data. Returns
/// `None` unless `node` is the volume's standby and has a complete copy.
pub(super) fn force_takeover(state: &State, volume: &Volume, node: NodeId) -> Option<EventsResult> {
    let unit = find_unit(state, volume)
        .filter(|unit| unit.record.order.standby == Some(node) && unit.record.has_copy)?;
    if let Err(mut obstacle) = unit.check_promotable(state).and_then(|_| unit.check_arbiter(state)) {
        if let Some(away) = state.node(node).filter(|node| node.status.state != NodeState::Ready) {
            obstacle.0 = format!("{}; bring {} back first", obstacle.0, away.name);
        }
        return Some(Err(refuse(&unit, &obstacle)));
    }
    let record = match unit.record.order.phase {
        StandbyPhase::Takeover => unit.record.clone(),
        StandbyPhase::Steady | StandbyPhase::Handover => {
            begin_phase(state, unit.record, StandbyPhase::Takeover)
        }
    };
    Some(Ok(record_all(&unit.volumes, Standby { is_forced: true, ..record })))
}

/// Rejects the removal of `x-wharf-standby` while only the standby has usable data. No failover would be
/// allowed any more, and the writer cannot move the data out of its store.
pub(super) fn check_key_removal(
    state: &State,
    volume: &Volume,
    wanted: &VolumeSpec,
) -> Result<(), Rejection> {
    let is_removed = volume.spec.standby.is_some() && wanted.standby.is_none();
    let record = volume.standby.as_deref().filter(|record| is_removed && record.has_copy);
    let Some((record, standby)) =
        record.and_then(|record| Some((record, state.node(record.order.standby?)?)))
    else {
        return Ok(());
    };
    let writer = record.order.writer;
    let is_ready = state.node(writer).is_some_and(|node| node.status.state == NodeState::Ready);
    if state.level() < Level::GUARDED_FAILOVERS || (is_ready && !state.has_lost_store(volume, writer)) {
        return Ok(());
    }
    let (name, standby) = (&volume.name, &standby.name);
    Err(RejectionKind::NeededStandbyKey.advise(
        state.level(),
        [&["volume", "use", name, "--node", standby]],
        |[command]| {
            format!(
                "volume {name} needs x-wharf-standby while its writer {} is lost; keep the key until that \
                 node is back, or {standby} has taken over; to take over now, without the last writes: \
                 {command}",
                volume.data.find_home_name(writer).map(ToString::to_string).unwrap_or_default()
            )
        },
    ))
}

/// Handles a user's choice of a writer that has lost the data of a volume: the volume starts empty there, or
/// with what the node has outside of its store. Returns `None` unless `node` is such a writer.
pub(super) fn start_empty_writer(state: &State, volume: &Volume, node: &Node) -> Option<EventsResult> {
    state.has_lost_store(volume, node.id).then(|| {
        let mut events = vec![give_up_store(state, volume)?];
        events.extend(start_empty(state, volume, node.id));
        Ok(events)
    })
}

/// Takes a volume out of its unit after a job has restored its data on a writer that had lost its store. That
/// data is outside of the store, and the node may already have reported it.
pub(super) fn leave_lost_store(state: &State, volume: &Volume, node: NodeId) -> Option<Event> {
    let was_lost = volume.backups.find_unfinished_restore().is_some_and(|restore| restore.has_lost_store);
    if was_lost || state.has_lost_store(volume, node) { give_up_store(state, volume).ok() } else { None }
}

/// Returns the event with which a volume leaves its unit, whose agents would otherwise go on waiting for the
/// lost data. It later joins one as a new volume.
fn give_up_store(state: &State, volume: &Volume) -> Result<Event, Rejection> {
    check_no_waiting_copy(state, volume)?;
    if volume.standby.as_ref().is_none_or(|record| record.order.phase != StandbyPhase::Steady) {
        return Err(create_conflict());
    }
    Ok(Event::StandbyChanged { name: volume.name.clone(), standby: None })
}

/// Fails if the volume's standby is still in the cluster and has a complete copy. It is called before a
/// volume is assigned to a node that it is not on, because the volume would then go on without the data of
/// that copy.
pub(super) fn check_no_waiting_copy(state: &State, volume: &Volume) -> Result<(), Rejection> {
    let record = volume.standby.as_ref().filter(|record| record.has_copy);
    let Some(node) = record.and_then(|record| state.node(record.order.standby?)) else { return Ok(()) };
    let name = &volume.name;
    let standby = &node.name;
    Err(RejectionKind::WaitingCopy.advise(
        state.level(),
        [&["volume", "use", name, "--node", standby], &["node", "rm", standby]],
        |[use_command, remove_command]| {
            format!(
                "the standby {standby} has a copy of volume {name}; use that copy first: {use_command}; if \
                 that node is lost: {remove_command}"
            )
        },
    ))
}

/// Returns the events that delete the copies of a volume on its standby and its former nodes. Only this
/// request of a user makes a node delete a copy from which no other data descends.
pub(super) fn delete_on_former_nodes<'a>(
    state: &'a State,
    volume: &'a Volume,
) -> impl Iterator<Item = Event> + 'a {
    let mut ids = volume.standby_history.former_nodes.clone();
    if state.level() >= Level::VOLUME_COPIES {
        ids.extend(volume.data.list_reported().map(|(id, _)| id));
        ids.extend(volume.standby.as_ref().and_then(|record| record.order.standby));
        let leaving = state.nodes().filter(|node| node.volumes.keeps_snapshots.contains(&volume.name));
        ids.extend(leaving.map(|node| node.id));
    }
    // The deletion of the volume reaches its present and former homes, and the nodes with its data, anyway.
    ids.retain(|id| !volume.spec.can_be_copied() || !volume.former_homes.contains(id));
    let nodes = ids.into_iter().filter_map(|id| state.node(id));
    let nodes = nodes.filter(|node| !volume.data.is_on(node.id) && !node.volumes.has_data_of(&volume.name));
    nodes.map(|node| Event::VolumeDeletionRequested {
        name: volume.name.clone(),
        node: node.id,
        copied_by_move: None,
    })
}
