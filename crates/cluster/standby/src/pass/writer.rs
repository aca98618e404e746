//! Duties of the writer. If volumes have joined the unit, a pass only moves them into the store. Otherwise,
//! it moves out the volumes that have left, sets the size limit, and sends a round if one is due.

use super::{Duty, Fact, Plan, Recovery, Situation, TendDuty, select};
use crate::{
    lacks_round,
    record::Record,
    status::RequiredRound,
    step::{Change, DiskStep, Event, Step},
};
use anyhow::{Result, bail};
use std::time::Duration;
use wharf_model::{StandbyPhase, ids::Timestamp};

/// Time from the end of a round to the next one, after a success and after a failure.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(super) enum WriterDuty {
    Begin,
    /// Looks for the required round of this time in the store.
    Compare(Timestamp),
    EndComparison,
    NoteData,
    Attach,
    Detach,
    DeleteUnused,
    Limit,
    PrepareRound,
    SendRound,
    EndRound {
        is_last: bool,
    },
}

fn go_on(steps: impl IntoIterator<Item = Step>, next: WriterDuty) -> Plan {
    Plan::new(steps, Duty::Writer(next))
}

fn end(steps: impl IntoIterator<Item = Step>) -> Plan {
    Plan::new(steps, Duty::Tend(TendDuty::Begin))
}

impl WriterDuty {
    pub(super) fn choose_recovery(self) -> Recovery {
        match self {
            WriterDuty::Compare(_) => Recovery::End,
            // These must not stop the replication.
            WriterDuty::Detach | WriterDuty::Limit => Recovery::Postpone,
            _ => Recovery::Tend,
        }
    }

    /// `contained` are the volumes whose data is in the store.
    pub(super) fn plan(self, situation: Situation<'_>, contained: &[String]) -> Result<Plan> {
        let Situation { record, latest, observed, .. } = situation;
        let (order, volumes) = (record.member.order(), &record.wanted.volumes);
        Ok(match self {
            WriterDuty::Begin => {
                situation.status.behind_since = None;
                match situation.status.required_round {
                    RequiredRound::At(time) if !contained.is_empty() => go_on([], WriterDuty::Compare(time)),
                    _ => go_on([], WriterDuty::NoteData),
                }
            }
            WriterDuty::Compare(time) => match &observed.lineage {
                Fact::Unknown => Plan::observe(Step::ReadLineage(contained.to_vec())),
                Fact::Known(lineage) => {
                    let is_lacking = lacks_round(&lineage.rounds, &lineage.ancestors, time);
                    go_on([Change::NoteComparison { is_lacking }.into()], WriterDuty::EndComparison)
                }
            },
            WriterDuty::EndComparison => {
                situation.status.has_compared_round = true;
                go_on([], WriterDuty::NoteData)
            }
            WriterDuty::NoteData => note_data(&situation, contained),
            WriterDuty::Attach => attach(situation, contained)?,
            WriterDuty::Detach => {
                situation.status.seen_epoch = order.epoch;
                let leaving = select(contained, |name| !volumes.contains(name));
                go_on((!leaving.is_empty()).then_some(Step::Detach(leaving)), WriterDuty::DeleteUnused)
            }
            WriterDuty::DeleteUnused => go_on([delete_unused(record)], WriterDuty::Limit),
            WriterDuty::Limit => {
                let limit = DiskStep::SetLimit(situation.status.find_limit(latest));
                go_on([Step::Disk(vec![limit])], WriterDuty::PrepareRound)
            }
            WriterDuty::PrepareRound if order.standby.is_none() || record.member.is_sealed() => end([]),
            WriterDuty::PrepareRound => {
                let is_handover = order.phase == StandbyPhase::Handover;
                go_on(is_handover.then(|| Step::ReportUsers(volumes.clone())), WriterDuty::SendRound)
            }
            WriterDuty::SendRound => send_round(&situation),
            WriterDuty::EndRound { is_last } => end_round(situation, is_last),
        })
    }
}

fn note_data(Situation { record, latest, .. }: &Situation<'_>, contained: &[String]) -> Plan {
    let mut steps = Vec::new();
    // The standby may be away, so this does not wait for the failure of a round.
    if latest.held.lacks_required_round {
        steps.push(Step::ReportUsers(record.wanted.volumes.clone()));
    }
    steps.push(Step::NoteCurrentData);
    let present = select(contained, |name| record.wanted.volumes.contains(name));
    if present.iter().any(|name| !record.held.seen.contains(name)) {
        steps.push(Change::NoteSeen(present).into());
    }
    go_on(steps, WriterDuty::Attach)
}

fn attach(Situation { record, status, .. }: Situation<'_>, contained: &[String]) -> Result<Plan> {
    status.vanished.clear();
    let missing = select(&record.wanted.volumes, |name| !contained.contains(name));
    if missing.is_empty() {
        let present = select(contained, |name| record.wanted.volumes.contains(name));
        // A former standby may also have stored a round whose confirmation was lost.
        let is_new_epoch = status.seen_epoch != record.member.order().epoch;
        return Ok(go_on(is_new_epoch.then_some(Step::NoteAncestors(present)), WriterDuty::Detach));
    }
    // The order that takes a removed volume out of the unit has not arrived yet.
    if missing.iter().any(|name| record.held.removed.contains(name)) {
        return Ok(end([]));
    }
    let Some(writer) = record.find_writer_order() else { return Ok(end([])) };
    // A missing volume is not new, but has vanished, if the leader says that it was copied before, or if this
    // node has seen it. It must not be created again: the next round would replace the standby's good copy
    // with an empty volume.
    status.vanished = select(&missing, |name| writer.expects_data(name) || record.held.seen.contains(name));
    if let Some(name) = status.vanished.first() {
        bail!(
            "the data of volume {name} is missing on this node; to use its standby, or to start empty: \
             wharf volume use {name} --node NODE"
        );
    }
    let existing = select(&missing, |name| writer.existing_volumes.contains(name));
    let mut work = Vec::from_iter(existing.into_iter().map(DiskStep::RequireDirectory));
    // The leader expects no data of the others, so a person has accepted the loss of a former store.
    let new = select(&missing, |name| !writer.existing_volumes.contains(name));
    work.extend(new.into_iter().map(DiskStep::LeaveLostStore));
    // A volume that is still in another unit has to be detached from that unit first.
    work.extend(missing.iter().cloned().map(DiskStep::RequirePlain));
    Ok(end([Step::Disk(work), Step::Attach(missing)]))
}

fn delete_unused(Record { wanted, held, .. }: &Record) -> Step {
    let mut work = Vec::from_iter(held.known.iter().cloned().map(DiskStep::DeleteStaged));
    let former_members = held.known.iter().filter(|name| !wanted.volumes.contains(name));
    work.extend(former_members.cloned().map(DiskStep::DeleteDetached));
    work.push(DiskStep::DeleteScratch);
    Step::Disk(work)
}

fn send_round(Situation { record, observed, status, now, .. }: &Situation<'_>) -> Plan {
    // No task can start during a handover, so a round that begins without tasks contains the final data.
    let is_last = record.member.order().phase == StandbyPhase::Handover
        && matches!(observed.has_users, Fact::Known(false));
    if !is_last && now.uptime < status.next_round {
        return end([]);
    }
    go_on([Step::SendRound { is_last }], WriterDuty::EndRound { is_last })
}

/// The last round of a handover *seals* the writer: the standby then has all data, and this node writes no
/// more.
fn end_round(Situation { record, latest, observed, status, now }: Situation<'_>, is_last: bool) -> Plan {
    let is_stored = matches!(observed.is_round_stored, Fact::Known(true));
    status.next_round = now.uptime + if is_stored { ROUND_PAUSE } else { RETRY_PAUSE };
    let mut steps = Vec::new();
    if latest.is_outdated() {
        // Their writes would be lost if a person chooses the standby's data.
        steps.push(Step::ReportUsers(record.wanted.volumes.clone()));
    }
    if is_last && is_stored {
        steps.extend([Change::Seal(record.member.order().version).into(), Step::Announce(Event::Sealed)]);
    }
    end(steps)
}
