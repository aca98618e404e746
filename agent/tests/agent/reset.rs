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
