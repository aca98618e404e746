//! Size limit for a group of replicated volumes (a unit). All functions block.
//!
//! The volumes are directories in the btrfs subvolume `live`. A quota group can only limit a whole subvolume,
//! so the volumes share the sum of their limits. Quotas slow btrfs down, so they are enabled only on the node
//! that writes, and only if there is a limit.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use wharf_files::parent;

use super::Claim;
use super::store::{create_command, run};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// Limit that the file system has at present, as far as this process knows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Setting {
    #[default]
    Unknown,
    Disabled,
    Bytes(u64),
}

/// Limit of one unit. It remembers what has been applied, so that repeated calls run no programs.
#[derive(Default)]
pub(super) struct SizeLimit {
    setting: Setting,
    /// Reference counter: the limit is suspended while a clone from `suspend` exists.
    suspensions: Claim,
    /// Time at which `maintain` last did its work.
    maintained: Option<Instant>,
}

impl SizeLimit {
    /// Sets the limit, or removes it if `bytes` is `None`. While the limit is suspended, it is removed in any
    /// case. `live` is the path of the subvolume.
    pub(super) fn set(&mut self, live: &Path, bytes: Option<u64>) -> io::Result<()> {
        let wanted = match bytes {
            Some(bytes) if !self.is_suspended() => Setting::Bytes(bytes),
            _ => Setting::Disabled,
        };
        if wanted == self.setting {
            return Ok(());
        }
        // If a command below fails, the actual setting is unknown.
        self.forget();
        if let Setting::Bytes(bytes) = wanted {
            // The kernel counts the existing data in the background, so a failover does not wait for that.
            run("btrfs", &["quota", "enable"], &[parent(live)])?;
            run("btrfs", &["qgroup", "limit", &bytes.to_string()], &[live])?;
        } else {
            run("btrfs", &["quota", "disable"], &[parent(live)])?;
        }
        self.setting = wanted;
        Ok(())
    }

    /// Makes the next call of [`SizeLimit::set`] apply its setting again.
    pub(super) fn forget(&mut self) {
        self.setting = Setting::Unknown;
    }

    /// Removes the limit while the result exists.
    pub(super) fn suspend(&mut self, live: &Path) -> io::Result<Claim> {
        self.set(live, /* bytes */ None)?;
        Ok(self.suspensions.clone())
    }

    fn is_suspended(&self) -> bool {
        self.suspensions.is_shared()
    }

    /// Repairs the quota groups once a minute. Replication creates and deletes snapshots all the time, which
    /// can leave the counts inconsistent, and empty groups behind.
    pub(super) fn maintain(&mut self, live: &Path) -> io::Result<()> {
        let is_due = self.maintained.is_none_or(|time| time.elapsed() > MAINTENANCE_INTERVAL);
        if !is_due || !matches!(self.setting, Setting::Bytes(_)) {
            return Ok(());
        }
        self.maintained = Some(Instant::now());
        let groups = create_command("btrfs", &["qgroup", "show", "--raw"], &[live]).output()?;
        // The kernel stops counting when it deletes a large snapshot, and only a rescan makes it count again.
        if String::from_utf8_lossy(&groups.stderr).contains("inconsistent") {
            // This fails if a scan is running already.
            let _ = run("btrfs", &["quota", "rescan"], &[live]);
        }
        // Older kernels keep the empty group of each deleted snapshot, so empty groups are destroyed. The
        // group of `live` has to stay, because it carries the limit.
        let live_group = format!("0/{}", run("btrfs", &["inspect-internal", "rootid"], &[live])?.trim());
        for line in String::from_utf8_lossy(&groups.stdout).lines() {
            // A line begins with the group's id and its number of referenced bytes, such as `0/257 0`.
            if let [group, "0", ..] = line.split_whitespace().collect::<Vec<_>>()[..]
                && group != live_group
            {
                // Newer kernels may have deleted the group meanwhile.
                let _ = run("btrfs", &["qgroup", "destroy", group], &[live]);
            }
        }
        Ok(())
    }
}
