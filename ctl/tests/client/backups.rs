//! `wharf backup` and `wharf restore`, also with incomplete and corrupt backups. The controller is a fake,
//! which responds as `script` says. `expect_failure` checks the exit code and the message.

use crate::support::{Cluster, run_in};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};
use tonic::Status;
use wharf_codec::{
    backup::{BackupWriter, Header},
    encode_snapshot,
};
use wharf_replicated::state::State;

/// Returns a valid backup with an empty state at this index of the log. Its header has a number of nodes,
/// which commands print.
fn create_backup(index: u64) -> Vec<u8> {
    let header = Header { cluster: "abc".to_owned(), index, nodes: 3, ..Header::default() };
    let mut writer = BackupWriter::start(Vec::new(), &header).unwrap();
    encode_snapshot(&State::default(), &mut writer).unwrap();
    writer.finish().unwrap()
}

fn set_backup(cluster: &Cluster, chunks: Vec<Result<Vec<u8>, Status>>) {
    *cluster.script.backup.lock().unwrap() = chunks;
}

fn list_files(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
        .collect()
}

#[test]
fn a_backup_is_only_readable_by_its_owner_and_can_be_inspected() {
    let cluster = Cluster::start(1);
    let file = cluster.directory.path().join("b.bak");
    let name = file.to_str().unwrap();
    let bytes = create_backup(7);
    // The cluster sends the backup in many small chunks.
    set_backup(&cluster, bytes.chunks(50).map(|piece| Ok(piece.to_vec())).collect());
    let output = cluster.run(&["backup", name]).expect_success();
    // The command warns that the file contains the key of the cluster's certificate authority.
    assert!(output.contains("cluster abc at index 7") && output.contains("authority"), "{output}");
    assert_eq!(output.lines().count(), 1);
    assert_eq!(fs::read(&file).unwrap(), bytes);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    let shown = cluster.run(&["backup", "--inspect", name]).expect_success();
    assert!(shown.contains("abc") && shown.contains("nodes        3"), "{shown}");
    let shown = cluster.run(&["backup", "--inspect", name, "-o", "json"]).expect_success();
    assert!(shown.contains("\"index\": 7"), "{shown}");

    // A newer backup replaces the file. With `-`, the unchanged bytes are written to standard output.
    set_backup(&cluster, vec![Ok(create_backup(8))]);
    cluster.run(&["backup", name]).expect_success();
    assert_eq!(fs::read(&file).unwrap(), create_backup(8));
    set_backup(&cluster, vec![Ok(b"as it is".to_vec())]);
    assert_eq!(cluster.run(&["backup", "-"]).expect_success(), "as it is");
}

#[test]
fn incomplete_backups_are_removed_and_other_files_are_kept() {
    let cluster = Cluster::start(1);
    let before = list_files(cluster.directory.path()).len();
    let file = cluster.directory.path().join("b.bak");
    let name = file.to_str().unwrap();
    let bytes = create_backup(7);
    let half = bytes[..bytes.len() / 2].to_vec();
    set_backup(&cluster, vec![Ok(half.clone()), Err(Status::unavailable("this controller is stopping"))]);
    cluster.run(&["backup", name]).expect_failure(3, &["stopping"]);
    set_backup(&cluster, vec![Ok(half)]);
    // Without an error of the controller, only the content shows that the backup is incomplete.
    cluster.run(&["backup", name]).expect_failure(1, &["truncated"]);
    assert_eq!(list_files(cluster.directory.path()).len(), before);

    cluster.write("b.bak", "my novel");
    set_backup(&cluster, vec![Ok(bytes.clone())]);
    cluster.run(&["backup", name]).expect_failure(2, &["is not a backup", "--force"]);
    assert_eq!(fs::read(&file).unwrap(), b"my novel");
    cluster.run(&["backup", name, "--force"]).expect_success();
    assert_eq!(fs::read(&file).unwrap(), bytes);
    let nowhere = cluster.directory.path().join("no/b.bak");
    cluster.run(&["backup", nowhere.to_str().unwrap()]).expect_failure(1, &["cannot create a file in"]);
}

#[test]
fn only_valid_backups_are_restored_after_confirmation() {
    let cluster = Cluster::start(1);
    let mut bytes = create_backup(7);
    let file = cluster.directory.path().join("b.bak");
    let name = file.to_str().unwrap();
    cluster.run(&["restore", name, "--yes"]).expect_failure(4, &["there is no file"]);
    fs::write(&file, &bytes).unwrap();
    cluster.run(&["restore", name]).expect_failure(2, &["Replace", "abc", "3 nodes", "--yes"]);
    assert_eq!(cluster.script.writes(), []);
    cluster.script.reject_next_write(Status::failed_precondition("this cluster is not empty"));
    cluster.run(&["restore", name, "--yes"]).expect_failure(1, &["not empty"]);
    assert_eq!(cluster.script.writes().len(), 1);

    // A single changed bit is detected.
    bytes[40] ^= 1;
    fs::write(&file, &bytes).unwrap();
    cluster.run(&["restore", name, "--yes"]).expect_failure(1, &["b.bak", "corrupt"]);
    // This works without a cluster.
    run_in(cluster.directory.path(), &["backup", "--inspect", name])
        .expect_failure(1, &["corrupt", "another copy"]);
    fs::write(&file, "text").unwrap();
    cluster.run(&["restore", name, "--yes"]).expect_failure(1, &["not a Wharf backup"]);
    // Neither of these files was sent to the cluster.
    assert_eq!(cluster.script.writes().len(), 1);
}

/// The expected password was computed with the reference implementation of Argon2. If it changes, existing
/// backups are lost.
#[test]
fn the_password_of_a_volume_follows_from_that_of_the_repository() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    let args = ["backup", "--restic-password", "shop_data", "--password-file", file.to_str().unwrap()];
    fs::write(&file, "correct horse battery\r\n").unwrap();
    assert_eq!(run_in(directory.path(), &args).expect_success().trim(), "ee3c96623adbc086a147fb7c41ec6df9");
    fs::write(&file, "short").unwrap();
    run_in(directory.path(), &args).expect_failure(2, &["fewer than 16 characters"]);
    for misuse in [&["backup"][..], &["backup", "--now", "--keep", "last=1"], &["backup", "file", "--list"]] {
        run_in(directory.path(), misuse).expect_failure(2, &[]);
    }
}
