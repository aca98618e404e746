//! Marks failures of tasks that this node has caused, because its disk is full, or its machine shuts down or
//! was restarted. Such a failure says nothing about the task's service, so the controllers do not stop an
//! update because of it.

use std::error::Error;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use wharf_image::filesystem::fs_error::FsError;
use wharf_model::TaskState;
use wharf_runtime::api::CreateError;

use super::Worker;
use crate::error::is_full_disk_error;
use crate::host::disk::{describe_full_disk, is_disk_full};
use crate::images::ImageError;
use crate::network::NetworkError;
use crate::store::StoreError;
use crate::tasks::task::Status;

/// Cause of a task's failure, as far as the failure itself shows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCause {
    /// The failure does not show its cause. It is the task's service, unless `add_node_trouble` finds a
    /// problem of the node.
    #[default]
    Unknown,
    /// The node: a disk or a quota was full, or its machine shut down.
    Node,
    /// The container has failed its health check.
    Unhealthy,
}

impl FailureCause {
    /// Returns `Node` if an error or one of its sources says that a disk was full. A later check of the disk
    /// would not be enough, because the failed operation may have freed its space again.
    pub(super) fn of(error: &anyhow::Error) -> Self {
        if error.chain().any(is_lack_of_storage) { FailureCause::Node } else { FailureCause::Unknown }
    }

    pub(super) fn is_unknown(&self) -> bool {
        *self == FailureCause::Unknown
    }
}

fn is_lack_of_storage(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().is_some_and(is_full_disk_error)
        || matches!(error.downcast_ref(), Some(Errno::ENOSPC | Errno::EDQUOT))
        || matches!(error.downcast_ref(), Some(FsError::DiskFull { .. }))
        || matches!(error.downcast_ref(), Some(CreateError::DiskFull(_)))
        || matches!(error.downcast_ref(), Some(StoreError::NotDurable(_)))
        || error.downcast_ref().is_some_and(ImageError::is_disk_full)
        || error.downcast_ref().is_some_and(NetworkError::is_plugin_disk_full)
}

impl Worker {
    /// Sets `node_trouble` in the status of a failed task if the node is to blame: `cause` says so, the
    /// machine shuts down, the disk is full, or the agent's database cannot be written. The last two reasons
    /// are also added to the message.
    pub(super) async fn add_node_trouble(&self, status: &mut Status, cause: FailureCause) {
        if status.state != TaskState::Failed {
            return;
        }
        if cause == FailureCause::Node || self.is_shutting_down() {
            status.node_trouble = true;
            return;
        }
        let data_dir = &self.components.node_config.data_dir;
        let trouble = if is_disk_full(data_dir).await {
            Some(describe_full_disk(data_dir))
        } else {
            self.components.store.write_error().map(|reason| reason.to_string())
        };
        if let Some(trouble) = trouble {
            status.node_trouble = true;
            status.message = format!("{}; the node reports: {trouble}", status.message);
        }
    }
}

#[cfg(test)]
mod tests {
    use wharf_image::{ImagesError, PullError};

    use super::*;

    #[test]
    fn the_type_of_an_error_shows_a_full_disk_and_its_text_does_not() {
        let full = || std::io::Error::from_raw_os_error(libc::ENOSPC);
        let file = || FsError::new("write", "/x".as_ref(), full());
        let errors: [anyhow::Error; 6] = [
            full().into(),
            Errno::EDQUOT.into(),
            file().into(),
            CreateError::Io { action: "cannot write /x".to_owned(), source: full() }.into(),
            ImageError::Pull { name: "web".to_owned(), cause: PullError::Content(file().into()) }.into(),
            ImageError::Prepare(ImagesError::Snapshot(file().into())).into(),
        ];
        for error in errors {
            assert_eq!(FailureCause::of(&error.context("task web")), FailureCause::Node);
        }
        let output = anyhow::anyhow!("the post_start hook failed with exit code 1: {}", full());
        assert_eq!(FailureCause::of(&output), FailureCause::Unknown);
    }
}
