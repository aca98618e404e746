//! List of the snapshots, backups, restores and moves that this leader runs. Users see their progress, and
//! can cancel them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use anyhow::{Error, Result, anyhow, bail};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::{
    base::shared_limit::Place,
    core::{Core, Extension},
};
use wharf_model::{RUN_STACK, ids::Timestamp};
use wharf_proto::v1::{EndedVolumeJob, RunningVolumeJob, StepProgress};
use wharf_replicated::{
    access::{Action, Rights, Subject},
    state::State,
};

/// Reason for the end of a job that a user has cancelled.
const CANCELLED: &str = "a user has cancelled it";
/// Kind of the jobs that only read.
pub(super) const LIST: &str = "list";
/// Number of results that are remembered.
const MAX_ENDED: usize = 100;

/// Jobs that have not ended, and the results of the latest finished jobs.
#[derive(Default)]
pub(crate) struct RunningJobs {
    /// A job leaves this list when it is dropped.
    running: Mutex<Vec<Weak<RunningJob>>>,
    /// Results, the oldest first. Each has the `stacks` of its job.
    ended: Mutex<VecDeque<(Vec<String>, EndedVolumeJob)>>,
}

impl Extension<Core> for RunningJobs {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

/// Entry of [`RunningJobs`].
pub(crate) struct RunningJob {
    pub(crate) id: String,
    kind: &'static str,
    pub(crate) volumes: Vec<String>,
    /// Stacks that own the job's volumes and task. A user needs a role in all of them to see or cancel the
    /// job.
    stacks: Vec<String>,
    started: Timestamp,
    status: Mutex<JobStatus>,
    cancelled: CancellationToken,
    /// Places in the client's share of the nodes' streams. The cluster's own jobs need none.
    places: Mutex<Vec<Place>>,
}

#[derive(Default)]
struct JobStatus {
    step: String,
    /// Progress of the step for each volume.
    progress: BTreeMap<String, StepProgress>,
    /// Time of the last progress, in milliseconds since the Unix epoch.
    advanced: u64,
    /// True once the job is past its point of no return, and cannot be cancelled.
    is_committed: bool,
}

impl RunningJobs {
    /// Adds a job with these volumes. If the job moves a task, `stack` is the stack of that task.
    pub(crate) fn add(
        &self,
        state: &State,
        kind: &'static str,
        volumes: Vec<String>,
        stack: Option<&str>,
    ) -> Arc<RunningJob> {
        let owners = volumes.iter().map(|name| Subject::Volume(name).find_owner(state).unwrap_or(RUN_STACK));
        let stacks = stack.into_iter().chain(owners).map(str::to_owned).collect();
        let started = crate::base::clock::now();
        let mut jobs = self.running.lock();
        jobs.retain(|job| job.strong_count() > 0);
        // The id is the lower 32 bits of the time in milliseconds, or the next free number. A counter would
        // restart with each leader, and a user who cancels the job of an earlier leader could hit another
        // job.
        let others: Vec<_> = jobs.iter().filter_map(Weak::upgrade).collect();
        let mut ids = (started.0..).map(|number| format!("{:08x}", number & 0xffff_ffff));
        let id = ids.find(|id| others.iter().all(|other| other.id != *id)).unwrap_or_default();
        let status = Mutex::new(JobStatus { advanced: started.0, ..JobStatus::default() });
        let job = Arc::new(RunningJob {
            id,
            kind,
            volumes,
            stacks,
            started,
            status,
            cancelled: CancellationToken::new(),
            places: Mutex::default(),
        });
        jobs.push(Arc::downgrade(&job));
        job
    }

    /// Returns the jobs that a user may see, the oldest first.
    pub(crate) fn list(&self, rights: &Rights) -> Vec<Arc<RunningJob>> {
        let jobs = self.running.lock();
        jobs.iter().filter_map(Weak::upgrade).filter(|job| job.is_allowed(rights, Action::Read)).collect()
    }

    /// Remembers how a user's job has ended. The web console does not wait for the end of a job and reads the
    /// result from here, because the replicated state has only the results of backups.
    pub(super) fn record_end(&self, job: &RunningJob, failure: Option<&Error>) {
        if job.kind == LIST {
            return;
        }
        let result = EndedVolumeJob {
            id: job.id.clone(),
            kind: job.kind.to_owned(),
            volumes: job.volumes.clone(),
            ended: crate::base::clock::now().0,
            failure: failure.map(|reason| format!("{reason:#}")).unwrap_or_default(),
        };
        let mut ended = self.ended.lock();
        if ended.len() == MAX_ENDED {
            ended.pop_front();
        }
        ended.push_back((job.stacks.clone(), result));
    }

    /// Returns the results of the jobs that a user could have started, the oldest first. The role to read is
    /// not enough, because a failure can name a repository that only the job's request had.
    pub(crate) fn list_ended(&self, rights: &Rights) -> Vec<EndedVolumeJob> {
        let ended = self.ended.lock();
        let allowed = ended.iter().filter(|(stacks, _)| allows_job(rights, Action::Deploy, stacks));
        allowed.map(|(_, result)| result.clone()).collect()
    }
}

/// Returns whether a user may do something with a job of these stacks. A job without a stack concerns the
/// whole cluster.
fn allows_job(rights: &Rights, action: Action, stacks: &[String]) -> bool {
    rights.is_admin() || (!stacks.is_empty() && stacks.iter().all(|stack| rights.allows(action, stack)))
}

impl RunningJob {
    /// Keeps a place until the job ends, which can be after its client has left.
    pub(super) fn hold(&self, place: Place) {
        self.places.lock().push(place);
    }

    pub(crate) fn is_allowed(&self, rights: &Rights, action: Action) -> bool {
        allows_job(rights, action, &self.stacks)
    }

    pub(super) fn begin_step(&self, step: &str) {
        let mut status = self.status.lock();
        step.clone_into(&mut status.step);
        status.progress = BTreeMap::new();
        status.advanced = crate::base::clock::now().0;
    }

    pub(super) fn note_activity(&self) {
        self.status.lock().advanced = crate::base::clock::now().0;
    }

    pub(super) fn record_progress(&self, volume: &str, progress: StepProgress) {
        let mut status = self.status.lock();
        status.progress.insert(volume.to_owned(), progress);
        // Waiting for restic's lock on the repository does not count as progress.
        if !progress.waits_for_lock {
            status.advanced = crate::base::clock::now().0;
        }
    }

    /// Asks the job to end.
    pub(crate) fn cancel(&self) -> Result<()> {
        let status = self.status.lock();
        if status.is_committed {
            bail!("{} {} is replacing the data already, so it has to finish", self.kind, self.id);
        }
        self.cancelled.cancel();
        Ok(())
    }

    /// Fails if a user has cancelled the job.
    pub(super) fn check_not_cancelled(&self) -> Result<()> {
        if self.cancelled.is_cancelled() { Err(anyhow!(CANCELLED)) } else { Ok(()) }
    }

    /// Waits until a user cancels the job, and returns the reason for its end.
    pub(super) async fn wait_until_cancelled(&self) -> Error {
        self.cancelled.cancelled().await;
        anyhow!(CANCELLED)
    }

    /// Marks the point of no return, after which users cannot cancel the job. Fails if it is cancelled
    /// already.
    pub(super) fn commit(&self) -> Result<()> {
        let mut status = self.status.lock();
        self.check_not_cancelled()?;
        status.is_committed = true;
        Ok(())
    }

    pub(super) fn is_committed(&self) -> bool {
        self.status.lock().is_committed
    }

    /// Returns the note for a job that waits for this one. It names no volume, which may belong to another
    /// stack.
    pub(super) fn describe_wait(&self) -> String {
        let age = humantime::format_duration(Duration::from_secs(
            crate::base::clock::now().duration_since(self.started).as_secs(),
        ));
        let RunningJob { id, kind, .. } = self;
        format!(
            "waiting for {kind} {id}, which began {age} ago with the same volume or repository; to end it: wharf volume \
             cancel {id}"
        )
    }

    pub(crate) fn describe(&self) -> RunningVolumeJob {
        let status = self.status.lock();
        let parts = || status.progress.values();
        // A total of 0 means that it is unknown.
        let count_bytes =
            |part: &StepProgress| if part.total > 0 { part.bytes.min(part.total) } else { part.bytes };
        let lock = if parts().any(|part| part.waits_for_lock) {
            " (another program has locked the repository)"
        } else {
            ""
        };
        RunningVolumeJob {
            id: self.id.clone(),
            kind: self.kind.to_owned(),
            volumes: self.volumes.clone(),
            started: self.started.0,
            step: format!("{}{lock}", status.step),
            bytes: parts().map(count_bytes).fold(0, u64::saturating_add),
            total: parts().map(|part| part.total).fold(0, u64::saturating_add),
            advanced: status.advanced,
        }
    }
}
