//! Last duty of each role: shows new former copies as snapshots, and deletes those that are no longer wanted.

use super::{Duty, Fact, Plan, Situation};
use crate::{
    record::{FormerCopy, Record},
    step::{Change, Event, Step},
};
use std::sync::Arc;

/// The variants have the record with which the duty has begun, and the index of one of its former copies.
#[derive(Clone, Debug)]
pub(super) enum TendDuty {
    Begin,
    Tend(Arc<Record>, usize),
    NoteRemaining(Arc<Record>, usize),
}

impl TendDuty {
    pub(super) fn plan(&self, Situation { latest, observed, status, .. }: &Situation<'_>) -> Plan {
        let (TendDuty::Tend(record, index) | TendDuty::NoteRemaining(record, index)) = self else {
            return Plan::new([], Duty::Tend(TendDuty::Tend(Arc::clone(latest), 0)));
        };
        let Some((key, former)) = record.held.former.iter().nth(*index) else {
            return Plan::new([], Duty::End);
        };
        let (TendDuty::NoteRemaining(..), Fact::Known(remaining)) = (self, observed.remaining) else {
            let step = Step::Tend(record.plan_tending(key, former, &status.safe_ancestors));
            return Plan::new([step], Duty::Tend(TendDuty::NoteRemaining(record.clone(), *index)));
        };
        let next = Duty::Tend(TendDuty::Tend(record.clone(), index + 1));
        let change = match remaining {
            0 => Change::RemoveFormer(key.clone()),
            volumes if volumes == former.volumes => return Plan::new([], next),
            volumes => Change::SetFormer(key.clone(), FormerCopy { volumes, ..former.clone() }),
        };
        Plan::new([change.into(), Step::Announce(Event::CopiesChanged)], next)
    }
}
