//! Random file operations in a volume, after which the standby must have the same files as the writer.
//! `WHARF_CONTENTS_SEED` repeats these operations. Also has damaged copies, failing streams and large files.

use super::{TIMEOUT, Trial, VOLUME, disks::locate_copy, streams::write_atomically};
use crate::volume_limits::run;
use nix::{
    fcntl::{FallocateFlags, fallocate},
    libc,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    hash::{DefaultHasher, Hash, Hasher},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{import_busybox, wait_for, wait_until};

const STACK: &str = "
name: shop
services:
  db: {image: 'IMAGE', command: [sleep, 1d], stop_signal: SIGKILL, volumes: ['data:/data']}
volumes:
  data: {x-wharf-standby: {}}
";

/// Takes the place of `btrfs`, and fails for incremental streams.
const FAILING_SENDER: &str = r#"#!/bin/sh
PATH=/usr/bin:/bin:/usr/sbin:/sbin
case "$*" in *"send -p"*) echo planted >&2; exit 1;; esac
exec btrfs "$@"
"#;

/// Descriptions of files, by their paths.
type Files = BTreeMap<PathBuf, String>;

fn list_files(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let (found, path) = (entry.metadata()?, directory.join(entry.file_name()));
            let content = if found.is_dir() {
                directories.push(path.clone());
                String::new()
            } else if found.is_symlink() {
                fs::read_link(entry.path())?.display().to_string()
            } else {
                let mut hasher = DefaultHasher::new();
                fs::read(entry.path())?.hash(&mut hasher);
                format!("{} bytes, hash {:x}", found.len(), hasher.finish())
            };
            files.insert(path, format!("mode {:o}, {} links, {content}", found.mode(), found.nlink()));
        }
    }
    Ok(files)
}

fn locate_data(trial: &Trial, node: &str) -> PathBuf {
    trial.locate(node, &format!("{VOLUME}/_data"))
}

/// Checks that a copy which is shown as recent has all files. Returns the writer and the standby.
fn check_copy(trial: &Trial) -> (String, String) {
    let (writer, standby) = trial.wait_for_copy();
    // A later round can delete the snapshot while it is read.
    let copy = wait_for("the copy can be read", TIMEOUT, || {
        let snapshot = locate_copy(trial, &standby);
        let files = list_files(&snapshot.join(VOLUME)).ok()?;
        (locate_copy(trial, &standby) == snapshot).then_some(files)
    });
    assert_eq!(copy, list_files(&locate_data(trial, &writer)).expect("read the volume"));
    (writer, standby)
}

fn write_mapped(file: &File, offset: usize, bytes: &[u8]) -> io::Result<()> {
    let length = offset + bytes.len();
    file.set_len(file.metadata()?.len().max(length as u64))?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the mapping is new, and nothing shortens the file while it exists.
    unsafe {
        let start = libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_ne!(start, libc::MAP_FAILED);
        std::slice::from_raw_parts_mut(start.cast::<u8>(), length)[offset..].copy_from_slice(bytes);
        libc::munmap(start, length);
    }
    Ok(())
}

fn punch_hole(file: &File, offset: usize, length: usize) -> io::Result<()> {
    let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    Ok(fallocate(file, mode, offset as i64, length as i64)?)
}

/// Makes one random change. Files that it deletes stay open in `deleted`.
fn change_files(random: &mut fastrand::Rng, root: &Path, deleted: &mut Vec<File>) -> io::Result<()> {
    let [first, second] = [(); 2].map(|()| root.join(format!("d{}", random.u8(..3))));
    let [path, other] = [&first, &second].map(|directory| directory.join(format!("f{}", random.u8(..4))));
    fs::create_dir_all(&first)?;
    fs::create_dir_all(&second)?;
    let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
    let offset = random.usize(..400_000);
    let mut bytes = vec![0; random.usize(1..200_000)];
    random.fill(&mut bytes);
    match random.u8(..12) {
        0 | 1 => file.write_all_at(&bytes, offset as u64),
        2 | 3 => write_mapped(&file, offset, &bytes),
        4 => punch_hole(&file, offset, bytes.len()),
        5 => file.set_len(offset as u64),
        6 => fs::rename(path, other),
        7 if !other.exists() => fs::hard_link(path, other),
        7 => file.set_permissions(Permissions::from_mode(0o600 | random.u32(..0o100))),
        8 => symlink(other, first.join(format!("link{}", random.u64(..)))),
        9 => fs::rename(first, root.join(format!("moved{}", random.u64(..)))),
        10 => {
            fs::remove_file(path)?;
            file.write_all_at(&bytes, 0)?;
            deleted.push(file);
            Ok(())
        }
        _ => {
            sleep(Duration::from_millis(random.u64(..400)));
            Ok(())
        }
    }
}

/// Writes just after the snapshot of a round, while a deleted file is open. The kernel then changes the
/// snapshot in the same transaction.
fn write_after_snapshot(trial: &Trial, writer: &str, text: &str) -> io::Result<()> {
    let data = locate_data(trial, writer);
    let _open = File::create(data.join("deleted"))?;
    fs::remove_file(data.join("deleted"))?;
    let store = locate_copy(trial, writer).with_file_name("");
    let list = || -> io::Result<BTreeSet<PathBuf>> {
        fs::read_dir(&store)?.map(|entry| Ok(entry?.path())).collect()
    };
    let (known, start) = (list()?, Instant::now());
    fs::write(data.join("last"), "before")?;
    // The moment is shorter than the pause of `wait_for`.
    while list()?.is_subset(&known) {
        assert!(start.elapsed().as_secs() < TIMEOUT, "{writer} makes no snapshot");
        sleep(Duration::from_millis(1));
    }
    fs::write(data.join("last"), text)
}

/// Moves the volume to its standby, and checks that it has the same files there.
fn check_handover(trial: &Trial, writer: &str, standby: &str) {
    let files = list_files(&locate_data(trial, writer)).expect("read the volume");
    trial.cluster.run_ok(&["volume", "move", VOLUME, "--to", standby]);
    let read = || trial.cluster.running_tasks("shop/db");
    wait_until("the task has moved", TIMEOUT, read, |tasks| tasks.len() == 1 && tasks[0].node == standby);
    assert_eq!(list_files(&locate_data(trial, standby)).expect("read the volume"), files);
}

fn check_random_changes(trial: &Trial) {
    let seed = std::env::var("WHARF_CONTENTS_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    eprintln!("WHARF_CONTENTS_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..2 {
        let (writer, standby) = check_copy(trial);
        let data = locate_data(trial, &writer);
        let mut deleted = Vec::new();
        let mut change = || {
            for _ in 0..60 {
                change_files(&mut random, &data, &mut deleted).expect("change a file");
            }
        };
        for round in 0..2 {
            change();
            write_after_snapshot(trial, &writer, &format!("round {round}")).expect("write a file");
            check_copy(trial);
        }
        change();
        drop(deleted);
        check_handover(trial, &writer, &standby);
    }
}

fn check_holes(trial: &Trial) {
    let (writer, standby) = check_copy(trial);
    let file = File::create(locate_data(trial, &writer).join("punched")).expect("create a file");
    file.write_all_at(&vec![1; 4 << 20], 0).expect("write a file");
    trial.wait_for_copy();
    punch_hole(&file, 0, 3 << 20).expect("punch a hole");
    check_copy(trial);
    let copy = fs::metadata(locate_copy(trial, &standby).join(VOLUME).join("punched"));
    let bytes = copy.expect("the copy has the file").blocks() * 512;
    assert!(bytes < 2 << 20, "the copy takes {bytes} bytes; holes need Linux 6.0 and btrfs-progs 6.1");
}

/// Changes a byte of the copy, as a faulty stream would. Later rounds keep that byte.
fn check_damaged_copy(trial: &Trial) {
    const SET_FLAGS: libc::Ioctl = libc::_IOW::<u64>(0x94, 26);
    const READ_ONLY: u64 = 2;
    let (writer, standby) = check_copy(trial);
    let copy = locate_copy(trial, &standby);
    let snapshot = File::open(&copy).expect("open the snapshot");
    let set_flags = |flags: u64| {
        // SAFETY: this command reads one number.
        assert_eq!(unsafe { libc::ioctl(snapshot.as_raw_fd(), SET_FLAGS, &raw const flags) }, 0);
    };
    set_flags(0);
    let file = File::options().write(true).open(copy.join(VOLUME).join("punched")).expect("open a file");
    let time = file.metadata().and_then(|found| found.modified()).expect("read the time");
    file.write_all_at(&[2], 3 << 20).and_then(|()| file.set_modified(time)).expect("change the copy");
    file.sync_all().expect("sync the copy");
    drop(file);
    set_flags(READ_ONLY);
    drop(snapshot);
    check_handover(trial, &writer, &standby);
    assert!(trial.cluster.read_log(&writer).contains("differs from the data"));
    wait_for_deletion_of_replaced_copy(trial, &standby);
}

/// Checks that the copy which a full stream has replaced does not stay as a former copy.
fn wait_for_deletion_of_replaced_copy(trial: &Trial, node: &str) {
    let kept = locate_copy(trial, node).with_file_name("kept");
    let count = || fs::read_dir(&kept).map_or(0, Iterator::count);
    wait_until("the replaced copy is deleted", TIMEOUT, count, |count| *count == 0);
}

fn check_failing_streams(trial: &Trial) {
    let (writer, standby) = check_copy(trial);
    let script = trial.directory.path().join("btrfs");
    write_atomically(&script, FAILING_SENDER.as_bytes());
    fs::write(locate_data(trial, &writer).join("last"), "full").expect("write a file");
    check_copy(trial);
    assert!(trial.cluster.read_log(&writer).contains("planted"));
    fs::remove_file(script).expect("remove a file");
    wait_for_deletion_of_replaced_copy(trial, &standby);
}

fn check_space(trial: &Trial) {
    let (writer, _) = check_copy(trial);
    let data = locate_data(trial, &writer);
    run(&format!("fallocate -l 1500M {}", data.join("large").display()));
    let image = locate_copy(trial, &writer).ancestors().nth(2).expect("the unit exists").join("btrfs.img");
    let read_size = || fs::metadata(&image).expect("the store exists").blocks() * 512;
    // The reservation has the file and a headroom.
    wait_until("the space is reserved", TIMEOUT, read_size, |bytes| *bytes > 2000 << 20);
    let reserved = read_size() - (1 << 20);
    run(&format!("fstrim {}", data.display()));
    wait_until("the trimmed space is reserved again", TIMEOUT, read_size, |bytes| *bytes > reserved);
    fs::remove_file(data.join("large")).expect("remove a file");
}

#[test]
fn the_standby_has_the_same_files_after_random_changes_damage_and_failing_streams() {
    let trial = Trial::start(2, &[]);
    let image = import_busybox(&trial.cluster, "1");
    trial.apply(STACK, &image, "");
    check_random_changes(&trial);
    check_holes(&trial);
    check_damaged_copy(&trial);
    check_space(&trial);
    check_failing_streams(&trial);
}
