//! Derives Docker's events of a container by comparing two observations of its state. The cluster may merge
//! several changes into one update, so events that lie between the observations are reconstructed: a later
//! exit time and a higher restart count, for example, become pairs of `start` and `die`.

use std::collections::BTreeSet;

use crate::containers::Container;

/// Largest number of exits that are reconstructed between two observations.
const MAX_MISSED_RESTARTS: u32 = 16;
/// Exit code of a program that SIGKILL has ended.
const KILLED_CODE: i32 = 137;

/// State of a container, as far as events report its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObservedState {
    running: bool,
    paused: bool,
    health: String,
    /// Times of the last start and the last exit in milliseconds, or 0.
    started: u64,
    finished: u64,
    exit_code: i32,
    oom_killed: bool,
    /// Number of processes that the kernel has killed for lack of memory, while the program goes on.
    oom_kills: u32,
    /// Number of exits after which the restart policy has started the program again, or will do so.
    restarts: u32,
    /// Full names of the networks that the program is in. While it does not run, these are the networks of
    /// its next start.
    networks: BTreeSet<String>,
}

/// Change of a container.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Event of the container itself: its action, such as `start`, and the attributes that only this action
    /// has. `watch` also uses it for `create` and `destroy` of networks and volumes.
    Own(String, Vec<(&'static str, String)>),
    /// Event of the network with this full name: `connect` or `disconnect`.
    Network(&'static str, String),
}

impl Change {
    pub(super) fn plain(action: &str) -> Self {
        Change::Own(action.to_owned(), Vec::new())
    }
}

impl ObservedState {
    /// Observes a container. `predefined` is the predefined network, such as `bridge`, that the container is
    /// in while it has joined no network of the cluster.
    pub(super) fn new(container: &Container, predefined: Option<&str>) -> Self {
        let task = &container.task;
        let running = container.status().has_process();
        // Clients inspect a container as soon as they see `connect`. So a running container counts as
        // connected to a network only once it has an address there.
        let mut networks: BTreeSet<String> =
            container.addresses().map(|address| address.network.clone()).collect();
        let requested = || task.networks.keys().filter(|name| container.shows_network(name));
        if !running {
            networks.extend(requested().cloned());
        }
        let is_in_cluster_network = !networks.is_empty() || requested().next().is_some();
        if !is_in_cluster_network && let Some(predefined) = predefined {
            networks.insert(predefined.to_owned());
        }
        ObservedState {
            running,
            paused: task.paused,
            health: container.health().to_owned(),
            started: task.started.unwrap_or(0),
            finished: container.finished(),
            exit_code: container.exit_code(),
            oom_killed: task.oom_killed,
            oom_kills: task.oom_kills,
            restarts: task.container.as_ref().map_or(0, |state| state.restarts),
            networks,
        }
    }

    /// Returns the events that lead from the state `before` to this state. `None` is the time before the
    /// creation.
    pub(super) fn events_since(&self, before: Option<&ObservedState>) -> Vec<Change> {
        let mut changes = Vec::new();
        if before.is_none() {
            changes.push(Change::plain("create"));
        }
        let initial = ObservedState::default();
        let before = before.unwrap_or(&initial);
        let has_exited = self.finished > before.finished;
        if has_exited {
            self.add_exits(before, &mut changes);
        }
        // A container that was running before and has exited since must have been started again.
        let has_started = self.running && (has_exited || !before.running);
        if has_started {
            changes.extend(self.list_start());
        } else if self.running {
            let joined = self.networks.difference(&before.networks);
            let left = before.networks.difference(&self.networks);
            changes.extend(joined.map(|name| Change::Network("connect", name.clone())));
            changes.extend(left.map(|name| Change::Network("disconnect", name.clone())));
        }
        if self.oom_kills > if has_started { 0 } else { before.oom_kills } {
            changes.push(Change::plain("oom"));
        }
        if self.paused != before.paused && self.running {
            changes.push(Change::plain(if self.paused { "pause" } else { "unpause" }));
        }
        if self.health != before.health && matches!(self.health.as_str(), "healthy" | "unhealthy") {
            changes.push(Change::plain(&format!("health_status: {}", self.health)));
        }
        changes
    }

    /// Adds the events of each exit since `before`. A program that fails at once may have started and exited
    /// several times between two observations.
    fn add_exits(&self, before: &ObservedState, changes: &mut Vec<Change>) {
        // An exit without a restart does not raise the count, so there is at least one exit.
        let exits = self.restarts.saturating_sub(before.restarts).clamp(1, MAX_MISSED_RESTARTS);
        for exit in 0..exits {
            if exit == 0 && before.running {
                // This exit ends the run that `before` has observed.
                changes.extend(before.list_connections("disconnect"));
            } else if self.started > before.started {
                // The start that precedes this exit was not observed.
                changes.extend(self.list_start());
                changes.extend(self.list_connections("disconnect"));
            }
            // `oom_killed` stays set after the kill of another process, which has had its event.
            if self.oom_killed && (before.oom_kills == 0 || self.exit_code == KILLED_CODE) {
                changes.push(Change::plain("oom"));
            }
            changes.push(self.describe_exit(before));
        }
    }

    fn list_connections(&self, action: &'static str) -> impl Iterator<Item = Change> {
        self.networks.iter().map(move |name| Change::Network(action, name.clone()))
    }

    fn list_start(&self) -> impl Iterator<Item = Change> {
        self.list_connections("connect").chain([Change::plain("start")])
    }

    fn describe_exit(&self, before: &ObservedState) -> Change {
        // If the container has started again since this exit, `self.started` belongs to the next run. The
        // start of the run that has ended is then taken from `before`.
        let started = if self.started <= self.finished { self.started } else { before.started };
        let seconds = self.finished.saturating_sub(started) / 1000;
        Change::Own(
            "die".to_owned(),
            vec![("exitCode", self.exit_code.to_string()), ("execDuration", seconds.to_string())],
        )
    }

    /// Returns the events of a container that was removed in this state.
    pub(super) fn events_of_removal(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        if self.running {
            changes.extend(self.list_connections("disconnect"));
            // The container was killed, and its last exit was not reported any more.
            changes.push(Change::Own("die".to_owned(), vec![("exitCode", KILLED_CODE.to_string())]));
        }
        changes.push(Change::plain("destroy"));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(running: bool, started: u64, finished: u64) -> ObservedState {
        ObservedState { running, started, finished, ..ObservedState::default() }
    }

    fn actions(changes: Vec<Change>) -> Vec<String> {
        let describe = |change| match change {
            Change::Own(action, _) => action,
            Change::Network(action, name) => format!("{action} {name}"),
        };
        changes.into_iter().map(describe).collect()
    }

    #[test]
    fn a_killed_worker_is_reported_once() {
        let running = observed(true, 1000, 0);
        let hit = ObservedState { oom_kills: 1, ..running.clone() };
        assert_eq!(actions(hit.events_since(Some(&running))), ["oom"]);
        assert!(hit.events_since(Some(&hit)).is_empty());
        let exited = ObservedState { oom_killed: true, ..observed(false, 1000, 4500) };
        assert_eq!(actions(exited.events_since(Some(&hit))), ["die"]);
    }

    #[test]
    fn the_life_of_a_container_is_reported() {
        let created = observed(false, 0, 0);
        let running = observed(true, 1000, 0);
        let exited = ObservedState { exit_code: 3, ..observed(false, 1000, 4500) };
        assert_eq!(actions(created.events_since(None)), ["create"]);
        assert_eq!(actions(running.events_since(Some(&created))), ["start"]);
        assert!(running.events_since(Some(&running)).is_empty());
        let exit = exited.events_since(Some(&running));
        let attributes = vec![("exitCode", "3".to_owned()), ("execDuration", "3".to_owned())];
        assert_eq!(exit, [Change::Own("die".to_owned(), attributes)]);
        assert_eq!(actions(exited.events_of_removal()), ["destroy"]);
        assert_eq!(actions(running.events_of_removal()), ["die", "destroy"]);
    }

    #[test]
    fn merged_changes_are_reported_in_order() {
        let created = observed(false, 0, 0);
        assert_eq!(actions(observed(true, 1000, 0).events_since(None)), ["create", "start"]);
        assert_eq!(actions(observed(false, 1000, 1001).events_since(None)), ["create", "start", "die"]);
        assert_eq!(actions(observed(false, 1000, 1001).events_since(Some(&created))), ["start", "die"]);
        // A restart.
        let running = observed(true, 1000, 0);
        assert_eq!(actions(observed(true, 3000, 2000).events_since(Some(&running))), ["die", "start"]);
    }

    #[test]
    fn health_is_reported_when_it_changes() {
        let starting = ObservedState { health: "starting".to_owned(), ..observed(true, 1, 0) };
        let healthy = ObservedState { health: "healthy".to_owned(), ..starting.clone() };
        assert!(starting.events_since(Some(&observed(true, 1, 0))).is_empty());
        assert_eq!(actions(healthy.events_since(Some(&starting))), ["health_status: healthy"]);
        let paused = ObservedState { paused: true, ..healthy.clone() };
        assert_eq!(actions(paused.events_since(Some(&healthy))), ["pause"]);
        assert_eq!(actions(healthy.events_since(Some(&paused))), ["unpause"]);
    }

    #[test]
    fn each_restart_is_reported() {
        let restarted = ObservedState { restarts: 2, ..observed(true, 3000, 2900) };
        assert_eq!(
            actions(restarted.events_since(Some(&observed(true, 1000, 0)))),
            ["die", "start", "die", "start"]
        );
    }

    #[test]
    fn a_program_is_in_its_networks_while_it_runs() {
        let within = |names: &[&str], state| ObservedState {
            networks: names.iter().map(|name| (*name).to_owned()).collect(),
            ..state
        };
        let created = within(&["a"], observed(false, 0, 0));
        let running = within(&["a"], observed(true, 1, 0));
        assert_eq!(actions(running.events_since(Some(&created))), ["connect a", "start"]);
        let moved = within(&["b"], running.clone());
        assert_eq!(actions(moved.events_since(Some(&running))), ["connect b", "disconnect a"]);
        let exited = within(&["b"], observed(false, 1, 2));
        assert_eq!(actions(exited.events_since(Some(&moved))), ["disconnect b", "die"]);
        assert!(within(&["c"], exited.clone()).events_since(Some(&exited)).is_empty());
    }
}
