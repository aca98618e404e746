//! Lets jobs with the same volume or repository wait for one another. restic cannot create a repository twice
//! at the same time, and deletes old backups only while nobody else uses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::watch;

use super::RunningJob;
use crate::core::{Core, Extension};

/// Resource that a job locks exclusively.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Volume(String),
    Repository(String),
    /// The settings of the cluster's repository, and the backups of the replicated state in it.
    StateBackups,
}

/// Job that has each resource.
type Holders = BTreeMap<Resource, Arc<RunningJob>>;

/// Resources that are in use.
#[derive(Default)]
pub(crate) struct ResourceLocks {
    busy: watch::Sender<Holders>,
}

impl Extension<Core> for ResourceLocks {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

/// Lock on resources, which is released when this guard is dropped.
pub(super) struct ResourceGuard {
    busy: watch::Sender<Holders>,
    resources: BTreeSet<Resource>,
}

impl ResourceLocks {
    /// Returns whether a job has locked a volume.
    pub(crate) fn is_volume_busy(&self, name: &str) -> bool {
        self.busy.borrow().contains_key(&Resource::Volume(name.to_owned()))
    }

    /// Waits until all resources are free. They are taken together, so that two jobs cannot deadlock.
    /// `send_note` is called once for each job that this one waits for.
    pub(super) async fn take(
        &self,
        job: &Arc<RunningJob>,
        resources: BTreeSet<Resource>,
        send_note: impl Fn(String),
    ) -> ResourceGuard {
        let mut changes = self.busy.subscribe();
        let mut noted_job_id = String::new();
        loop {
            // Check and take the resources atomically. The closure returns whether it has changed them.
            let mut holder = None;
            self.busy.send_if_modified(|busy| {
                holder = resources.iter().find_map(|resource| busy.get(resource)).cloned();
                if holder.is_none() {
                    busy.extend(resources.iter().map(|resource| (resource.clone(), job.clone())));
                }
                holder.is_none()
            });
            let Some((id, note)) = holder.map(|holder| (holder.id.clone(), holder.describe_wait())) else {
                break;
            };
            if noted_job_id != id {
                noted_job_id = id;
                send_note(note);
            }
            // This cannot fail, because `self` has the sender.
            let _ = changes.changed().await;
        }
        ResourceGuard { busy: self.busy.clone(), resources }
    }
}

impl Drop for ResourceGuard {
    fn drop(&mut self) {
        self.busy.send_modify(|busy| busy.retain(|resource, _| !self.resources.contains(resource)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_job_waits_for_all_its_resources_and_takes_none_meanwhile() {
        let locks = ResourceLocks::default();
        let job = super::super::RunningJobs::default().add(&Default::default(), "backup", Vec::new(), None);
        let take = |names: &[&str]| {
            locks
                .take(&job, names.iter().map(|name| Resource::Volume((*name).to_owned())).collect(), drop)
                .boxed()
        };
        let first = take(&["a"]).now_or_never();
        let mut second = take(&["a", "b"]);
        assert!(first.is_some() && (&mut second).now_or_never().is_none());
        assert!(take(&["b"]).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
