//! Loop of the leader that asks the node of a volume whether the directory for its scheduled backups exists.
//! So a missing mount is a problem at once, and not only at the time of the schedule.
//!
//! An early backup would show that too. But it would pause or stop programs at a time that nobody has chosen,
//! and the empty data of a new volume would become the latest backup.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::Result;
use tokio::time::timeout;

use super::agent_job::AgentJob;
use crate::{
    core::Core,
    leader::{LoopResult, dispatcher::Sessions},
};
use wharf_cluster::{
    backup::{UntriedDirectory, list_untried_directories},
    command::Command,
    model::BackupResult,
};
use wharf_proto::v1::{OpenRepository, OpenVolume, open_stream::What, volume_step::Step};

const INTERVAL: Duration = Duration::from_secs(2);
/// Time for a node to answer. It waits up to a minute for the file system.
const PROBE_TIMEOUT: Duration = Duration::from_secs(70);
/// Each job of an agent needs the name of a volume, although this job uses none.
const PROBE_VOLUME: &str = "wharf-directory-probe";

pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let mut probed: BTreeSet<UntriedDirectory> = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let untried = list_untried_directories(&core.published.state());
        probed.retain(|directory| untried.contains(directory));
        for directory in untried {
            if probed.contains(&directory) || !sessions.is_responding(directory.node) {
                continue;
            }
            let answer = timeout(PROBE_TIMEOUT, probe(&core, &sessions, &directory)).await;
            // The agent's errors about the directory name it. Other errors, such as a lost connection, say
            // nothing about the backups, and the scheduled one will tell.
            if let Ok(Err(reason)) = answer {
                let reason = format!("{reason:#}");
                if reason.contains(&directory.path) {
                    record_failure(&core, &directory, &reason).await;
                }
            }
            probed.insert(directory);
        }
    }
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
        let result = BackupResult { at: core.proposer.now(), id: None, message: message.into() };
        let name = directory.volume.to_string();
        let command = Command::RecordBackup { name, due: None, result, repository: String::new() };
        // If this fails, the volume was removed, or the next leader asks again.
        let _ = core.proposer.propose_with_retry(command).await;
    }
}
