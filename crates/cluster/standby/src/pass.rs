//! Chooses the steps that bring a node's disk in line with the record of a unit.
//!
//! A *pass* goes through *duties*. Each duty plans its steps when those of the previous one are done:
//!
//! ```text
//! store:  repair --+-- promote                            create `live` from the last round
//!                  +-- mount --+-- writer ---+            move volumes in and out, and send a round
//!                              +-- step_back +-- tend     empty `live`; then accept rounds, or delete the unit
//! ```
//!
//! `tend` shows and deletes former copies. Each step is idempotent, so a new pass can follow an error or a
//! crash at any point. Nothing else may change the store during a pass.

mod step_back;
mod store;
mod tend;
mod writer;

use crate::{
    record::Record,
    status::{Clocks, Status},
    step::{Event, Step},
};
use anyhow::{Error, Result};
use std::{collections::VecDeque, sync::Arc};
use step_back::StepBackDuty;
use store::StoreDuty;
use tend::TendDuty;
use writer::WriterDuty;

/// Result of an observation. No decision takes an unknown fact for an absent thing.
#[derive(Clone, Copy, Debug, Default)]
pub enum Fact<T> {
    /// No step of this pass has looked.
    #[default]
    Unknown,
    /// A step has found this.
    Known(T),
}

/// State of the file of a store.
#[derive(Clone, Copy, Debug)]
pub struct StoreState {
    /// True if the file exists.
    pub exists: bool,
    /// True if there is no file, and none is mounted.
    pub is_missing: bool,
    /// True if its file system refuses writes after an error.
    pub is_read_only: bool,
}

/// Evidence of how recent the data in a store is.
#[derive(Clone, Debug)]
pub struct Lineage {
    /// Rounds in the store.
    pub rounds: Vec<String>,
    /// Rounds from which its volumes descend.
    pub ancestors: Vec<String>,
}

/// Findings of the steps of one pass, as opposed to what the record wants.
#[derive(Debug, Default)]
pub struct Observed {
    /// State of the store.
    pub store: Fact<StoreState>,
    /// Volumes that had their data in the store before the pass moved any.
    pub contained: Fact<Vec<String>>,
    /// Rounds and ancestors in the store.
    pub lineage: Fact<Lineage>,
    /// True if the store has the last complete round.
    pub has_round: Fact<bool>,
    /// True if tasks use the volumes.
    pub has_users: Fact<bool>,
    /// True if the standby has stored the round of this pass.
    pub is_round_stored: Fact<bool>,
    /// Number of the volumes whose data remains in the former copy that was tended last.
    pub remaining: Fact<usize>,
}

#[derive(Clone, Debug)]
enum Duty {
    Store(StoreDuty),
    Writer(WriterDuty),
    StepBack(StepBackDuty),
    Tend(TendDuty),
    End,
}

/// Reaction to the failure of a duty. Its remaining steps are dropped in any case.
enum Recovery {
    /// The pass ends.
    End,
    /// Only the former copies are still tended.
    Tend,
    /// The pass goes on, and fails at its end.
    Postpone,
    /// This duty reaches the aim in another way.
    Replace(Duty),
}

/// Steps of a duty.
struct Plan {
    steps: VecDeque<Step>,
    /// `None` if the steps only look for a fact, after which the same duty decides.
    next: Option<Duty>,
}

impl Plan {
    fn new(steps: impl IntoIterator<Item = Step>, next: Duty) -> Self {
        Plan { steps: steps.into_iter().collect(), next: Some(next) }
    }

    fn observe(step: Step) -> Self {
        Plan { steps: [step].into(), next: None }
    }
}

/// Input of a duty.
struct Situation<'a> {
    /// Record at the beginning of the pass. It decides on the role, so that one pass follows one order.
    record: &'a Record,
    /// Record with the changes since then.
    latest: &'a Arc<Record>,
    observed: &'a Observed,
    status: &'a mut Status,
    now: Clocks,
}

/// Progress of one pass through the duties of a node in a unit.
pub struct Pass {
    /// The executor of a step stores its findings here.
    pub observed: Observed,
    record: Arc<Record>,
    duty: Duty,
    plan: Plan,
    failure: Option<Error>,
}

impl Pass {
    /// Begins a pass that follows `record`.
    #[must_use]
    pub fn new(record: Arc<Record>) -> Self {
        let plan = Plan { steps: [Step::UpdateLease].into(), next: None };
        Pass {
            observed: Observed::default(),
            record,
            duty: Duty::Store(StoreDuty::Begin),
            plan,
            failure: None,
        }
    }

    /// Returns the next step, or `None` at the end of the pass. The previous step must have ended, and
    /// [`Pass::note_failure`] must have got its error. `latest` is the present record.
    pub fn next_step(&mut self, latest: &Arc<Record>, status: &mut Status, now: Clocks) -> Option<Step> {
        loop {
            if let Some(step) = self.plan.steps.pop_front() {
                if matches!(step, Step::Remount(_)) {
                    self.observed.store = Fact::Unknown;
                }
                return Some(step);
            }
            if let Some(next) = self.plan.next.take() {
                self.duty = next;
            }
            let situation = Situation { record: &self.record, latest, observed: &self.observed, status, now };
            let plan = match (&self.duty, &self.observed.contained) {
                (Duty::End, _) => return None,
                (Duty::Store(duty), _) => duty.plan(situation),
                (Duty::Tend(duty), _) => Ok(duty.plan(&situation)),
                (Duty::Writer(duty), Fact::Known(contained)) => duty.plan(situation, contained),
                (Duty::StepBack(duty), Fact::Known(contained)) => Ok(duty.plan(situation, contained)),
                (Duty::Writer(_) | Duty::StepBack(_), Fact::Unknown) => Ok(situation.list_contained()),
            };
            match plan {
                Ok(plan) => self.plan = plan,
                Err(error) => self.note_failure(error),
            }
        }
    }

    /// Records that the last step has failed.
    pub fn note_failure(&mut self, error: Error) {
        let recovery = match &self.duty {
            Duty::Writer(duty) => duty.choose_recovery(),
            Duty::StepBack(duty) => duty.choose_recovery(),
            Duty::Store(_) | Duty::Tend(_) | Duty::End => Recovery::End,
        };
        self.plan.steps.clear();
        match recovery {
            Recovery::End => {
                self.failure.get_or_insert(error);
                self.plan.next = Some(Duty::End);
            }
            // This error has stopped more than a postponed one.
            Recovery::Tend => {
                self.failure = Some(error);
                self.plan.next = Some(Duty::Tend(TendDuty::Begin));
            }
            Recovery::Postpone => {
                self.failure.get_or_insert(error);
            }
            Recovery::Replace(duty) => {
                self.plan = Plan::new([Step::Announce(Event::SaveFailed(error))], duty);
            }
        }
    }

    /// Ends the pass.
    ///
    /// # Errors
    /// With the failure that the node reports.
    pub fn finish(self) -> Result<()> {
        self.failure.map_or(Ok(()), Err)
    }
}

impl Situation<'_> {
    fn list_contained(&self) -> Plan {
        Plan::observe(Step::ListContained(self.record.held.known.iter().cloned().collect()))
    }
}

fn select(names: &[String], is_selected: impl Fn(&String) -> bool) -> Vec<String> {
    names.iter().filter(|name| is_selected(name)).cloned().collect()
}
