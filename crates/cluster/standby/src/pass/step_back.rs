//! Duties of a node that is not the writer. It first empties `live`: volumes that no other node has become
//! plain, and the others are saved as snapshots. Then it is ready to receive rounds, or removes the unit if
//! it has no role in it.

use super::{Duty, Fact, Plan, Recovery, Situation, TendDuty, select};
use crate::{
    record::FormerCopy,
    step::{Change, DiskStep, Event, Source, Step},
};
use std::time::Duration;
use wharf_model::{
    format_kept_snapshot_name,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};

/// Time for which a standby waits for a round of a new epoch, before it puts its earlier copy aside. Users
/// can then start from that copy.
const FIRST_ROUND_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
pub(super) enum StepBackDuty {
    Begin,
    /// Copies the volumes that another node has, because they may contain writes which that node lacks.
    Save,
    /// Keeps them in the store instead.
    KeepLive,
    GiveUp,
    DeleteLive,
    Receive,
    KeepCopy,
}

fn go_on(steps: impl IntoIterator<Item = Step>, next: StepBackDuty) -> Plan {
    Plan::new(steps, Duty::StepBack(next))
}

impl StepBackDuty {
    pub(super) fn choose_recovery(self) -> Recovery {
        match self {
            // A copy on the node's own disk outlives the store, but needs space.
            StepBackDuty::Save => Recovery::Replace(Duty::StepBack(StepBackDuty::KeepLive)),
            _ => Recovery::Tend,
        }
    }

    /// `contained` are the volumes whose data is in the store.
    pub(super) fn plan(self, situation: Situation<'_>, contained: &[String]) -> Plan {
        let record = situation.record;
        let foreign = select(contained, |name| !record.wanted.own.contains(name));
        match self {
            StepBackDuty::Begin => begin(situation, contained, foreign),
            StepBackDuty::Save => go_on([save(&situation, &foreign)], StepBackDuty::GiveUp),
            StepBackDuty::KeepLive => {
                let (snapshot, time) = describe_written_data(&situation);
                let former = FormerCopy { snapshot: snapshot.clone(), time, ..FormerCopy::default() };
                let mut steps = vec![Step::Disk(vec![DiskStep::DeleteScratch])];
                steps.extend(
                    situation
                        .latest
                        .plan_keeping(Source::Live, &snapshot, former)
                        .into_iter()
                        .map(Step::Write),
                );
                go_on(steps, StepBackDuty::GiveUp)
            }
            StepBackDuty::GiveUp => {
                let work = foreign.into_iter().map(DiskStep::GiveUp).collect();
                go_on(
                    [Step::Disk(work), Step::Announce(Event::CopiesChanged), Step::Reopen],
                    StepBackDuty::DeleteLive,
                )
            }
            // `live` goes with the store.
            StepBackDuty::DeleteLive if record.find_leftover().is_some() => go_on([], StepBackDuty::KeepCopy),
            StepBackDuty::DeleteLive => delete_live(situation),
            StepBackDuty::Receive => {
                let Situation { status, now, .. } = situation;
                status.can_receive = true;
                if status.behind_since.is_some_and(|since| now.uptime > since + FIRST_ROUND_TIME) {
                    go_on([], StepBackDuty::KeepCopy)
                } else {
                    Plan::new([], Duty::Tend(TendDuty::Begin))
                }
            }
            StepBackDuty::KeepCopy => keep_copy(&situation),
        }
    }
}

fn begin(
    Situation { record, status, .. }: Situation<'_>,
    contained: &[String],
    foreign: Vec<String>,
) -> Plan {
    status.left_out.clear();
    status.vanished.clear();
    let mut steps = Vec::new();
    if !contained.is_empty() && !record.member.is_sealed() {
        steps.push(Change::CoverCopy.into());
    }
    let own = select(contained, |name| !foreign.contains(name));
    if !own.is_empty() && !planted_bugs::is_active(Bug::OwnVolumeDeleted) {
        steps.push(Step::Detach(own));
    }
    if foreign.is_empty() {
        return go_on(steps, StepBackDuty::DeleteLive);
    }
    steps.push(Step::Close(foreign));
    go_on(steps, StepBackDuty::Save)
}

/// Returns the name of the snapshot for the data that this node has written, and the time of that data.
fn describe_written_data(Situation { record, status, .. }: &Situation<'_>) -> (String, Option<Timestamp>) {
    (format_kept_snapshot_name(record.held.written_epoch), record.find_written_time().max(status.current_at))
}

fn save(situation: &Situation<'_>, foreign: &[String]) -> Step {
    let record = situation.record;
    let (snapshot, time) = describe_written_data(situation);
    // After a handover, the other node has all writes, so no snapshot is needed.
    let is_sealed = record.member.is_sealed() || planted_bugs::is_active(Bug::FormerWriterNotSaved);
    let written = select(foreign, |name| !(is_sealed && record.wanted.volumes.contains(name)));
    Step::Disk(
        written.into_iter().map(|name| DiskStep::Save { name, snapshot: snapshot.clone(), time }).collect(),
    )
}

fn delete_live(Situation { record, latest, status, now, .. }: Situation<'_>) -> Plan {
    let is_behind = !record.member.has_current_copy() && latest.find_unkept_copy().is_some();
    status.behind_since = is_behind.then(|| status.behind_since.unwrap_or(now.uptime));
    let work =
        vec![DiskStep::MountStore, DiskStep::SetLimit(None), DiskStep::DeleteLive, DiskStep::DeleteScratch];
    go_on([Step::Disk(work)], StepBackDuty::Receive)
}

/// Puts the last round aside. A node without a role then deletes the unit, once it has no former copy.
fn keep_copy(Situation { record, latest, observed, now, .. }: &Situation<'_>) -> Plan {
    let writes = match (latest.find_unkept_copy(), observed.has_round) {
        (None, _) => Vec::new(),
        (Some(round), Fact::Unknown) => return Plan::observe(Step::FindRound(round.to_owned())),
        (Some(_), Fact::Known(has_round)) => latest.plan_keeping_copy(has_round, now.wall),
    };
    let removal = record.find_leftover().and(Some(Step::Remove));
    Plan::new(writes.into_iter().map(Step::Write).chain(removal), Duty::Tend(TendDuty::Begin))
}
