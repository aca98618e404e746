//! The worker's part in projects that are taken over from Docker: it turns finished copies into volumes, and
//! keeps tasks away from data that is on its way.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::named_volumes::{IncomingVolume, is_mounted};
use crate::network::ports::NodePort;
use crate::spec::volume_data_dir;
use crate::volumes::room::{find_existing, measure_disk, measure_expendable};
use crate::volumes::standby;
use crate::worker::Worker;

/// Longest wait for the tasks of a removed stack, which may have a long grace period.
const END_TIMEOUT: Duration = Duration::from_secs(300);
/// Time after its delivery in which the sites of a stack may still be down.
const ARRIVAL_TIME: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Unfinished copy of one of Docker's volumes. It is deleted on drop, which blocks.
pub(crate) struct AdoptedCopy {
    name: String,
    incoming: IncomingVolume,
}

impl AdoptedCopy {
    /// Returns the directory for the data.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.incoming.directory().join("_data")
    }
}

/// Returns the largest size for which room can be made for a copy in `volumes`, and for another one in
/// `docker` for the way back.
pub(crate) fn measure_room(volumes: &Path, docker: &Path) -> io::Result<u64> {
    let measure = |directory: &Path| -> io::Result<(u64, u64)> {
        let (free, reserve) = measure_disk(directory)?;
        Ok((directory.metadata()?.dev(), free.saturating_sub(reserve)))
    };
    let (own_disk, own_room) = measure(find_existing(volumes))?;
    let own_room = own_room.saturating_add(measure_expendable(volumes));
    let (other_disk, other_room) = measure(find_existing(docker))?;
    Ok(if own_disk == other_disk { own_room / 2 } else { own_room.min(other_room) })
}

impl Worker {
    /// Creates the directory in which a volume arrives. Blocks.
    pub(crate) fn create_adopted_copy(&self, name: &str) -> io::Result<AdoptedCopy> {
        Ok(AdoptedCopy { name: name.to_owned(), incoming: IncomingVolume::create(self.volumes_dir(), name)? })
    }

    /// Turns a copy that is on the disk into its volume. Fails if the volume has data already. Blocks.
    pub(crate) fn install_adopted_copy(&self, copy: AdoptedCopy) -> io::Result<()> {
        let AdoptedCopy { name, incoming } = copy;
        self.volume_users.run_if_unused(&name, || incoming.rename_to_volume())
    }

    /// Returns the directory with the data of a volume, if this node has the volume. Blocks.
    pub(crate) fn find_volume_data(&self, name: &str) -> Result<Option<PathBuf>> {
        let directory = volume_data_dir(self.volumes_dir(), name);
        // The empty mount point must not be taken for the data.
        let has_standby = standby::find_unit(self.volumes_dir(), name).is_some();
        ensure!(!has_standby || is_mounted(&directory)?, "volume {name} is not mounted yet; try again later");
        Ok(directory.is_dir().then_some(directory))
    }

    /// Lets no task of these stacks start, and those of all others again.
    pub(crate) fn fence_stacks(&self, stacks: BTreeSet<String>) {
        let mut fenced = self.fenced_stacks.lock();
        let mut unfenced = self.unfenced_stacks.lock();
        unfenced.retain(|(_, since)| since.elapsed() < ARRIVAL_TIME);
        unfenced.extend(fenced.difference(&stacks).map(|stack| (stack.clone(), Instant::now())));
        *fenced = stacks;
    }

    /// Returns whether a stack has just come from Docker, so that its visitors wait for its health checks.
    pub(in crate::worker) fn has_just_arrived(&self, stack: &str) -> bool {
        let unfenced = self.unfenced_stacks.lock();
        unfenced.iter().any(|(name, since)| name == stack && since.elapsed() < ARRIVAL_TIME)
    }

    pub(super) fn check_not_fenced(&self, stack: &str) -> Result<()> {
        ensure!(
            !self.fenced_stacks.lock().contains(stack),
            "the data of stack {stack} is on its way from or to Docker; finish wharf adopt or wharf adopt --undo"
        );
        Ok(())
    }

    /// Waits until no task of a stack can write any more, and none uses one of these volumes.
    pub(crate) async fn wait_until_stack_ended(&self, stack: &str, volumes: &[String]) -> Result<()> {
        let deadline = Instant::now() + END_TIMEOUT;
        while !stack.is_empty() && self.has_live_task(stack) {
            ensure!(Instant::now() < deadline, "stack {stack} still has tasks on this node");
            sleep(POLL_INTERVAL).await;
        }
        for name in volumes {
            self.wait_until_users_cleaned_up(name).await?;
        }
        Ok(())
    }

    /// Returns whether a task that may belong to a stack has not ended. One that is no longer assigned may
    /// belong to any.
    pub(crate) fn has_live_task(&self, stack: &str) -> bool {
        self.tasks.lock().iter().any(|(id, entry)| {
            let may_belong = entry.assignment.borrow().task.as_ref().is_none_or(|task| task.stack == stack);
            may_belong
                && (entry.writer.is_some() || self.status(*id).is_none_or(|status| !status.state.is_final()))
        })
    }

    /// Lets the node publish the ports of Docker's stopped containers without the usual wait.
    pub(crate) fn adopt_ports(&self, ports: &BTreeSet<NodePort>) {
        self.components.network.adopt_ports(ports);
    }
}
