//! Malformed streams. A script takes the place of the writer's `btrfs`, and replaces the last command of each
//! stream. The streams aim at the standby's last copy, and at a file of the test.

use super::{TIMEOUT, Trial, VOLUME, disks::locate_copy};
use std::{fs, os::unix::fs::PermissionsExt, path::Path};
use wharf_tests::wait_until;

const SCRIPT: &str = r#"#!/bin/sh
PATH=/usr/bin:/bin:/usr/sbin:/sbin
if [ "$2" = send ] && [ -e "$0.tail" ]; then btrfs "$@" | head -c -10; cat "$0.tail"; else exec btrfs "$@"; fi
"#;

// Numbers of commands.
const SUBVOL: u16 = 1;
const MKFILE: u16 = 3;
const MKNOD: u16 = 5;
const SYMLINK: u16 = 8;
const RENAME: u16 = 9;
const LINK: u16 = 10;
const CLONE: u16 = 16;
const END: u16 = 21;

// Numbers of attributes.
const INODE: u16 = 3;
const MODE: u16 = 5;
const DEVICE: u16 = 8;
const PATH: u16 = 15;
const PATH_TO: u16 = 16;
const PATH_LINK: u16 = 17;
const CLONE_PATH: u16 = 22;

fn encode(command: u16, attributes: &[(u16, &[u8])]) -> Vec<u8> {
    let mut body = Vec::new();
    for (number, value) in attributes {
        body.extend([&number.to_le_bytes()[..], &(value.len() as u16).to_le_bytes(), value].concat());
    }
    let mut bytes = [&(body.len() as u32).to_le_bytes()[..], &command.to_le_bytes(), &[0; 4], &body].concat();
    let crc32c = bytes.iter().fold(0, |sum: u32, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| (sum >> 1) ^ ((sum & 1) * 0x82f6_3b78))
    });
    bytes[6..10].copy_from_slice(&crc32c.to_le_bytes());
    bytes
}

/// Returns ends of streams, each with the standby's error. `copy` is the name of the last copy.
fn list_cases(copy: &str, outside: &str) -> Vec<(Vec<u8>, &'static str)> {
    let end = || encode(END, &[]);
    let create = |path: &str| encode(MKFILE, &[(PATH, path.as_bytes()), (INODE, &[0; 8])]);
    let link = |command, target: &str| {
        encode(command, &[(PATH, b"x"), (INODE, &[0; 8]), (PATH_LINK, target.as_bytes())])
    };
    let rename = |top: &str| {
        let from = format!("{top}/{copy}");
        let to = format!("{top}/gone");
        encode(RENAME, &[(PATH, from.as_bytes()), (PATH_TO, to.as_bytes())])
    };
    let upwards = "../".repeat(20) + outside;
    // No driver has this number. Where devices can be opened, the error is "No such device".
    let device = encode(
        MKNOD,
        &[(PATH, b"x"), (INODE, &[0; 8]), (MODE, &0o60600_u64.to_le_bytes()), (DEVICE, &[0; 8])],
    );
    vec![
        ([rename(".."), end()].concat(), "command 9 leaves the snapshot"),
        ([link(SYMLINK, ".."), rename("x"), end()].concat(), "gone failed: Too many levels"),
        ([link(SYMLINK, outside), create("x"), end()].concat(), "x failed: Too many levels"),
        ([create(&upwards), end()].concat(), "command 3 leaves the snapshot"),
        ([link(LINK, outside), end()].concat(), "command 10 leaves the snapshot"),
        (encode(CLONE, &[(CLONE_PATH, upwards.as_bytes())]), "command 16 leaves the snapshot"),
        ([device, create("x"), end()].concat(), "x failed: Permission denied"),
        (encode(SUBVOL, &[(PATH, b"live")]), "command 1 is unexpected"),
        (encode(MKFILE, &[(999, b"")]), "an attribute is malformed"),
        (vec![0xff; 10], "a command is too long"),
        ([end(), end()].concat(), "it continues after its end"),
    ]
}

/// Writes an executable file, which a running round never sees in part.
pub(super) fn write_atomically(path: &Path, bytes: &[u8]) {
    let unfinished = path.with_extension("new");
    fs::write(&unfinished, bytes).expect("write a file");
    fs::set_permissions(&unfinished, fs::Permissions::from_mode(0o755)).expect("set the mode");
    fs::rename(unfinished, path).expect("rename a file");
}

pub(super) fn check_bad_streams(trial: &Trial, writer: &str, standby: &str) {
    let [script, tail] = ["btrfs", "btrfs.tail"].map(|name| trial.directory.path().join(name));
    let outside = trial.cluster.write_file("outside", "untouched");
    let expect_refusal = |bytes: &[u8], reason: &str| {
        let known = trial.cluster.read_log(standby).len();
        write_atomically(&tail, bytes);
        fs::write(trial.locate(writer, &format!("{VOLUME}/_data/change")), reason).expect("write a file");
        let read_log = || trial.cluster.read_log(standby).split_off(known);
        wait_until(reason, TIMEOUT, read_log, |log| log.contains(reason));
    };
    write_atomically(&script, SCRIPT.as_bytes());
    expect_refusal(&[], "it is incomplete");
    let copy = locate_copy(trial, standby);
    for (bytes, reason) in list_cases(&copy.file_name().unwrap_or_default().to_string_lossy(), &outside) {
        expect_refusal(&bytes, reason);
        assert_eq!(locate_copy(trial, standby), copy, "{reason}");
        assert!(copy.join(VOLUME).join("kept").exists(), "{reason}");
        assert_eq!(fs::read_to_string(&outside).expect("read a file"), "untouched", "{reason}");
    }
    fs::remove_file(tail).expect("remove a file");
}
