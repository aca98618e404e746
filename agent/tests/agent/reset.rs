//! `wharf-agent reset` deletes no data of volumes unless the user wants that.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

fn bind(source: &Path, target: &Path) {
    fs::create_dir_all(target).unwrap();
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
}

#[test]
fn volumes_that_are_still_mounted_or_have_only_snapshots_keep_their_data() {
    let node = tempfile::tempdir().unwrap();
    let data = node.path().join("data");
    let run = node.path().join("run");
    let files = ["volumes/mounted/_data/rows", "volumes/emptied/snapshots/old/_data/rows"]
        .map(|file| data.join(file));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "orders").unwrap();
    }
    fs::create_dir(data.join("volumes/emptied/_data")).unwrap();
    // Without an identity, the reset knows of no task.
    let mount_point = run.join("tasks/1/volumes/0");
    bind(&data.join("volumes/mounted/_data"), &mount_point);
    let mut reset = Command::new(env!("CARGO_BIN_EXE_wharf-agent"));
    let output = reset.args(["reset", "--yes", "--data-dir"]).arg(&data).arg("--run-dir").arg(&run).output();
    let _ = umount2(&mount_point, MntFlags::MNT_DETACH);
    assert!(files.iter().all(|file| file.exists()), "{output:?}");
    assert!(output.as_ref().unwrap().status.success() && !run.exists(), "{output:?}");
}

#[test]
fn the_data_in_the_store_of_a_standby_becomes_plain_directories() {
    let node = tempfile::tempdir().unwrap();
    let (data, content) = (node.path().join("data"), node.path().join("content"));
    for (directory, text) in [("live/db", "present"), ("kept/first/db", "former")] {
        fs::create_dir_all(content.join(directory)).unwrap();
        fs::write(content.join(directory).join("rows"), text).unwrap();
    }
    let volumes = data.join("volumes");
    for directory in [".standby/1-1", "db/_data", "db/snapshots/old", "lost/_data"] {
        fs::create_dir_all(volumes.join(directory)).unwrap();
    }
    for marker in ["db/standby-unit", "lost/standby-unit"] {
        fs::write(volumes.join(marker), "1-1").unwrap();
    }
    let snapshot = volumes.join("db/snapshots/old/_data");
    std::os::unix::fs::symlink("../../../.standby/1-1/mount/kept/first/db", &snapshot).unwrap();
    let image = volumes.join(".standby/1-1/btrfs.img");
    fs::File::create(&image).unwrap().set_len(256 << 20).unwrap();
    let reset = || {
        let mut reset = Command::new(env!("CARGO_BIN_EXE_wharf-agent"));
        reset.args(["reset", "--yes", "--data-dir"]).arg(&data).arg("--run-dir").arg(node.path().join("run"));
        reset.output().unwrap()
    };

    // The file has no btrfs yet, like a store that cannot be read.
    let output = reset();
    assert!(!output.status.success() && image.exists() && snapshot.is_symlink(), "{output:?}");

    let created = Command::new("mkfs.btrfs").arg("--rootdir").arg(&content).arg(&image).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    let output = reset();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !volumes.join(".standby").exists(), "{output:?}");
    assert_eq!(fs::read_to_string(volumes.join("db/_data/rows")).unwrap(), "present");
    assert_eq!(fs::read_to_string(snapshot.join("rows")).unwrap(), "former");
    for part in ["volumes/db/_data", "volumes/db/snapshots/old/_data", "volume lost was missing"] {
        assert!(printed.contains(part), "{part} is not in {printed}");
    }
    assert!(!printed.contains("kept volume lost"), "{printed}");
}

#[test]
fn the_removal_of_a_directory_enters_no_mount() {
    let node = tempfile::tempdir().unwrap();
    let (volume, mount_point) = (node.path().join("volume"), node.path().join("task/volume"));
    fs::create_dir(&volume).unwrap();
    fs::write(volume.join("rows"), "orders").unwrap();
    bind(&volume, &mount_point);
    let removed = wharf_image::remove_tree(&node.path().join("task"));
    umount2(&mount_point, MntFlags::MNT_DETACH).unwrap();
    assert!(removed.is_err() && volume.join("rows").exists());
}
