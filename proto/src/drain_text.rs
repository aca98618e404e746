//! The words for the plan and the progress of a drain, which the command line and the console share.

use crate::v1::{DrainProgress, DrainedTask, PlannedOutage, drained_task::Fate};

impl DrainProgress {
    /// Says what the drain still waits for. Returns `None` once it has ended.
    #[must_use]
    pub fn describe_remainder(&self) -> Option<String> {
        let count = |tasks: u32| if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") };
        match (self.leaving, self.awaited) {
            (0, 0) => None,
            (0, awaited) => Some(format!("waiting for {} to start", count(awaited))),
            (leaving, _) => Some(format!("{} left", count(leaving))),
        }
    }
}

/// Drain whose plan is described.
#[derive(Clone, Copy, Debug)]
pub struct DrainText<'a> {
    /// Name of the node.
    pub node: &'a str,
    /// True if running tasks first move with their memory.
    pub live: bool,
    /// True if the drain first moves tasks or volumes, and is refused if it would strand a task.
    pub moves_first: bool,
}

impl DrainText<'_> {
    /// Says why a service will have no replica for a moment.
    #[must_use]
    pub fn describe_outage(&self, outage: &PlannedOutage) -> String {
        let PlannedOutage { service, reason, setting, is_conditional } = outage;
        let condition = if *is_conditional {
            ", unless its starting replicas run by their deadline"
        } else if self.live {
            ", unless it moves with its memory"
        } else {
            ""
        };
        let remedy =
            if setting.is_empty() { String::new() } else { format!("; to prevent that, set {setting}") };
        format!("{service} will have no replica for a moment{condition}: {reason}{remedy}")
    }

    /// Says what the drain does to a task. A task is *asleep* if its service has been stopped for being idle,
    /// and will start on demand.
    #[must_use]
    pub fn describe_task(&self, task: &DrainedTask) -> String {
        let fate = match &task.fate {
            Some(Fate::RestartsOn(node)) if task.asleep => format!("is asleep, and will wake on {node}"),
            Some(Fate::Stranded(reason)) if task.asleep => format!("is asleep, and could not wake: {reason}"),
            Some(Fate::Stranded(reason)) if task.stopped => {
                format!("is stopped, and could not start: {reason}")
            }
            Some(Fate::RestartsOn(node)) => format!("restarts on {node}"),
            Some(Fate::Stays(_)) => format!("stays on {}", self.node),
            Some(Fate::Stranded(reason)) if self.moves_first => {
                format!("keeps running on {}: {reason}", self.node)
            }
            Some(Fate::Stranded(reason)) => format!("stops and stays down: {reason}"),
            None => "stops".to_owned(),
        };
        if self.live && task.can_move_live {
            format!("{} moves with its memory; if that fails, it {fate}", task.name)
        } else {
            format!("{} {fate}", task.name)
        }
    }
}
