//! Lets jobs with the same volume or repository wait for one another. restic cannot create a repository twice at the same time,
//! and deletes old backups only while nobody else uses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::watch;

use super::RunningJob;

/// Thing that only one job uses at a time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Volume(String),
    Repository(String),
    /// The settings of the cluster's repository, and its section for the state.
    StateBackups,
}

/// Job that has each resource.
type Holders = BTreeMap<Resource, Arc<RunningJob>>;

/// Resources that are in use.
#[derive(Default)]
pub(crate) struct Turns {
    busy: watch::Sender<Holders>,
}

/// Use of resources, which ends when this is dropped.
pub(super) struct Turn {
    busy: watch::Sender<Holders>,
    resources: BTreeSet<Resource>,
}

impl Turns {
    /// Returns whether a job has a volume.
    pub(crate) fn is_volume_busy(&self, name: &str) -> bool {
        self.busy.borrow().contains_key(&Resource::Volume(name.to_owned()))
    }

    /// Waits until all resources are free. They are taken together, so that two jobs never wait for each other. `send_note` is
    /// called once for each job that this one waits for.
    pub(super) async fn take(
        &self,
        job: &Arc<RunningJob>,
        resources: BTreeSet<Resource>,
        send_note: impl Fn(String),
    ) -> Turn {
        let (mut changes, mut noted) = (self.busy.subscribe(), String::new());
        loop {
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
            if noted != id {
                noted = id;
                send_note(note);
            }
            // This cannot fail, because `self` has the sender.
            let _ = changes.changed().await;
        }
        Turn { busy: self.busy.clone(), resources }
    }
}

impl Drop for Turn {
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
        let turns = Turns::default();
        let job = super::super::RunningJobs::default().add(&Default::default(), "backup", Vec::new(), None);
        let take = |names: &[&str]| {
            turns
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
