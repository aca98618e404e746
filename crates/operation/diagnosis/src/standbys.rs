//! Problems of volumes with a standby: an asynchronous copy on another node, which takes over when the
//! volume's node (the writer) is lost.
//!
//! * The standby is missing or lags behind, while the writer is up.
//! * The writer is lost, but the failover waits, for example because it would lose more writes than
//!   `max_loss` allows.
//! * The standby works, but with limits, for example because it has no room for the tasks.
//! * A failover has happened recently, and may have lost writes.
//!
//! The volumes of a standby unit share one replicated record. The record's `order` names the writer and the
//! standby. Its `delay` is only present while the copy is too old, and `delay.loss` only if a failover waits
//! for consent. `Unit::check_promotable` returns the standby's node if that could take over, and otherwise
//! the obstacle.

use std::time::Duration;

use wharf_leader::standby::{
    Unit, find_abandoned_writes, find_failover_obstacle, find_lasting_user, is_loss_allowed, list_limits,
    list_uncopied_writes,
};
use wharf_model::{
    Availability, CopyRole, DelayCause, Failover, NodeState, StandbyPhase, Volume, count_lost_seconds,
    fencing::LEASE,
    find_former_epoch, format_kept_snapshot_name,
    ids::{NodeId, Timestamp},
};
use wharf_problems::{Kind, Severity, Work, advise, advise_on_machine, create_problem};
use wharf_proto::{
    display::format_span,
    v1::{Problem, Remedy},
};
use wharf_replicated::{
    access::find_volume_owner,
    state::{KnownCopy, State},
};

use crate::volume_copies::create_use_command;

/// Time for which a failover is listed.
const FAILOVER_TIME: Duration = Duration::from_secs(3600);

/// Returns the problems of a volume's standby.
#[must_use]
pub fn find_standby_problems(state: &State, volume: &Volume, now: Timestamp) -> Vec<Problem> {
    if volume.removing {
        return Vec::new();
    }
    // A failover from before a restore of the cluster has happened to its original.
    let restored = state.cluster().and_then(|cluster| cluster.restores.last());
    let recent = volume.standby_history.failovers.iter().filter(|failover| {
        now < failover.at.plus(FAILOVER_TIME) && restored.is_none_or(|restored| *restored < failover.at)
    });
    // A volume has no writer before its first use. A writer that was removed from the cluster is lost, too.
    let writer = volume.data.list_homes().next();
    let is_writer_lost =
        writer.is_some_and(|id| state.node(id).is_none_or(|node| node.status.state == NodeState::Down));
    // A writer that answers may have lost its data.
    let delay = volume.standby.as_ref().and_then(|record| record.delay.as_ref());
    let current = if let Some(choice) = crate::volume_copies::find_waiting_choice(state, volume, now) {
        [Some(choice), None]
    } else if is_writer_lost || delay.is_some_and(|delay| delay.loss.is_some()) {
        [find_waiting_failover(state, volume), None]
    } else {
        [find_delay(state, volume, now), find_limits(state, volume)]
    };
    let problems = recent
        .map(|failover| describe_failover(state, volume, failover))
        .chain(current.into_iter().flatten());
    let stack = find_volume_owner(volume);
    problems.map(|problem| Problem { stack: stack.to_owned(), ..problem }).collect()
}

/// Returns a problem if a standby protects less than its user expects.
fn find_limits(state: &State, volume: &Volume) -> Option<Problem> {
    let name = &volume.name;
    let writer = state.node_name(volume.standby.as_ref()?.order.writer);
    let mut limits = list_limits(state, volume);
    limits.extend(list_uncopied_writes(state, volume));
    if limits.is_empty() {
        return None;
    }
    let title = format!("The standby of {name} is limited");
    let remedy = advise("See what the loss of its node would mean:", &["plan", "--without-node", &writer]);
    let reason = limits.join(". Also, ");
    Some(create_problem(Kind::StandbyLimited, name, Severity::Warning, title, &reason, vec![remedy]))
}

/// Returns whether the standby of a unit takes over from a lost writer without a user's help.
fn fails_over(state: &State, unit: &Unit<'_>) -> bool {
    let waits = unit.record.delay.as_ref().is_some_and(|delay| delay.loss.is_some())
        || find_failover_obstacle(state, unit).is_some();
    unit.check_promotable(state).is_ok() && (unit.record.is_forced || !waits)
}

/// Returns the data that the volume has left last, unless that is `abandoned`.
fn find_later_left_data<'a>(
    state: &'a State,
    volume: &'a Volume,
    abandoned: &KnownCopy<'_>,
) -> Option<KnownCopy<'a>> {
    let left = volume.standby_history.left_last.as_deref()?;
    let is_left = |copy: &KnownCopy<'_>| {
        copy.role == CopyRole::Former && copy.node.id == left.node && copy.snapshot == left.snapshot
    };
    state.list_copies(volume).into_iter().find(is_left).filter(|_| !is_left(abandoned))
}

/// Returns whether a person, and no failover or handover, has put the volume on the node of `kept` again.
fn has_gone_back(volume: &Volume, kept: &KnownCopy<'_>) -> bool {
    let history = &volume.standby_history;
    let is_by_failover =
        |snapshot: &str| history.failovers.iter().any(|failover| failover.snapshot == snapshot);
    volume.data.is_on(kept.node.id)
        && history.left_last.as_ref().is_some_and(|left| !is_by_failover(&left.snapshot))
}

fn describe_lost_writes(failover: &Failover) -> String {
    let Failover { from, to, .. } = failover;
    if failover.was_outdated {
        return format!("The data on {from} was older, so the volume goes on with the later data on {to}.");
    }
    format!(
        "Up to {} s of the last writes on {from} may be lost. This includes the {} s of its lease, for which its \
         tasks may have kept running.",
        failover.count_lost_seconds(),
        LEASE.as_secs()
    )
}

fn describe_failover(state: &State, volume: &Volume, failover: &Failover) -> Problem {
    let name = &volume.name;
    let Failover { from, to, snapshot, .. } = failover;
    // An agent that was upgraded since may write the epoch in another way.
    let present_name = find_former_epoch(snapshot).map(format_kept_snapshot_name);
    let is_kept = |copy: &KnownCopy<'_>| {
        copy.snapshot == snapshot.as_str() || present_name.as_deref() == Some(copy.snapshot)
    };
    let kept = state.list_copies(volume).into_iter().find(is_kept);
    let show = || vec![advise("See the present copies of the volume:", &["volume", "ls"])];
    let offer = |copy: &KnownCopy<'_>, text: &str| {
        let remove: [&str; 7] =
            ["volume", "rm", name, "--snapshot", copy.snapshot, "--node", &copy.node.name];
        // The present data has a later epoch than any former copy.
        let switch = create_use_command(name, copy).arg("--force");
        vec![advise("If its data is not needed:", &remove), Remedy::new(text, &switch)]
    };
    // The snapshot's name makes the problem's id unique, so that each failover causes its own notification.
    let subject = format!("{name}/{snapshot}");
    if let Some(copy) = find_abandoned_writes(state, volume, failover) {
        let title = format!("Volume {name} is back on {from} after a failover to {to}");
        let mut reason = format!(
            "{to} keeps the writes that it got after the failover as the snapshot {}.",
            copy.snapshot
        );
        let mut remedies = offer(&copy, "To return to it, and put the present data aside:");
        if let Some(last) = find_later_left_data(state, volume, &copy) {
            let (kind, text) = match last.snapshot {
                "" => ("other data", "To return to the data that was left last, and keep the present data:"),
                snapshot => {
                    (snapshot, "To return to the data that was left last, and put the present data aside:")
                }
            };
            reason = format!("{reason} The data that was left last is on {} ({kind}).", last.node.name);
            remedies = vec![
                Remedy::new(text, &create_use_command(name, &last).arg("--force")),
                advise("See all copies of the volume:", &["volume", "ls", "-o", "wide"]),
            ];
        }
        let problem = create_problem(Kind::FailedOver, &subject, Severity::Warning, title, &reason, remedies);
        return Problem { since: failover.at.0, ..problem };
    }
    let (place, remedies) = match (state.node_named(from), kept) {
        (_, Some(copy)) => {
            let snapshot = copy.snapshot;
            let text = if failover.was_outdated {
                "To go back to this older data, and put the later data aside:"
            } else {
                "To go back to it, and put the later writes aside:"
            };
            let mut remedies = offer(&copy, text);
            if has_gone_back(volume, &copy) {
                remedies.pop();
                remedies.push(advise("See all copies of the volume:", &["volume", "ls", "-o", "wide"]));
            }
            (format!("{from} has returned, and keeps its data as the snapshot {snapshot}"), remedies)
        }
        (Some(former), None) if former.status.state == NodeState::Ready => {
            (format!("{from} has returned, but has not reported a snapshot {snapshot} with its data"), show())
        }
        (Some(_), None) => {
            (format!("When {from} returns, it keeps its data as the snapshot {snapshot}"), show())
        }
        (None, None) => {
            (format!("{from} was removed from the cluster, and its data stays on its machine"), show())
        }
    };
    let reason = format!("{} {place}.", describe_lost_writes(failover));
    let title = format!("Volume {name} has failed over from {from} to {to}");
    let problem = create_problem(Kind::FailedOver, &subject, Severity::Warning, title, &reason, remedies);
    Problem { since: failover.at.0, ..problem }
}

/// Adds a note to the problem of a lost node if its volumes will fail over by themselves, so that nobody
/// removes the node in a hurry.
pub fn announce_failovers(problem: &mut Problem, state: &State, node: NodeId) {
    let is_down = state.node(node).is_some_and(|node| node.status.state == NodeState::Down);
    let can_fail_over = |unit: &Unit<'_>| unit.record.order.writer == node && fails_over(state, unit);
    if is_down && state.list_standby_units().iter().any(can_fail_over) {
        let text =
            "Its volumes with a standby fail over by themselves, within their max_loss. To follow that:";
        problem.remedies.insert(0, advise(text, &["volume", "ls"]));
    }
}

/// Replaces the reason and the remedies of a service that finds no node, if the standby of its volume `name`
/// is taking over.
pub(crate) fn explain_takeover(problem: &mut Problem, state: &State, name: &str) {
    let Some(record) = state.volume(name).and_then(|volume| volume.standby.as_ref()) else { return };
    let Some(unit) = state.find_standby_unit(&record.order.unit) else { return };
    if let Ok(standby) = unit.check_promotable(state)
        && fails_over(state, &unit)
    {
        problem.reason = format!(
            "Volume {name} is failing over to {}. The task starts there when the lease of its present node has ended.",
            standby.name
        );
        problem.remedies = vec![advise("No action is needed. To follow it:", &["volume", "ls"])];
    }
}

/// Returns a problem if a volume whose writer is lost does not fail over by itself.
fn find_waiting_failover(state: &State, volume: &Volume) -> Option<Problem> {
    let unit = state.find_standby_unit(&volume.standby.as_ref()?.order.unit)?;
    let name = &volume.name;
    let (_, writer) = volume.data.list_named_homes().next()?;
    let wait =
        if state.node(unit.record.order.writer).is_some_and(|node| node.status.state == NodeState::Ready) {
            let text = format!("To lose nothing, repair the disk of {writer}. On its machine, read:");
            advise_on_machine(&text, &["journalctl", "-u", "wharf-agent"])
        } else {
            let text = format!("To lose nothing, bring {writer} back. On its machine, check:");
            advise_on_machine(&text, &["systemctl", "status", "wharf-agent"])
        };
    let delay = unit.record.delay.as_ref().filter(|delay| delay.loss.is_some());
    let cause = delay.map_or_else(|| format!("{writer} is lost"), |delay| delay.reason.clone());
    let (reason, remedies) = match unit.check_promotable(state) {
        Ok(standby) => {
            // A user has already accepted the loss of a forced failover.
            if unit.record.is_forced {
                return None;
            }
            let loss = delay?.loss?;
            let limit = if is_loss_allowed(&unit, loss) {
                String::new()
            } else {
                format!(", and max_loss allows {} s", unit.find_max_loss().0 / 1000)
            };
            let obstacle = find_failover_obstacle(state, &unit).map(|obstacle| format!(", and {obstacle}"));
            let reason = format!(
                "{cause}{}. A failover to {} may lose {} s of writes, including the lease{limit}.",
                obstacle.unwrap_or_default(),
                standby.name,
                count_lost_seconds(loss)
            );
            let accept = advise("To accept this loss:", &["volume", "use", name, "--node", &standby.name]);
            (reason, vec![accept, wait])
        }
        Err(obstacle) => (format!("{cause}, and {}.", obstacle.0), vec![wait]),
    };
    let title = format!("The failover of {name} waits");
    Some(create_problem(Kind::FailoverWaiting, name, Severity::Critical, title, &reason, remedies))
}

/// Returns a problem if a volume has no standby, or its standby is away or lags behind.
fn find_delay(state: &State, volume: &Volume, now: Timestamp) -> Option<Problem> {
    let name = &volume.name;
    let create = |title, reason: &str| {
        let remedies = vec![advise("See its nodes and the age of its copy:", &["volume", "ls"])];
        create_problem(Kind::StandbyBehind, name, Severity::Warning, title, reason, remedies)
    };
    if let Some(obstacle) = state.explain_missing_standby(volume) {
        let copied = volume.standby.as_ref().filter(|record| record.was_copied);
        let standby = copied.and_then(|record| state.node(record.order.standby?));
        let Some(away) = standby.filter(|node| node.availability != Availability::Active) else {
            return Some(create(format!("Volume {name} has no standby"), &obstacle.0));
        };
        let (until, planned) = if away.is_drained_for_reboot() {
            ("its reboot is finished", Work::Drain.name())
        } else {
            ("it is active again", "")
        };
        let reason =
            format!("{}. The copy stays on {}, which cannot take over until {until}.", obstacle.0, away.name);
        let problem = create(format!("The standby of {name} is away"), &reason);
        return Some(Problem { planned: planned.to_owned(), ..problem });
    }
    if volume.spec.standby.is_some()
        && volume.standby.is_none()
        && let Some(task) = find_lasting_user(state, volume)
    {
        let task = state.task_name(task);
        let reason =
            format!("{task} uses it, and would not start again. The copy begins when that task has ended.");
        return Some(create(format!("Volume {name} has no standby"), &reason));
    }
    // The lag is not reported while the writer is being changed.
    let record = volume.standby.as_ref().filter(|record| record.order.phase == StandbyPhase::Steady)?;
    let delay = record.delay.as_ref()?;
    let age =
        delay.copied.map(|time| format!(". Its copy is {} old.", format_span(now.duration_since(time))));
    let mut problem = create(
        format!("The standby of {name} is behind"),
        &(delay.reason.clone() + &age.unwrap_or_default()),
    );
    let standby = record.order.standby.map(|id| state.node_name(id)).unwrap_or_default();
    problem.remedies.extend(delay.cause.and_then(|cause| advise_on_delay(state, cause, &standby)));
    // With `node` set, a problem of the standby's node is recognised as the cause.
    Some(Problem { node: standby, ..problem })
}

/// Returns where a person finds the cause of a delay. A slow round ends by itself.
fn advise_on_delay(state: &State, cause: DelayCause, standby: &str) -> Option<Remedy> {
    let (text, words): (String, &[&str]) = match cause {
        DelayCause::BadCopy => (
            format!("If that recurs, read the errors of the disk on {standby}:"),
            &["journalctl", "-k", "-p", "err"],
        ),
        DelayCause::StandbyAbsent => {
            (format!("On {standby}, check:"), &["systemctl", "status", "wharf-agent"])
        }
        DelayCause::NodeError(node) => {
            (format!("On {}, read:", state.node_name(node)), &["journalctl", "-u", "wharf-agent", "-n", "50"])
        }
        DelayCause::WriterLost | DelayCause::SlowRound => return None,
    };
    Some(advise_on_machine(&text, words))
}
