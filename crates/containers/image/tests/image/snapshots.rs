//! Snapshotter with overlay mounts, and with a recording fake of the kernel.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use wharf_image::rootfs::mounts::{AutoMounter, CopyMounter, KernelMounter, Mounter, OverlayMount};
use wharf_image::storage::snapshot::{SnapshotError, SnapshotKey, Snapshots};
use wharf_image::{Digest, LayerError};

use crate::support::{TestDirectory, open_images};

fn key(text: &str) -> SnapshotKey {
    text.parse().unwrap()
}

/// Commits `count` layers, each with a file of its own and a file that exists in all of them.
fn commit(snapshots: &Snapshots, count: usize) -> Vec<Digest> {
    (0..count)
        .map(|i| {
            let staged = snapshots.stage_layer().unwrap();
            fs::write(staged.path().join(format!("layer-{i}")), i.to_string()).unwrap();
            fs::write(staged.path().join("topmost"), i.to_string()).unwrap();
            let chain_id = Digest::of(format!("{i}").as_bytes());
            staged.commit(&chain_id).unwrap();
            chain_id
        })
        .collect()
}

#[test]
fn mounts_the_maximum_number_of_layers() {
    // The paths are too long to fit 128 times into a mount's option string. The second one is also too long
    // for a parameter of the newer kernel interface, so the older one is used, as on older kernels.
    for path in ["long-name-".repeat(12), ["long-name-".repeat(20), "long-name-".repeat(20)].join("/")] {
        let directory = TestDirectory::new();
        let snapshots = Snapshots::open(&directory.join(&path), Arc::new(KernelMounter)).unwrap();
        let layers = commit(&snapshots, 128);
        let snapshot = snapshots.prepare(&key("many"), &layers).unwrap();
        assert_eq!(fs::read_to_string(snapshot.rootfs.join("topmost")).unwrap(), "127");
        for i in [0, 64, 127] {
            assert_eq!(
                fs::read_to_string(snapshot.rootfs.join(format!("layer-{i}"))).unwrap(),
                i.to_string()
            );
        }
        assert!(snapshots.remove(&key("many")).unwrap());
    }
}

#[test]
fn the_root_has_the_attributes_of_the_top_layer() {
    let directory = TestDirectory::new();
    let snapshots = Snapshots::open(directory.path(), Arc::new(KernelMounter)).unwrap();
    let staged = snapshots.stage_layer().unwrap();
    chown(staged.path(), Some(7), Some(8)).unwrap();
    fs::set_permissions(staged.path(), fs::Permissions::from_mode(0o711)).unwrap();
    let chain_id = Digest::of(b"x");
    staged.commit(&chain_id).unwrap();
    let snapshot = snapshots.prepare(&key("c"), &[chain_id]).unwrap();
    let root = snapshot.rootfs.metadata().unwrap();
    assert_eq!((root.mode() & 0o7777, root.uid(), root.gid()), (0o711, 7, 8));
}

#[test]
fn an_image_without_layers_has_an_empty_root() {
    let directory = TestDirectory::new();
    let snapshots = Snapshots::open(directory.path(), Arc::new(KernelMounter)).unwrap();
    let snapshot = snapshots.prepare(&key("scratch"), &[]).unwrap();
    assert_eq!(fs::read_dir(&snapshot.rootfs).unwrap().count(), 0);
    fs::write(snapshot.rootfs.join("x"), b"y").unwrap();
}

#[test]
fn a_start_on_a_full_disk_keeps_the_files_of_overlays_and_copies() {
    let directory = TestDirectory::new();
    let disk = directory.join("disk");
    fs::create_dir(&disk).unwrap();
    let mut mount = std::process::Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "nr_inodes=200", "tmpfs"]).arg(&disk);
    assert!(mount.status().unwrap().success());
    let store = disk.join("store");
    let mounters =
        [("overlay", Arc::new(KernelMounter) as Arc<dyn Mounter>), ("copy", Arc::new(CopyMounter))];
    for (name, mounter) in mounters {
        let snapshots = Snapshots::open(&store, mounter).unwrap();
        let rootfs = snapshots.prepare(&key(name), &[]).unwrap().rootfs;
        fs::write(rootfs.join("written"), name).unwrap();
        // After a reboot, no overlay is mounted.
        KernelMounter.unmount(&rootfs).unwrap();
    }
    let filler = disk.join("filler");
    fs::create_dir(&filler).unwrap();
    assert!((0..1000).any(|number| fs::write(filler.join(format!("{number}")), "").is_err()));
    let mounter = Arc::new(AutoMounter::new(&disk));
    fs::remove_dir_all(&filler).unwrap();

    let snapshots = Snapshots::open(&store, mounter).unwrap();
    for name in ["overlay", "copy"] {
        let rootfs = snapshots.prepare(&key(name), &[]).unwrap().rootfs;
        assert_eq!(fs::read_to_string(rootfs.join("written")).unwrap(), name);
        assert!(snapshots.remove(&key(name)).unwrap());
    }
    KernelMounter.unmount(&disk).unwrap();
}

#[test]
fn a_container_keeps_its_files_when_the_choice_of_the_snapshotter_changes() {
    for had_overlays in [true, false] {
        let directory = TestDirectory::new();
        let open = |has_overlays| {
            Snapshots::open(&directory.join("store"), Arc::new(AutoMounter::with_choice(has_overlays)))
                .unwrap()
        };
        let rootfs = open(had_overlays).prepare(&key("old"), &[]).unwrap().rootfs;
        fs::write(rootfs.join("written"), "row").unwrap();
        let snapshots = open(!had_overlays);
        // First only the agent is restarted, and then the machine.
        for _ in 0..2 {
            snapshots.prepare(&key("old"), &[]).unwrap();
            assert_eq!(fs::read_to_string(rootfs.join("written")).unwrap(), "row");
            KernelMounter.unmount(&rootfs).unwrap();
        }
        snapshots.prepare(&key("old"), &[]).unwrap();
        let new = snapshots.prepare(&key("new"), &[]).unwrap();
        assert_eq!(new.find_own_files() == new.rootfs, had_overlays);
        assert!(snapshots.remove(&key("old")).unwrap() && snapshots.remove(&key("new")).unwrap());
        assert!(KernelMounter.list(&directory.join("store")).unwrap().is_empty());
    }
}

#[test]
fn a_container_whose_overlay_cannot_be_mounted_gets_no_empty_copy() {
    let directory = TestDirectory::new();
    let [upper, lower, target] = ["upper", "lower", "rootfs"].map(|name| directory.join(name));
    for path in [&upper, &lower, &target] {
        fs::create_dir(path).unwrap();
    }
    fs::write(upper.join("written"), "row").unwrap();
    // The kernel refuses a work directory inside of the upper one, but a copy could use it.
    let work = upper.join("work");
    fs::create_dir(&work).unwrap();
    let overlay =
        OverlayMount { lowers: vec![lower], upper, work, target, user_namespace: None, is_volatile: false };
    let error = AutoMounter::with_choice(false).mount_overlay(&overlay).unwrap_err();
    assert!(error.to_string().contains("has its own files in an overlay"), "{error}");
}

#[test]
fn finds_and_remounts_snapshots_after_a_restart() {
    let directory = TestDirectory::new();
    let (layers, snapshot) = {
        let snapshots = Snapshots::open(directory.path(), Arc::new(KernelMounter)).unwrap();
        let layers = commit(&snapshots, 2);
        let snapshot = snapshots.prepare(&key("c"), &layers).unwrap();
        fs::write(snapshot.rootfs.join("written"), b"before").unwrap();
        (layers, snapshot)
    };
    // A crash can leave the following directories: a layer that was not committed, a partially unpacked
    // layer, and an incomplete container directory.
    fs::create_dir(directory.join("layers/ff")).unwrap();
    fs::create_dir(directory.join("staging/half")).unwrap();
    fs::create_dir(directory.join("containers/half")).unwrap();
    let snapshots = Snapshots::open(directory.path(), Arc::new(KernelMounter)).unwrap();
    assert!(!directory.join("layers/ff").exists() && !directory.join("staging/half").exists());
    assert!(snapshots.list().unwrap().contains(&snapshot));
    snapshots.prepare(&key("half"), &layers).unwrap();
    // After a reboot, no root filesystem is mounted.
    KernelMounter.unmount(&snapshot.rootfs).unwrap();
    let found = snapshots.list().unwrap().into_iter().find(|s| s.key == key("c")).unwrap();
    assert!(!found.mounted);
    let again = snapshots.prepare(&key("c"), &layers).unwrap();
    assert_eq!(again, snapshot);
    assert_eq!(fs::read(again.rootfs.join("written")).unwrap(), b"before");
    assert!(matches!(snapshots.prepare(&key("c"), &layers[..1]), Err(SnapshotError::KeyInUse(_))));
    assert!(matches!(
        snapshots.prepare(&key("d"), &[Digest::of(b"unknown")]),
        Err(SnapshotError::MissingLayer(_))
    ));
    assert_eq!(snapshots.list().unwrap().len(), 2, "a rejected snapshot leaves no files");
}

#[tokio::test]
async fn a_root_filesystem_that_is_not_mounted_is_not_exported_as_empty() {
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let prepared = images.prepare_layers(&key("c"), Vec::new()).await.unwrap();
    fs::write(prepared.rootfs.join("written"), b"data").unwrap();
    images.export_snapshot(&key("c"), None, io::sink()).await.unwrap();
    // After a reboot, no root filesystem is mounted.
    KernelMounter.unmount(&prepared.rootfs).unwrap();
    assert!(!images.find_snapshot(&key("c")).await.unwrap().mounted);
    let error = images.export_snapshot(&key("c"), None, io::sink()).await.unwrap_err();
    assert!(matches!(error, LayerError::NotMounted(_)), "{error}");
    images.prepare_layers(&key("c"), Vec::new()).await.unwrap();
    assert!(images.find_snapshot(&key("c")).await.unwrap().mounted);
}

#[tokio::test]
async fn only_the_root_filesystem_of_a_build_is_never_synced() {
    // The kernel marks the working directory of a volatile overlay.
    let is_volatile = |upper: &Path| upper.with_file_name("work").join("work/incompat/volatile").exists();
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    let step = images.prepare_layers(&key("step"), Vec::new()).await.unwrap();
    assert!(is_volatile(&step.upper));
    images.remove_snapshot(&key("step")).await.unwrap();

    let snapshots = Snapshots::open(&directory.join("other"), Arc::new(KernelMounter)).unwrap();
    let container = snapshots.prepare(&key("c"), &[]).unwrap();
    assert!(!is_volatile(&container.upper));
}

#[test]
fn removes_a_root_filesystem_in_use() {
    let directory = TestDirectory::new();
    let snapshots = Snapshots::open(directory.path(), Arc::new(KernelMounter)).unwrap();
    let layers = commit(&snapshots, 1);
    let snapshot = snapshots.prepare(&key("busy"), &layers).unwrap();
    let held = fs::File::create(snapshot.rootfs.join("held")).unwrap();
    assert!(snapshots.remove(&key("busy")).unwrap());
    assert!(!snapshot.rootfs.exists());
    drop(held);
}

#[test]
fn accepts_only_plain_file_names_as_keys() {
    for bad in ["", ".", "..", ".hidden", "a/b", "../x", "a b", &"x".repeat(129)] {
        assert!(bad.parse::<SnapshotKey>().is_err(), "{bad}");
    }
    assert!("shop_web.3-abc".parse::<SnapshotKey>().is_ok());
}

/// Records the requested mounts, and fails if configured to.
#[derive(Default)]
struct RecordingMounts {
    mounted: Mutex<Vec<OverlayMount>>,
    fail: bool,
}

impl Mounter for RecordingMounts {
    fn mount_overlay(&self, overlay: &OverlayMount) -> io::Result<()> {
        if self.fail {
            return Err(io::Error::from(io::ErrorKind::PermissionDenied));
        }
        self.mounted.lock().push(overlay.clone());
        Ok(())
    }

    fn unmount(&self, target: &Path) -> io::Result<()> {
        self.mounted.lock().retain(|m| m.target != target);
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mounted = self.mounted.lock();
        Ok(mounted.iter().map(|m| m.target.clone()).filter(|t| t.starts_with(directory)).collect())
    }
}

#[test]
fn mounts_once_with_the_topmost_layer_first() {
    let directory = TestDirectory::new();
    let recording = Arc::new(RecordingMounts::default());
    let snapshots = Snapshots::open(directory.path(), recording.clone()).unwrap();
    let layers = commit(&snapshots, 2);
    let snapshot = snapshots.prepare(&key("c"), &layers).unwrap();
    snapshots.prepare(&key("c"), &layers).unwrap();
    {
        let mounted = recording.mounted.lock();
        let [mount] = mounted.as_slice() else { panic!("{mounted:?}") };
        assert_eq!((&mount.target, &mount.upper), (&snapshot.rootfs, &snapshot.upper));
        assert!(mount.lowers[0].join("layer-1").exists() && mount.lowers[1].join("layer-0").exists());
    }
    snapshots.remove(&key("c")).unwrap();
    assert!(recording.mounted.lock().is_empty());
}

#[test]
fn a_failed_mount_leaves_no_files() {
    let directory = TestDirectory::new();
    let recording = RecordingMounts { fail: true, ..RecordingMounts::default() };
    let snapshots = Snapshots::open(directory.path(), Arc::new(recording)).unwrap();
    assert!(matches!(snapshots.prepare(&key("c"), &[]), Err(SnapshotError::Mount { .. })));
    assert!(snapshots.list().unwrap().is_empty());
}
