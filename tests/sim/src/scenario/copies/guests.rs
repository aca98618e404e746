//! *Guests* are stacks that somebody else deploys and changes while the scenario runs. Their containers
//! write to the volumes like the scenario's own, so the same rules hold for them.

use super::{Cluster, machine::Machine};
use std::{collections::BTreeSet, mem, sync::Arc};
use wharf_model::ids::{TaskId, Timestamp};
use wharf_replicated::{command::Command, event::Event, state::State};

/// Number of ticks in which guests make their first deployment.
const ARRIVAL_TICKS: u64 = 8;

/// The cluster in one tick.
pub(crate) struct Moment {
    pub(crate) state: Arc<State>,
    pub(crate) now: Timestamp,
    /// Number of the leadership. Each recovery begins a new one.
    pub(crate) leadership: u64,
    /// Events of this leadership since the last moment.
    pub(crate) events: Vec<Event>,
    /// Tasks whose containers run.
    pub(crate) running: BTreeSet<TaskId>,
}

/// Returns the commands of the guests' users, and of the leader's loops for their features.
pub(crate) type Guests = Box<dyn FnMut(Moment) -> Vec<Command>>;

impl Cluster {
    /// Lets guests move into a healthy cluster, which has to be healthy again afterwards.
    pub(super) fn welcome(&mut self, guests: Guests) {
        self.guests = Some(guests);
        self.is_left_to_guests = self.rng.chance(0.5);
        self.note(&format!("== guests arrive, and are the only users: {}", self.is_left_to_guests));
        self.advance(ARRIVAL_TICKS);
        self.repair();
    }

    pub(super) fn serve_guests(&mut self) {
        let now = self.now();
        let Some(guests) = &mut self.guests else { return };
        let commands = guests(Moment {
            state: self.state.clone(),
            now,
            leadership: self.coverage.recoveries as u64,
            events: mem::take(&mut self.leader.events),
            running: self.machines.iter().flat_map(Machine::list_running_tasks).collect(),
        });
        for command in commands {
            // The loop of backups does not know the scenario's restores, and would end their holds.
            if !matches!(command, Command::ReleaseVolumes { .. }) {
                self.execute(command).ok();
            }
        }
    }
}
