//! Lets jobs with the same volume or repository wait for one another. restic cannot create a repository twice at the same time,
//! and deletes old backups only while nobody else uses it.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// Thing that only one job uses at a time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Volume(String),
    Repository(String),
}

/// Resources that are in use.
#[derive(Default)]
pub(crate) struct Turns {
    busy: watch::Sender<BTreeSet<Resource>>,
}

/// Use of resources, which ends when this is dropped.
pub(super) struct Turn {
    busy: watch::Sender<BTreeSet<Resource>>,
    resources: BTreeSet<Resource>,
}

impl Turns {
    /// Returns whether a job has a volume.
    pub(crate) fn is_volume_busy(&self, name: &str) -> bool {
        self.busy.borrow().contains(&Resource::Volume(name.to_owned()))
    }

    /// Waits until all resources are free. They are taken together, so that two jobs never wait for each other. `on_wait` is
    /// called once if one of them is in use.
    pub(super) async fn take(&self, resources: BTreeSet<Resource>, on_wait: impl FnOnce()) -> Turn {
        let (mut changes, mut on_wait) = (self.busy.subscribe(), Some(on_wait));
        let try_take = |busy: &mut BTreeSet<Resource>| {
            let is_free = busy.is_disjoint(&resources);
            if is_free {
                busy.extend(resources.iter().cloned());
            }
            is_free
        };
        while !self.busy.send_if_modified(try_take) {
            if let Some(on_wait) = on_wait.take() {
                on_wait();
            }
            // This cannot fail, because `self` has the sender.
            let _ = changes.changed().await;
        }
        Turn { busy: self.busy.clone(), resources }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.busy.send_modify(|busy| busy.retain(|resource| !self.resources.contains(resource)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_job_waits_for_all_its_resources_and_takes_none_meanwhile() {
        let turns = Turns::default();
        let take = |names: &[&str]| {
            turns.take(names.iter().map(|name| Resource::Volume((*name).to_owned())).collect(), || {}).boxed()
        };
        let first = take(&["a"]).now_or_never();
        let mut second = take(&["a", "b"]);
        assert!(first.is_some() && (&mut second).now_or_never().is_none());
        assert!(take(&["b"]).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
