//! Duties of each role: makes the store usable, and promotes a standby that has become the writer.

use super::{Duty, Fact, Plan, Situation, StepBackDuty, WriterDuty, select};
use crate::step::{Change, DiskStep, Event, Step};
use anyhow::{Result, bail};
use wharf_model::format_replaced_snapshot_name;

#[derive(Clone, Copy, Debug)]
pub(super) enum StoreDuty {
    Begin,
    Repair,
    Promote,
    Mount,
    /// Notes the mounts, and goes on with the duties of the role.
    ChooseRole,
}

impl StoreDuty {
    pub(super) fn plan(self, situation: Situation<'_>) -> Result<Plan> {
        Ok(match self {
            StoreDuty::Begin => {
                situation.status.blocking_tasks.clear();
                situation.status.can_receive &= !situation.record.member.is_writer();
                Plan::new([], Duty::Store(StoreDuty::Repair))
            }
            StoreDuty::Repair => repair(&situation),
            StoreDuty::Promote => promote(situation)?,
            StoreDuty::Mount => mount(&situation),
            StoreDuty::ChooseRole => choose_role(situation),
        })
    }
}

fn repair(Situation { record, observed, .. }: &Situation<'_>) -> Plan {
    let Fact::Known(store) = observed.store else { return Plan::observe(Step::ExamineStore) };
    let mut steps = Vec::new();
    if store.is_read_only {
        steps.push(Step::Remount(record.held.known.iter().cloned().collect()));
    }
    if record.held.awaits_promotion {
        return Plan::new(steps, Duty::Store(StoreDuty::Promote));
    }
    // A copy whose store is gone must not be reported. The leader would promote a standby without data.
    let is_standby = !record.member.is_writer() && record.find_leftover().is_none();
    if store.is_missing && is_standby && record.held.copy.is_some() {
        steps.extend([
            Step::Announce(Event::CopyLost),
            Change::ForgetCopy.into(),
            Step::Announce(Event::CopiesChanged),
        ]);
    }
    Plan::new(steps, Duty::Store(StoreDuty::Mount))
}

/// Turns the last round that this node has received as the standby into the data of the volumes.
fn promote(Situation { record, observed, status, .. }: Situation<'_>) -> Result<Plan> {
    status.bound.clear();
    let Fact::Known(store) = observed.store else { return Ok(Plan::observe(Step::ExamineStore)) };
    let copy = match &record.held.copy {
        Some(copy) if store.exists => copy,
        _ => bail!("its copy is missing on this node"),
    };
    let mut work = vec![
        DiskStep::MountStore,
        // An interrupted promotion may have left a `live`. No task has written to it.
        DiskStep::DeleteLive,
        // All rounds in the store of a writer count as ancestors of its data.
        DiskStep::DeleteOtherRounds(copy.clone()),
        DiskStep::CreateLive(copy.clone()),
    ];
    work.extend(record.held.known.iter().cloned().map(DiskStep::DeleteStaged));
    let snapshot = format_replaced_snapshot_name(record.held.written_epoch);
    let adopt = |name: &String| DiskStep::Adopt { name: name.clone(), snapshot: snapshot.clone() };
    work.extend(record.wanted.volumes.iter().map(adopt));
    let steps = [Step::Disk(work), Step::Announce(Event::Promoted), Change::FinishPromotion.into()];
    Ok(Plan::new(steps, Duty::End))
}

/// Returns the contained volumes that tasks may use. A node that is not the writer still uses those that no
/// other node has, until it has moved them out.
fn list_used(Situation { record, .. }: &Situation<'_>, contained: &[String]) -> Vec<String> {
    select(contained, |name| record.wanted.own.contains(name) || record.is_active_writer())
}

fn mount(situation: &Situation<'_>) -> Plan {
    let Fact::Known(contained) = &situation.observed.contained else { return situation.list_contained() };
    let used = list_used(situation, contained).into_iter();
    let mut work = vec![DiskStep::MountExistingStore];
    work.extend(used.filter(|name| !situation.status.bound.contains(name)).map(DiskStep::Bind));
    Plan::new([Step::Disk(work)], Duty::Store(StoreDuty::ChooseRole))
}

fn choose_role(situation: Situation<'_>) -> Plan {
    let Fact::Known(contained) = &situation.observed.contained else { return situation.list_contained() };
    let used = list_used(&situation, contained);
    let Situation { record, status, .. } = situation;
    status.bound.retain(|name| contained.contains(name));
    status.bound.extend(used);
    if record.is_active_writer() {
        Plan::new([], Duty::Writer(WriterDuty::Begin))
    } else {
        Plan::new([], Duty::StepBack(StepBackDuty::Begin))
    }
}
