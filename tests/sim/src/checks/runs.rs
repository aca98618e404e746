//! Checks of jobs with a schedule: each due time starts one run or is reported as skipped, and without a
//! restart policy, the program of a run starts at most once in each slot. The due times are calculated
//! without the code under test. For a job without a schedule, each version of the service counts as one run.

use super::{Check, Checked, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Execution, ExecutionState, RestartCondition, Service, Slot,
    ids::{ServiceId, TaskId, Timestamp},
};
use wharf_replicated::{event::Event, state::State};

/// Slot of one run of a job.
type RunSlot = (ServiceId, Run, Slot);

/// Run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Run {
    /// Run of a schedule, with its first task.
    Scheduled(TaskId),
    /// Run of a job without a schedule, with the version of the service.
    OfVersion(u64),
}

/// Progress of a job in its schedule.
#[derive(Debug)]
struct Progress {
    /// Milliseconds between due times.
    interval: u64,
    /// Another time zone makes a new schedule, which owes no run for earlier times.
    time_zone: String,
    /// Last due time that has a run, or else the time at which the job got its schedule.
    handled: Timestamp,
    /// True if the run of that time was skipped. Such a run also stands for the times that were missed with
    /// it.
    was_skipped: bool,
}

/// Runs of all jobs with a schedule.
#[derive(Debug, Default)]
pub struct Runs {
    jobs: BTreeMap<ServiceId, Progress>,
    /// Tasks of jobs without a restart policy.
    single_attempts: BTreeMap<TaskId, RunSlot>,
    /// Tasks whose containers have started.
    started: BTreeMap<RunSlot, TaskId>,
    /// All tasks whose containers have started.
    containers: BTreeSet<TaskId>,
    /// Number of runs that have started at a due time.
    pub count: u64,
}

/// Returns the milliseconds between the due times of a job, and its time zone. All simulated schedules have
/// the form `@every 10s`.
fn find_times(service: &Service) -> Option<(u64, String)> {
    let schedule = service.spec.active_schedule()?;
    let seconds = schedule.cron.strip_prefix("@every ")?.strip_suffix('s')?;
    seconds.parse::<u64>().ok().map(|seconds| (seconds * 1_000, schedule.time_zone.clone()))
}

impl Progress {
    fn find_next(&self) -> Timestamp {
        Timestamp((self.handled.0 / self.interval + 1) * self.interval)
    }
}

impl Runs {
    /// Checks the events of a command, which led to `state`.
    ///
    /// # Errors
    /// If a due time gets a second run, or if one is omitted without a record.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) -> Checked {
        for event in events {
            match event {
                Event::ServiceCreated { id, .. } | Event::ServiceUpdated { id, .. } => {
                    self.follow_schedule(state, *id);
                }
                Event::ExecutionRecorded { id, execution } => self.check_run(*id, execution)?,
                Event::TaskCreated { id, service, slot, template_version, .. } => {
                    let Some(job) = state.service(*service) else { continue };
                    let mut conditions =
                        job.templates.values().map(|template| template.spec.restart.condition);
                    let is_plain_job = job.spec.mode.is_job()
                        && job.spec.schedule.is_none()
                        && *template_version == job.template_version;
                    // A job with parameters has a run in each slot.
                    let is_own = |run: &&Execution| {
                        run.state == ExecutionState::Running
                            && run.slot.is_none_or(|own| *slot == Slot::Replica(own))
                    };
                    let run = match job.executions.iter().find(is_own) {
                        // The numbers of runs begin again with a new schedule, so the first task identifies
                        // the run.
                        Some(run) => Run::Scheduled(run.first_task.unwrap_or(*id)),
                        None if is_plain_job => Run::OfVersion(job.version),
                        None => continue,
                    };
                    if conditions.all(|condition| condition == RestartCondition::None) {
                        self.single_attempts.insert(*id, (*service, run, *slot));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn follow_schedule(&mut self, state: &State, id: ServiceId) {
        let Some((interval, time_zone)) = state.service(id).and_then(|service| find_times(service)) else {
            self.jobs.remove(&id);
            return;
        };
        if !self.jobs.get(&id).is_some_and(|job| job.interval == interval && job.time_zone == time_zone) {
            self.jobs.insert(id, Progress { interval, time_zone, handled: state.now(), was_skipped: false });
        }
    }

    fn check_run(&mut self, id: ServiceId, run: &Execution) -> Checked {
        // The end of a run changes its record. Only a run without tasks has failed from its beginning.
        let is_skipped = run.state == ExecutionState::Skipped;
        let is_new = run.state == ExecutionState::Running || run.first_task.is_none();
        let (Some(job), Some(due), true) = (self.jobs.get_mut(&id), run.due, is_new) else { return Ok(()) };
        ensure(due > job.handled, Check::RunRepeated, || format!("job {id} has {job:?}, and gets {run:?}"))?;
        ensure(due <= job.find_next() || is_skipped || job.was_skipped, Check::RunLost, || {
            format!("job {id} has no run for {:?}, but gets {run:?}", job.find_next())
        })?;
        job.handled = due;
        job.was_skipped = is_skipped;
        self.count += u64::from(!is_skipped);
        Ok(())
    }

    /// Checks a container that starts.
    ///
    /// # Errors
    /// If the program has started before in the same slot of the same run.
    pub fn check_container_start(&mut self, task: TaskId) -> Checked {
        self.containers.insert(task);
        let Some(slot) = self.single_attempts.get(&task) else { return Ok(()) };
        let earlier = self.started.insert(*slot, task);
        ensure(earlier.is_none(), Check::RunRepeated, || {
            format!("task {task} starts the program of {slot:?} again, after {earlier:?}")
        })
    }

    /// Returns whether the container of a task has ever started.
    #[must_use]
    pub fn has_started(&self, task: TaskId) -> bool {
        self.containers.contains(&task)
    }

    /// Returns whether a job has a due time up to `now` that has no run yet.
    #[must_use]
    pub fn is_due(&self, job: ServiceId, now: Timestamp) -> bool {
        self.jobs.get(&job).is_some_and(|job| job.find_next() <= now)
    }
}
