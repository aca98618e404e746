//! Loop of the leader that asks the node of a volume whether the directory for its scheduled backups exists.
//! So a missing mount is a problem at once, and not only at the time of the schedule.
//!
//! An early backup would show that too. But it would pause or stop programs at a time that nobody has chosen,
//! and the empty data of a new volume would become the latest backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::timeout,
};

use super::agent_job::{AgentJob, find_step_failure};
use crate::{
    core::Core,
    leader::{LoopResult, dispatcher::Sessions},
};
use wharf_model::{BackupResult, ids::NodeId};
use wharf_proto::v1::{OpenRepository, OpenVolume, StepFailure, open_stream::What, volume_step::Step};
use wharf_replicated::{
    backup::{UntriedDirectory, list_untried_directories},
    command::Command,
    event::Event,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Time for a node to answer. It waits up to a minute for the file system.
const PROBE_TIMEOUT: Duration = Duration::from_secs(70);
/// Each job of an agent needs the name of a volume, although this job uses none.
const PROBE_VOLUME: &str = "wharf-directory-probe";

/// Directories that have yet to be probed. Each is probed once while it is untried.
#[derive(Default)]
struct Queue {
    untried: BTreeSet<UntriedDirectory>,
    waiting: BTreeSet<UntriedDirectory>,
}

impl Queue {
    fn update(&mut self, untried: BTreeSet<UntriedDirectory>) {
        self.waiting.retain(|directory| untried.contains(directory));
        self.waiting.extend(untried.difference(&self.untried).cloned());
        self.untried = untried;
    }

    /// Removes the directories of the nodes that can be asked now, and returns them.
    fn take(&mut self, is_free: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, Vec<UntriedDirectory>> {
        let mut taken: BTreeMap<NodeId, Vec<UntriedDirectory>> = BTreeMap::new();
        for directory in std::mem::take(&mut self.waiting) {
            if is_free(directory.node) {
                taken.entry(directory.node).or_default().push(directory);
            } else {
                self.waiting.insert(directory);
            }
        }
        taken
    }
}

/// Returns whether an event can change the result of `list_untried_directories`.
fn concerns_directories(event: &Event) -> bool {
    matches!(
        event,
        Event::StackUpdated { .. }
            | Event::StackRemoved { .. }
            | Event::ClusterRepositorySet { .. }
            | Event::NodeStateChanged { .. }
            | Event::NodeRemoved { .. }
            | Event::VolumeRecorded { .. }
            | Event::VolumePlaced { .. }
            | Event::VolumeReserved { .. }
            | Event::VolumeUsed { .. }
            | Event::VolumeUnplaced { .. }
            | Event::VolumeDeletedOnNode { .. }
            | Event::VolumeRemoving { .. }
            | Event::VolumeRemoved { .. }
            | Event::VolumeUndeleted { .. }
            | Event::StandbyPromoted { .. }
            | Event::BackupRecorded { .. }
            | Event::RepositoryUsed { .. }
    )
}

pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let mut changes = core.published.subscribe_to(concerns_directories);
    let mut has_changed = true;
    let mut queue = Queue::default();
    let mut jobs = JoinSet::new();
    // Each node has a job of its own, so that a mount that hangs delays no other node.
    let mut running: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        while changes.try_next().is_some() {
            has_changed = true;
        }
        if std::mem::take(&mut has_changed) {
            queue.update(list_untried_directories(&core.published.state()));
        }
        while jobs.try_join_next().is_some() {}
        running.retain(|_, job| !job.is_finished());
        let taken = queue.take(|node| !running.contains_key(&node) && sessions.is_responding(node));
        for (node, directories) in taken {
            running.insert(node, jobs.spawn(probe_node(core.clone(), sessions.clone(), directories)));
        }
    }
}

/// Probes directories of one node. Volumes with the same path share an answer.
async fn probe_node(core: Arc<Core>, sessions: Arc<Sessions>, directories: Vec<UntriedDirectory>) {
    let mut failures: BTreeMap<String, Option<String>> = BTreeMap::new();
    for directory in directories {
        if !failures.contains_key(&directory.path) {
            let failure = find_failure(&core, &sessions, &directory).await;
            failures.insert(directory.path.clone(), failure);
        }
        if let Some(Some(reason)) = failures.get(&directory.path) {
            record_failure(&core, &directory, reason).await;
        }
    }
}

async fn find_failure(core: &Core, sessions: &Sessions, directory: &UntriedDirectory) -> Option<String> {
    let error = timeout(PROBE_TIMEOUT, probe(core, sessions, directory)).await.ok()?.err()?;
    // Other errors, such as a lost connection, say nothing about the backups, and the scheduled one will
    // tell.
    (find_step_failure(&error) == StepFailure::RepositoryDirectory).then(|| format!("{error:#}"))
}

async fn probe(core: &Core, sessions: &Sessions, directory: &UntriedDirectory) -> Result<()> {
    let node = core.published.state().node_name(directory.node);
    let what = What::Volume(OpenVolume { name: PROBE_VOLUME.to_owned(), ..OpenVolume::default() });
    let mut agent = AgentJob::open_job(sessions, directory.node, &node, what).await?;
    // With these settings, the agent only looks for the directory. It needs no secrets, and writes nothing.
    let request = OpenRepository { repository: directory.path.clone(), ..OpenRepository::default() };
    agent.run(Step::OpenRepository(request)).await.map(drop)
}

/// Records a failed backup outside of the schedule, which the next good backup clears.
async fn record_failure(core: &Core, directory: &UntriedDirectory, reason: &str) {
    // The volume may have got a backup or another repository meanwhile.
    let is_untried = list_untried_directories(&core.published.state()).contains(directory);
    if is_untried {
        let message = format!("its repository was tried ahead of the schedule: {reason}");
        let result =
            BackupResult { at: core.proposer.now(), id: None, message: message.into(), warnings: None };
        let name = directory.volume.to_string();
        let command = Command::RecordBackup { name, due: None, result, repository: String::new() };
        // If this fails, the volume was removed, or the next leader asks again.
        let _ = core.proposer.propose_with_retry(command).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_delays_only_its_own_directories_and_each_is_probed_once() {
        let (busy, free) = (NodeId(1), NodeId(2));
        let create = |node: NodeId| UntriedDirectory { volume: "data".into(), node, path: "/mnt".to_owned() };
        let both = BTreeSet::from([create(busy), create(free)]);
        let mut queue = Queue::default();
        queue.update(both.clone());
        assert_eq!(queue.take(|node| node == free), BTreeMap::from([(free, vec![create(free)])]));
        queue.update(both.clone());
        assert_eq!(queue.take(|_| true), BTreeMap::from([(busy, vec![create(busy)])]));
        queue.update(BTreeSet::new());
        queue.update(both);
        queue.update(BTreeSet::from([create(free)]));
        assert_eq!(queue.take(|_| true), BTreeMap::from([(free, vec![create(free)])]));
    }
}
