//! Detects updates that take effect only with a reboot. `needs_reboot` in `actions.sh` of the crate
//! `wharf-machines` has the same rules, because a machine may have no agent.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use wharf_runtime::lease::read_clock;

/// Files with which the packages of Debian, Ubuntu and SUSE ask for a reboot.
const REQUESTS: [&str; 2] = ["run/reboot-required", "run/reboot-needed"];

/// Returns whether a package has asked for a reboot, or a kernel was installed after the boot.
pub(crate) fn needs_reboot() -> bool {
    let booted = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(read_clock());
    has_pending_updates(Path::new("/"), booted)
}

/// `booted` is the time of the boot since the Unix epoch.
fn has_pending_updates(root: &Path, booted: Duration) -> bool {
    // Packages set the time of modification to that of their build, so the time of the inode counts.
    let is_new =
        |file: fs::Metadata| u64::try_from(file.ctime()).is_ok_and(|changed| changed > booted.as_secs());
    let files = fs::read_dir(root.join("boot")).into_iter().flatten().flatten();
    let mut kernels = files.filter(|file| file.file_name().as_encoded_bytes().starts_with(b"vmlinuz-"));
    REQUESTS.iter().any(|path| root.join(path).exists())
        || kernels.any(|kernel| kernel.metadata().is_ok_and(is_new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_kernel_or_the_request_of_a_package_needs_a_reboot() {
        let root = tempfile::tempdir().unwrap();
        let create = |path: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        };
        let (now, hour) = (UNIX_EPOCH.elapsed().unwrap(), Duration::from_secs(3600));
        create("boot/initrd.img-6.1.0");
        assert!(!has_pending_updates(root.path(), now - hour));
        create("boot/vmlinuz-6.1.0");
        assert!(has_pending_updates(root.path(), now - hour));
        assert!(!has_pending_updates(root.path(), now + hour));
        create("run/reboot-required");
        assert!(has_pending_updates(root.path(), now + hour));
    }
}
