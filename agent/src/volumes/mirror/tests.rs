//! Compares copies with their originals by reading both completely.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, FallocateFlags, Mode, fallocate};
use tokio_util::sync::CancellationToken;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileAttributes, FileBlock, FileType, FileUpdate, NoArguments};

use super::settling::TICK;
use super::{Replica, Scanner, UpdateSink};

/// Copy on another node, which cannot share data with the original.
struct Remote(Replica);

impl UpdateSink for Remote {
    fn send(&mut self, update: FileUpdate) -> io::Result<()> {
        self.0.send(update)
    }
}

struct Mirror {
    original: PathBuf,
    copy: PathBuf,
    scanner: Scanner,
    remote: Remote,
    _directory: tempfile::TempDir,
}

impl Mirror {
    fn new() -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let directory = tempfile::tempdir().unwrap();
        let original = directory.path().join("original");
        let copy = directory.path().join("copy");
        fs::create_dir(&original).unwrap();
        let scanner = Scanner::new(original.clone(), 0, CancellationToken::new());
        let remote = Remote(Replica::create(copy.clone()).unwrap());
        Mirror { original, copy, scanner, remote, _directory: directory }
    }

    fn run_round(&mut self) -> u64 {
        self.scanner.scan(&mut self.remote, false).unwrap().bytes
    }

    /// Runs the last round, checks the copy, and passes it to `inspect`.
    fn finish(mut self, context: &str, inspect: impl FnOnce(&Path)) {
        let digest = self.scanner.scan(&mut self.remote, true).unwrap().digest;
        self.remote.0.finish(&digest).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(list_tree(&self.original), list_tree(&self.copy), "{context}");
        inspect(&self.copy);
    }
}

/// Returns a line with all properties of each file in a tree.
fn list_tree(path: &Path) -> Vec<String> {
    let file = path.symlink_metadata().unwrap();
    let mut attributes: Vec<_> =
        xattr::list(path).unwrap().map(|name| (xattr::get(path, &name).unwrap(), name)).collect();
    attributes.sort();
    let content = (
        (!file.is_dir()).then(|| file.nlink()),
        file.is_file().then(|| blake3::hash(&fs::read(path).unwrap())),
    );
    let access = (file.mode(), file.uid(), file.gid(), attributes);
    let mut lines = vec![format!("{access:?} {:?} {content:?} {:?}", file.modified(), path.read_link().ok())];
    for entry in file.is_dir().then(|| path.read_dir().unwrap()).into_iter().flatten().flatten() {
        lines.extend(list_tree(&entry.path()).iter().map(|line| format!("{:?}/{line}", entry.file_name())));
    }
    lines.sort();
    lines
}

/// Makes a random change. Many are not possible, such as writing to a directory.
fn change_randomly(root: &Path, random: &mut fastrand::Rng) -> io::Result<()> {
    const NAMES: [&str; 9] = ["a", "b", "c", "d", "d/a", "d/b", "d/d", "d/d/a", "a/a"];
    // User 7 may read. The entries are the permissions of the owner, this user, the group, the mask and
    // others.
    const ACL: &[u8] =
        b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x04\0\x07\0\0\0\x04\0\x05\0\xff\xff\xff\xff\
                         \x10\0\x05\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
    let path = root.join(NAMES[random.usize(..9)]);
    let other = root.join(NAMES[random.usize(..9)]);
    // Reading and writing does not wait for the other end of a pipe.
    let open = || File::options().read(true).write(true).create(true).truncate(false).open(&path);
    match random.u8(..16) {
        0..=3 => open()?.write_all_at(&vec![random.u8(..3); random.usize(..40_000)], random.u64(..100_000)),
        4 => open()?.set_len(random.u64(..100_000)),
        5 => {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(fallocate(open()?, flags, random.u64(..50_000), random.u64(1..80_000))?)
        }
        6 | 7 => fs::create_dir(path),
        8 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        9 => fs::rename(other, path),
        10 => fs::hard_link(other, path),
        11 if random.bool() => symlink("d", path),
        11 => Ok(rustix::fs::mkfifoat(CWD, path, Mode::from_raw_mode(0o640))?),
        12 => fs::set_permissions(path, Permissions::from_mode(random.u32(..0o7777))),
        13 => chown(path, Some(random.u32(..3)), Some(random.u32(..3))),
        14 if random.bool() => xattr::set(path, "user.note", &[random.u8(..)]),
        14 => xattr::remove(path, "user.note"),
        _ => xattr::set(path, "system.posix_acl_default", ACL),
    }
}

#[test]
fn a_copy_follows_random_changes() {
    for seed in 0..150 {
        let mut mirror = Mirror::new();
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..6 {
            // Some rounds may trust the versions of the files.
            if seed % 5 == 0 {
                std::thread::sleep(TICK);
            }
            mirror.run_round();
            for _ in 0..random.u8(..25) {
                let _ = change_randomly(&mirror.original, &mut random);
            }
        }
        mirror.finish(&format!("seed {seed}"), |_| {});
    }
}

#[test]
fn files_may_change_during_a_round() {
    for seed in 0..10 {
        let mut mirror = Mirror::new();
        let is_done = AtomicBool::new(false);
        let original = mirror.original.clone();
        let mut random = fastrand::Rng::with_seed(seed);
        let rounds = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let _ = change_randomly(&original, &mut random);
                }
            });
            let rounds = (0..40).try_for_each(|_| mirror.scanner.scan(&mut mirror.remote, false).map(drop));
            is_done.store(true, Ordering::Relaxed);
            rounds
        });
        rounds.unwrap();
        mirror.finish(&format!("seed {seed}"), |_| {});
    }
}

#[test]
fn only_changed_blocks_are_sent_and_holes_stay() {
    let mut mirror = Mirror::new();
    let file = File::create(mirror.original.join("table")).unwrap();
    file.write_all_at(&vec![7; 16 << 20], 0).unwrap();
    file.set_len(64 << 20).unwrap();
    assert!((16 << 20..17 << 20).contains(&mirror.run_round()));
    for offset in [5, 15 << 20] {
        file.write_all_at(b"changed", offset).unwrap();
    }
    assert!((32 << 10..33 << 10).contains(&mirror.run_round()));
    mirror.finish("sparse file", |copy| {
        assert!(fs::metadata(copy.join("table")).unwrap().blocks() * 512 < 17 << 20);
    });
}

#[test]
fn a_message_with_adjacent_blocks_gives_the_same_copy() {
    struct Message(Vec<FileUpdate>);

    impl UpdateSink for Message {
        fn send(&mut self, update: FileUpdate) -> io::Result<()> {
            self.0.push(update);
            Ok(())
        }
    }

    let mut mirror = Mirror::new();
    let file = File::create(mirror.original.join("table")).unwrap();
    // Ranges that cross the end of a read, have a hole between them, and end within a block.
    for ranges in [[(0, 600_000), (1 << 20, 40_001)], [(20_000, 40_000), (250_000, 20_000)]] {
        for (offset, length) in ranges {
            file.write_all_at(&Vec::from_iter((0..length).map(|_| fastrand::u8(..))), offset).unwrap();
        }
        let mut message = Message(Vec::new());
        mirror.scanner.scan(&mut message, false).unwrap();
        mirror.remote.0.send_all(&message.0).unwrap();
    }
    mirror.finish("adjacent blocks", |_| {});
}

#[test]
fn a_round_sends_nothing_for_unchanged_files_and_finds_a_write_that_keeps_the_time() {
    let mut mirror = Mirror::new();
    fs::create_dir(mirror.original.join("d")).unwrap();
    let paths = ["d/closed", "d/open", "empty"].map(|name| mirror.original.join(name));
    for (path, text) in paths.iter().zip(["old", "old", ""]) {
        fs::write(path, text).unwrap();
    }
    let _writer = File::options().write(true).open(&paths[1]).unwrap();
    std::thread::sleep(TICK * 2);
    mirror.run_round();
    assert_eq!(mirror.run_round(), 0);
    for path in &paths[..2] {
        let file = File::options().write(true).open(path).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"new", 0).unwrap();
        file.set_modified(modified).unwrap();
    }
    mirror.finish("same size and time", |copy| assert_eq!(fs::read(copy.join("d/closed")).unwrap(), b"new"));
}

#[test]
fn a_write_to_mapped_memory_is_found_in_a_file_with_old_times() {
    let mut mirror = Mirror::new();
    let path = mirror.original.join("mapped");
    fs::write(&path, [0; 4096]).unwrap();
    let file = File::options().read(true).write(true).open(path).unwrap();
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: The kernel chooses the address, and the file has this length.
    let page =
        unsafe { libc::mmap(std::ptr::null_mut(), 4096, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    assert_ne!(page, libc::MAP_FAILED);
    // SAFETY: The page is mapped, and is never unmapped.
    let write = |value: u8| unsafe { page.cast::<u8>().write_volatile(value) };
    write(1);
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    std::thread::sleep(TICK * 2);
    mirror.run_round();
    write(2);
    mirror.finish("mapped file", |copy| assert_eq!(fs::read(copy.join("mapped")).unwrap()[0], 2));
}

#[test]
fn a_copy_that_has_missed_a_change_is_rejected() {
    /// Loses the update with this number.
    struct Lossy<'a>(&'a mut Replica, usize);

    impl UpdateSink for Lossy<'_> {
        fn send(&mut self, update: FileUpdate) -> io::Result<()> {
            self.1 = self.1.wrapping_sub(1);
            if self.1 == 0 { Ok(()) } else { self.0.send(update) }
        }
    }

    // The updates are the attributes of the directory, and the creation, block, size and attributes of the
    // file.
    for lost in 1..=5 {
        let mut mirror = Mirror::new();
        let file = File::create(mirror.original.join("file")).unwrap();
        file.write_all_at(b"data", 0).unwrap();
        file.set_len(100_000).unwrap();
        let round = mirror.scanner.scan(&mut Lossy(&mut mirror.remote.0, lost), true);
        assert!(round.and_then(|round| mirror.remote.0.finish(&round.digest)).is_err(), "update {lost}");
    }
}

#[test]
fn no_update_changes_anything_outside_of_the_copy() {
    let mut mirror = Mirror::new();
    let outside = mirror.original.join("file");
    fs::write(&outside, "kept").unwrap();
    let before = list_tree(&mirror.original);
    let mut send = |path: &str, update| {
        mirror.remote.send(FileUpdate { path: path.to_owned().into(), update: Some(update) })
    };
    let link = |target: &'static str| {
        Update::Create(FileType { mode: libc::S_IFLNK, target: target.into(), ..FileType::default() })
    };
    let block = || Update::Block(FileBlock { offset: 0, data: "lost".into(), hole: 0 });
    // The link replaces a directory that the copy has just used.
    let create = |mode| Update::Create(FileType { mode, ..FileType::default() });
    send("directory", create(libc::S_IFDIR)).unwrap();
    send("directory/file", create(libc::S_IFREG)).unwrap();
    send("directory", link("../original")).unwrap();
    send("link", link("../original/file")).unwrap();
    for path in ["../original/file", outside.to_str().unwrap(), "directory/file", "link", "..", ""] {
        assert!(send(path, block()).is_err(), "{path}");
        let same_as = Update::Create(FileType { same_as: path.to_owned().into(), ..FileType::default() });
        assert!(send("same", same_as).and_then(|()| send("same", block())).is_err(), "{path}");
        // These succeed for the links themselves, and for files that do not exist in the copy.
        let _ = send(path, Update::Attributes(FileAttributes { user: 7, ..FileAttributes::default() }));
        let _ = send(path, Update::Remove(NoArguments {}));
    }
    assert_eq!(list_tree(&mirror.original), before);
}
