//! One tick of [`crate::scenario::copies`] as a platform. That scenario owns the time and the faults, and
//! executes the commands afterwards.

use super::{LeaderView, Platform};
use crate::{
    checks::Checked,
    scenario::copies::Moment,
    time::{Micros, SECOND, count_seconds},
};
use std::{
    mem,
    sync::{Arc, mpsc::Sender},
};
use wharf_controller::replica::{Batch, Change};
use wharf_model::ids::{NodeId, TaskId};
use wharf_replicated::{command::Command, state::State};

pub(crate) struct HostedCluster {
    pub(crate) moment: Moment,
    pub(crate) commands: Sender<Command>,
}

impl Platform for HostedCluster {
    fn now(&self) -> Micros {
        count_seconds(self.moment.now) * SECOND
    }

    fn read_state(&self) -> (Arc<State>, u64) {
        (self.moment.state.clone(), self.now())
    }

    fn advance(&mut self, _: Micros) -> Checked {
        unreachable!("only the host lets time pass")
    }

    fn list_leaders(&mut self) -> Vec<LeaderView> {
        let batch = Batch { index: self.now(), events: mem::take(&mut self.moment.events) };
        let changes = vec![Change::Batch(Arc::new(batch))];
        let moment = &self.moment;
        vec![LeaderView { number: moment.leadership, state: moment.state.clone(), changes, now: moment.now }]
    }

    fn propose(&mut self, _: u64, commands: Vec<Command>) {
        for command in commands {
            self.request(command);
        }
    }

    fn request(&mut self, command: Command) {
        self.commands.send(command).expect("the host collects the commands");
    }

    fn has_answered(&self) -> bool {
        true
    }

    fn is_running(&self, task: TaskId) -> bool {
        self.moment.running.contains(&task)
    }

    fn has_started(&self, _: TaskId) -> bool {
        unreachable!("only the host checks starts")
    }

    fn end_faults(&mut self) {
        unreachable!("only the host has faults")
    }

    fn switch_off(&mut self, _: NodeId) {
        unreachable!("only the host has faults")
    }
}
