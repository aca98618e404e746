//! Settings and events of rebalancing.

use super::{
    State,
    domain::{Domain, change},
    history::Content,
};
use crate::{event::Event, model::BalanceSettings};

impl State {
    /// Returns what the cluster does by itself about the load of its nodes.
    #[must_use]
    pub fn balance_settings(&self) -> BalanceSettings {
        self.cluster.as_ref().map(|info| info.balance).unwrap_or_default()
    }
}

/// Events of rebalancing.
pub(crate) struct Balance;

impl Domain for Balance {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::BalanceSet { settings } => {
                state.cluster.iter_mut().for_each(|info| info.balance = *settings);
            }
            Event::TaskRebalancing { id, .. } => change(&mut state.tasks, id, |task| task.rebalances = true),
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let Event::TaskRebalancing { step, .. } = event else { return None };
        let task = state.task(step.task)?;
        let from = state.node_name(task.node?);
        let to = state.node_name(step.to);
        let message = format!("from {from} to {to}: {}", step.goal.explain());
        Some(Content::new("task", state.task_name(task), "rebalancing", &message))
    }
}
