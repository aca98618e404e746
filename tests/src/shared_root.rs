//! Gives a test the mounts of a machine with systemd, whatever this machine has.

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
};

/// Moves the calling thread to a mount namespace of its own, in which all mounts are shared. Programs that it
/// starts inherit it.
///
/// # Panics
/// Without root.
pub fn share_root_mount() {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS).expect("root may create a mount namespace");
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("the root is a mount");
    // Copies of the mounts of other tests would keep their file systems and loop devices busy.
    let temporary = format!("{}/", std::env::temp_dir().display());
    let table = std::fs::read_to_string("/proc/thread-self/mounts").expect("the kernel lists the mounts");
    for path in table.lines().filter_map(|line| line.split(' ').nth(1)) {
        let is_foreign = [&temporary, "/run/wt", "/run/netns/", "/var/tmp/wharf-"]
            .iter()
            .any(|start| path.starts_with(start));
        if is_foreign && !env!("CARGO_MANIFEST_DIR").starts_with(path) {
            // It may be gone with the mount above it.
            let _ = umount2(path, MntFlags::MNT_DETACH);
        }
    }
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SHARED, none).expect("the root is a mount");
}
