//! Reports the optional programs that this machine lacks. The leader knows whether the cluster needs them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use wharf_proto::v1::NodeDescription;

use super::description::set_field;
use crate::volumes::standby;

/// Interval at which the programs are looked for, so that their installation needs no restart.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the description up to date. `is_root` is false for a rootless agent, which cannot mount btrfs.
pub(super) async fn update_programs(is_root: bool, description: watch::Sender<NodeDescription>) {
    loop {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let directories: Vec<PathBuf> = std::env::split_paths(&path).collect();
        let is_missing = |name: &&str| !directories.iter().any(|directory| directory.join(name).is_file());
        let mut missing: Vec<String> =
            ["git", "restic"].into_iter().filter(is_missing).map(str::to_owned).collect();
        if is_root && standby::is_supported() {
            set_field(&description, |description| &mut description.keeps_standbys, true);
        } else if is_root && can_mount_btrfs() {
            missing.push("btrfs-progs".to_owned());
        }
        set_field(&description, |description| &mut description.missing_programs, missing);
        sleep(INTERVAL).await;
    }
}

/// Returns whether the kernel has what standbys need. Without that, the programs would not help.
fn can_mount_btrfs() -> bool {
    ["/dev/btrfs-control", "/dev/loop-control"]
        .into_iter()
        .all(|device| rustix::fs::access(Path::new(device), rustix::fs::Access::WRITE_OK).is_ok())
}
