//! Settings and events of rebalancing, which moves running tasks to better nodes.

use super::{
    State,
    domain::{Domain, change},
    history::Content,
};
use crate::event::Event;
use wharf_model::BalanceSettings;

impl State {
    /// Returns the settings for automatic rebalancing.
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
                if let Some(info) = &mut state.cluster {
                    info.balance = *settings;
                }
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
