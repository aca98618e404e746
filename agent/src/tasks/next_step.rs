//! Decides the next step for a task from its desired state and what exists on the node. The functions are
//! pure: the worker takes the step, observes the result and asks again, until the step is to wait.
//!
//! ```text
//! Accept --> Prepare --> Start --> Monitor --> Stop --> Finish --> CleanUp --> Wait --> Remove
//!                          ^        |   |                 ^                         (once unassigned)
//!                          |        |   +-- process ends -+
//!                          |        v
//!                          +--- HandleExit     only standalone containers
//! ```
//!
//! A prepared task waits before `Start` until its desired state is `running`. A task that is rejected or
//! fails before its start has its final state already, and continues with `CleanUp`. An unassigned task skips
//! `Finish`. No step is remembered, so a restarted agent continues from what it observes.
//!
//! The order matters:
//!
//! * `Stop` comes before `Finish`, because the final state lets a successor use the task's volumes.
//! * `Finish` comes before `CleanUp`, because the clean-up deletes the container with its exit status.
//! * `Remove` waits until the task is unassigned, because its final state may still have to be reported.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::{DesiredState, TaskState, ids::TaskId};

/// State of a task's container in the runtime. The runtime has a standalone container (see [`ProgramGoal`])
/// only from a start of its program until the exit is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObservedContainer {
    /// The runtime has no container for the task.
    None,
    /// The container runs.
    Running,
    /// The container has ended, and its exit status is known.
    Ended,
}

/// Goal of the agent for the program of a standalone container: one of `docker run` or `docker create`, which
/// stays on its node until it is removed, and whose program can be started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ProgramGoal {
    /// Leave it stopped until a user starts it.
    Stopped,
    /// Start it, as a user or the restart policy wants.
    Starting,
    /// Keep it running. If it does not run, it has exited.
    Started,
}

/// State of a task on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Observed {
    /// State of the task; `None` if no step was taken yet.
    pub state: Option<TaskState>,
    /// State of its container.
    pub container: ObservedContainer,
    /// Set once everything that the container needs to start has been created.
    pub is_prepared: bool,
    /// Set while the node still has something that an ended task does not need: a container, a root
    /// filesystem or a network.
    pub has_leftovers: bool,
    /// Goal for the program of a standalone container, once its image and root filesystem are prepared.
    /// `None` for other tasks.
    pub program: Option<ProgramGoal>,
}

impl Observed {
    /// State of a task for which nothing has been created.
    pub const EMPTY: Observed = Observed {
        state: None,
        container: ObservedContainer::None,
        is_prepared: false,
        has_leftovers: false,
        program: None,
    };

    fn is_final(&self) -> bool {
        self.state.is_some_and(TaskState::is_final)
    }
}

/// Next step for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Step {
    /// Check whether this node can run the task, and report `accepted` or `rejected`.
    Accept,
    /// Pull the image, and create the root filesystem and the network. A standalone container gets its
    /// network only when it starts.
    Prepare,
    /// Start the container.
    Start,
    /// Monitor the running container: its health, and its end.
    Monitor,
    /// Handle the exit of the program of a standalone container: release its network, and decide whether it
    /// starts again.
    HandleExit,
    /// Stop the container.
    Stop,
    /// Report the final state of the task.
    Finish,
    /// Remove what an ended task does not need.
    CleanUp,
    /// Remove everything that is left of the task, with logs and anonymous volumes.
    Remove,
    /// Wait for a change.
    Wait,
}

/// Returns the next step for a task. `desired` is `None` if the task is not assigned to this node any more.
pub fn next_step(desired: Option<DesiredState>, observed: &Observed) -> Step {
    // The desired states have an order: `Ready` (prepared, but not started), `Running`, `Shutdown`, `Remove`.
    let should_run = desired.is_some_and(|desired| desired <= DesiredState::Running) && !observed.is_final();
    if !should_run {
        return next_step_towards_end(desired.is_some(), observed);
    }
    match observed.program {
        Some(goal) => next_step_of_standalone(goal, observed.container),
        None => next_step_towards_running(desired == Some(DesiredState::Running), observed),
    }
}

/// Returns the next step for a prepared standalone container, whose program may start and exit many times.
fn next_step_of_standalone(goal: ProgramGoal, container: ObservedContainer) -> Step {
    match (container, goal) {
        (ObservedContainer::Running, _) => Step::Monitor,
        (ObservedContainer::Ended, _) => Step::HandleExit,
        // The program was started, but its container is gone: the machine was restarted.
        (ObservedContainer::None, ProgramGoal::Started) => Step::HandleExit,
        (ObservedContainer::None, ProgramGoal::Starting) => Step::Start,
        (ObservedContainer::None, ProgramGoal::Stopped) => Step::Wait,
    }
}

/// Returns the next step for a task that has not ended and should run. If `may_start` is false, the task is
/// only prepared.
fn next_step_towards_running(may_start: bool, observed: &Observed) -> Step {
    match observed.container {
        ObservedContainer::Running => Step::Monitor,
        ObservedContainer::Ended => Step::Finish,
        // A task passes through its states in their order, in which `Ready` comes just before `Starting`.
        ObservedContainer::None => match observed.state {
            None => Step::Accept,
            // The container was started and no longer exists: the machine was restarted.
            Some(state) if state >= TaskState::Starting => Step::Finish,
            Some(state) if state < TaskState::Ready || !observed.is_prepared => Step::Prepare,
            Some(_) if may_start => Step::Start,
            Some(_) => Step::Wait,
        },
    }
}

/// Returns the next step for a task that has ended, should stop, or is no longer assigned.
fn next_step_towards_end(is_assigned: bool, observed: &Observed) -> Step {
    let needs_clean_up =
        observed.container != ObservedContainer::None || observed.is_prepared || observed.has_leftovers;
    if observed.container == ObservedContainer::Running {
        Step::Stop
    } else if is_assigned && !observed.is_final() {
        // A task that is no longer assigned needs no final state.
        Step::Finish
    } else if needs_clean_up {
        Step::CleanUp
    } else if is_assigned {
        Step::Wait
    } else {
        Step::Remove
    }
}

/// Returns the next step of every task that is assigned, or of which something exists on the node.
pub fn next_steps(
    assigned: &BTreeMap<TaskId, DesiredState>,
    observed: &BTreeMap<TaskId, Observed>,
) -> Vec<(TaskId, Step)> {
    let ids: BTreeSet<TaskId> = assigned.keys().chain(observed.keys()).copied().collect();
    ids.into_iter()
        .map(|id| {
            let observed = observed.get(&id).unwrap_or(&Observed::EMPTY);
            (id, next_step(assigned.get(&id).copied(), observed))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use wharf_model::keywords::Keyword;

    const DESIRED: [Option<DesiredState>; 5] = [
        None,
        Some(DesiredState::Ready),
        Some(DesiredState::Running),
        Some(DesiredState::Shutdown),
        Some(DesiredState::Remove),
    ];

    fn desired() -> impl Strategy<Value = Option<DesiredState>> {
        (0..DESIRED.len()).prop_map(|n| DESIRED[n])
    }

    fn observed() -> impl Strategy<Value = Observed> {
        let states = TaskState::KEYWORDS.len();
        let state = prop_oneof![Just(None), (0..states).prop_map(|n| Some(TaskState::KEYWORDS[n].1))];
        let container = prop_oneof![
            Just(ObservedContainer::None),
            Just(ObservedContainer::Running),
            Just(ObservedContainer::Ended)
        ];
        (state, container, any::<bool>(), any::<bool>()).prop_map(
            |(state, container, prepared, leftovers)| Observed {
                state,
                container,
                is_prepared: prepared,
                has_leftovers: leftovers,
                program: None,
            },
        )
    }

    /// Simulates a step that succeeds or fails. Returns `None` once the task is removed.
    fn simulate_step(step: Step, mut observed: Observed, succeeds: bool) -> Option<Observed> {
        let mut set_state = |state: TaskState| {
            if observed.state.is_none_or(|now| now.may_become(state)) {
                observed.state = Some(state);
            }
        };
        match step {
            Step::Accept => set_state(if succeeds { TaskState::Accepted } else { TaskState::Rejected }),
            Step::Prepare => {
                set_state(TaskState::Preparing);
                set_state(if succeeds { TaskState::Ready } else { TaskState::Failed });
                observed.has_leftovers = true;
                observed.is_prepared = succeeds;
            }
            Step::Start if succeeds => observed.container = ObservedContainer::Running,
            Step::Start => set_state(TaskState::Failed),
            Step::Monitor if succeeds => set_state(TaskState::Running),
            Step::Monitor | Step::Stop => observed.container = ObservedContainer::Ended,
            Step::HandleExit => {
                observed.container = ObservedContainer::None;
                observed.program = Some(if succeeds { ProgramGoal::Starting } else { ProgramGoal::Stopped });
            }
            Step::Finish => set_state(TaskState::Shutdown),
            Step::CleanUp => observed = Observed { state: observed.state, ..Observed::EMPTY },
            Step::Remove => return None,
            Step::Wait => {}
        }
        Some(observed)
    }

    fn run_steps(
        desired: Option<DesiredState>,
        mut observed: Observed,
        succeeds: &[bool],
    ) -> Option<Observed> {
        for number in 0..20 {
            let step = next_step(desired, &observed);
            assert!(step != Step::Start || desired == Some(DesiredState::Running), "started too early");
            if step == Step::Wait {
                return Some(observed);
            }
            let succeeds = succeeds.get(number).copied().unwrap_or(true);
            if step == Step::Monitor && succeeds {
                // The task now runs until something fails.
                return simulate_step(step, observed, succeeds);
            }
            observed = simulate_step(step, observed, succeeds)?;
        }
        panic!("no final step: {desired:?}, {observed:?}");
    }

    proptest! {
        #[test]
        fn every_task_ends_in_the_desired_state(
            desired in desired(),
            observed in observed(),
            succeeds in proptest::collection::vec(any::<bool>(), 0..10),
        ) {
            let result = run_steps(desired, observed, &succeeds);
            match (desired, result) {
                (None, result) => prop_assert_eq!(result, None),
                (Some(_), None) => prop_assert!(false, "removed while assigned"),
                (Some(desired), Some(result)) => {
                    let is_final = result.state.is_some_and(TaskState::is_final);
                    let running = result.container == ObservedContainer::Running;
                    // A task that should stop has ended.
                    prop_assert!(desired <= DesiredState::Running || (is_final && !running));
                    // A task that should run either runs or has ended.
                    prop_assert!(desired != DesiredState::Running || running != is_final);
                    // Nothing is left of an ended task.
                    prop_assert!(!is_final || (!result.has_leftovers && !result.is_prepared && !running));
                }
            }
        }

        #[test]
        fn next_steps_contains_the_next_step_of_every_task(
            assigned in proptest::collection::btree_map((0..6u64).prop_map(TaskId), desired(), 0..6),
            observed in proptest::collection::btree_map((0..6u64).prop_map(TaskId), observed(), 0..6),
        ) {
            let assigned: BTreeMap<TaskId, DesiredState> =
                assigned.into_iter().filter_map(|(id, desired)| Some((id, desired?))).collect();
            let steps = next_steps(&assigned, &observed);
            let ids: BTreeSet<TaskId> = assigned.keys().chain(observed.keys()).copied().collect();
            prop_assert_eq!(steps.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>(), ids);
            for (id, step) in steps {
                let observed = observed.get(&id).unwrap_or(&Observed::EMPTY);
                prop_assert_eq!(step, next_step(assigned.get(&id).copied(), observed));
            }
        }
    }

    #[test]
    fn a_successful_task_takes_every_step() {
        let mut observed = Observed::EMPTY;
        let mut steps = Vec::new();
        for desired in [DesiredState::Ready, DesiredState::Running, DesiredState::Shutdown] {
            loop {
                let step = next_step(Some(desired), &observed);
                steps.push(step);
                observed = simulate_step(step, observed, true).unwrap();
                if matches!(step, Step::Wait | Step::Monitor) {
                    break;
                }
            }
        }
        let expected = [
            Step::Accept,
            Step::Prepare,
            Step::Wait,
            Step::Start,
            Step::Monitor,
            Step::Stop,
            Step::Finish,
            Step::CleanUp,
            Step::Wait,
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn a_standalone_container_stays_until_its_removal() {
        let created = Observed {
            state: Some(TaskState::Running),
            has_leftovers: true,
            program: Some(ProgramGoal::Stopped),
            ..Observed::EMPTY
        };
        let step = |observed: &Observed| next_step(Some(DesiredState::Running), observed);
        assert_eq!(step(&created), Step::Wait);
        let started = Observed { program: Some(ProgramGoal::Starting), ..created };
        assert_eq!(step(&started), Step::Start);
        let running = Observed {
            program: Some(ProgramGoal::Started),
            container: ObservedContainer::Running,
            ..created
        };
        assert_eq!(step(&running), Step::Monitor);
        let exited = Observed { container: ObservedContainer::Ended, ..running };
        assert_eq!(step(&exited), Step::HandleExit);
        assert_eq!(step(&Observed { container: ObservedContainer::None, ..running }), Step::HandleExit);
        // The exit is followed by a restart, or by another request of a user.
        assert_eq!(step(&simulate_step(Step::HandleExit, exited, true).unwrap()), Step::Start);
        assert_eq!(step(&simulate_step(Step::HandleExit, exited, false).unwrap()), Step::Wait);
        for observed in [created, started, running, exited] {
            assert_eq!(run_steps(None, observed, &[]), None, "the removal leaves nothing");
        }
    }

    #[test]
    fn a_container_that_is_missing_after_a_restart_of_the_machine_is_not_started_again() {
        let observed = Observed { state: Some(TaskState::Running), ..Observed::EMPTY };
        assert_eq!(next_step(Some(DesiredState::Running), &observed), Step::Finish);
    }
}
