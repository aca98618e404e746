//! Takes points of real directories, and compares the files after a return by reading all of them. Each step
//! opens the store anew, so it has only what a killed agent would have left.

#![allow(
    clippy::redundant_closure_for_method_calls,
    reason = "the methods of `Return` fit only one lifetime"
)]

mod faults;
mod interruptions;
mod migrations;
mod returns;
mod small_files;
mod snapshots;
mod space;
mod stored;
mod uploads;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use tokio_util::sync::CancellationToken;
use wharf_model::DataId;
use wharf_proto::v1::StoredPoint;

use super::content::TICK;
use super::{Draft, Keeping, Layout, Live, Return, Store, Upload};

const MIB: usize = 1 << 20;
const BACKUP: &str = "4f1c9a02";

/// How the store can keep the files of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Ext4,
    /// As for a size limit, a standby, or a path on another disk.
    WithoutMoves,
    Btrfs,
}

/// Volume on a file system of its own.
struct Node {
    disk: Disk,
    volumes: PathBuf,
    data: PathBuf,
    directory: tempfile::TempDir,
}

fn run(directory: &Path, script: &str) {
    let output = Command::new("bash").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Node {
    fn new(disk: Disk, mebibytes: usize) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let directory = tempfile::tempdir().unwrap();
        let format = if disk == Disk::Btrfs { "mkfs.btrfs -q" } else { "mkfs.ext4 -q -m 0 -b 4096 -I 256" };
        run(
            directory.path(),
            &format!("truncate -s {mebibytes}M image; {format} image; mkdir disk; mount -o loop image disk"),
        );
        let volumes = directory.path().canonicalize().unwrap().join("disk/volumes");
        let data = volumes.join("wiki/_data");
        fs::create_dir_all(&data).unwrap();
        Node { disk, volumes, data, directory }
    }

    fn run(&self, script: &str) {
        run(&self.data, script);
    }

    /// Creates a file with content that no other has.
    fn write(&self, path: &str, size: usize) {
        let mut content = vec![0; size];
        blake3::Hasher::new().update(&fastrand::u64(..).to_le_bytes()).finalize_xof().fill(&mut content);
        let path = self.data.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Changes a file in place, and gives it its size and modification time again.
    fn tamper(&self, path: &str) {
        let file = File::options().write(true).open(self.data.join(path)).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(&fastrand::u64(..).to_le_bytes(), 100).unwrap();
        file.set_modified(modified).unwrap();
    }

    fn store(&self) -> Store {
        Store::of(&self.volumes, &DataId::parse("wiki"))
    }

    fn open(&self, cancelled: CancellationToken) -> Live {
        let mut live = Live::open(&self.data, &self.volumes, cancelled).unwrap();
        assert!(live.can_move);
        live.can_move = self.disk != Disk::WithoutMoves;
        live.can_clone = self.disk == Disk::Btrfs;
        live
    }

    /// Begins a point, which leaves unchanged files in the backup, if there is one.
    fn begin(&self) -> io::Result<Draft> {
        std::thread::sleep(TICK * 2);
        Draft::begin(self.store(), self.open(CancellationToken::new()), Keeping::InBackup(BACKUP.to_owned()))
    }

    fn try_to_take(&self, name: &str) -> io::Result<StoredPoint> {
        let mut draft = self.begin()?;
        draft.run_round(false)?;
        draft.run_round(true)?;
        draft.keep(name)
    }

    fn take(&self, name: &str) -> StoredPoint {
        self.try_to_take(name).unwrap()
    }

    fn locate_view(&self) -> PathBuf {
        self.volumes.join(".backup-wiki/_data")
    }

    fn begin_upload(&self) -> Upload {
        std::thread::sleep(TICK * 2);
        let (stage, view) = (self.volumes.join(".backup-wiki/staged"), self.locate_view());
        let layout = Layout { stage, view, has_inner_mounts: false, alternative: "" };
        Upload::begin(self.store(), self.open(CancellationToken::new()), layout, 0).unwrap().0
    }

    /// Copies the view of an upload to another disk, as restic would.
    fn back_up(&self) {
        let mut upload = self.begin_upload();
        upload.run_round(true).unwrap();
        upload.finish().unwrap();
        run(self.directory.path(), &format!("rm -rf backup; cp -a {} backup", self.locate_view().display()));
        assert!(upload.find_changed().unwrap().is_empty());
        upload.create_receipt().write(&self.store(), BACKUP).unwrap();
        drop(upload);
        run(&self.volumes, "rm -r .backup-wiki");
    }

    /// Prepares a return, with the files of the backup that it lacks.
    fn prepare(&self, point: &str) -> io::Result<()> {
        let lack = self.step(point, |step| step.prepare())?;
        if lack.paths.is_empty() {
            return Ok(());
        }
        self.step(point, |step| step.prepare_download(lack.bytes))?;
        let download = tempfile::tempdir_in(&self.volumes)?;
        for path in lack.saved_paths.iter().map(|path| super::live::to_path(path)) {
            fs::create_dir_all(download.path().join(path).parent().unwrap())?;
            fs::copy(self.directory.path().join("backup").join(path), download.path().join(path))?;
        }
        self.step(point, |step| step.supply(&lack, download.path(), Path::new("")))?;
        self.step(point, |step| step.prepare())?.check()
    }

    /// Lets a new file take all but this much of the free space.
    fn fill(&self, path: &Path, free_bytes: u64) {
        let (free, _) = crate::volumes::room::measure_disk(&self.volumes).unwrap();
        let (file, flags) = (File::create(path).unwrap(), rustix::fs::FallocateFlags::empty());
        // The file system may need the last blocks for the list of the others.
        let _ = rustix::fs::fallocate(file, flags, 0, free.saturating_sub(free_bytes));
    }

    /// Fails if a live file has a link outside of the data.
    fn check_links(&self) {
        self.run(r#"test -z "$(find . -type f -printf '%i %n\n' | sort | uniq -c | awk '$1 != $3')""#);
    }

    fn step<T>(&self, point: &str, work: impl FnOnce(&Return<'_>) -> T) -> T {
        work(&Return { store: &self.store(), live: &self.open(CancellationToken::new()), point })
    }

    /// Takes each step of a return twice, as a new leader does.
    fn return_to(&self, point: &str, previous: &str) {
        let before = self.describe();
        for _ in 0..2 {
            self.prepare(point).unwrap();
            self.step(point, |step| step.set_aside(previous).unwrap());
        }
        assert_eq!(self.describe(), before, "only the replacement changes data");
        for _ in 0..2 {
            self.step(point, |step| step.replace(previous).unwrap());
            self.step(point, |step| step.set_aside(previous).unwrap());
        }
        self.check_links();
    }

    fn list(&self) -> Vec<String> {
        self.store().list().unwrap().into_iter().map(|point| point.name).collect()
    }

    fn count_used_mebibytes(&self) -> usize {
        rustix::fs::syncfs(File::open(&self.volumes).unwrap()).unwrap();
        let disk = rustix::fs::statvfs(&self.volumes).unwrap();
        ((disk.f_blocks - disk.f_bfree) * disk.f_frsize) as usize / MIB
    }

    fn describe(&self) -> BTreeMap<PathBuf, String> {
        let mut files = BTreeMap::new();
        describe(&self.data, Path::new(""), &mut HashMap::new(), &mut files);
        files
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        run(self.directory.path(), "umount --lazy disk");
    }
}

/// Describes everything that programs can see of the files, except inodes, link counts and ctimes.
fn describe(
    root: &Path,
    path: &Path,
    links: &mut HashMap<u64, PathBuf>,
    files: &mut BTreeMap<PathBuf, String>,
) {
    let full = if path.as_os_str().is_empty() { root.to_owned() } else { root.join(path) };
    let found = full.symlink_metadata().unwrap();
    let first = links.entry(found.ino()).or_insert_with(|| path.to_owned()).clone();
    let attributes = xattr::list(&full).unwrap().map(|name| (xattr::get(&full, &name).unwrap(), name));
    let attributes = std::collections::BTreeSet::from_iter(attributes);
    let content = found.is_file().then(|| {
        let is_sparse = found.blocks() * 512 < found.len() / 2;
        (blake3::hash(&fs::read(&full).unwrap()).to_hex().to_string(), is_sparse)
    });
    let numbers = (found.mode(), found.uid(), found.gid(), found.mtime(), found.mtime_nsec(), found.rdev());
    let target = fs::read_link(&full).ok();
    files.insert(path.to_owned(), format!("{numbers:?} {first:?} {attributes:?} {content:?} {target:?}"));
    if found.is_dir() {
        let mut names = Vec::from_iter(fs::read_dir(&full).unwrap().map(|entry| entry.unwrap().file_name()));
        names.sort();
        for name in names {
            describe(root, &path.join(name), links, files);
        }
    }
}

/// Returns a node with a database of 8 MiB, 70 MiB of uploads, and files of all kinds.
fn create_wiki(disk: Disk) -> Node {
    let node = Node::new(disk, 400);
    node.write("db/PG_VERSION", 3);
    node.write("db/base/1", 8 * MIB);
    for number in 0..10 {
        node.write(&format!("uploads/{number}"), 7 * MIB);
    }
    node.write("odd/tool", 1000);
    node.run(
        r#"cd odd; chown 7:8 tool; chmod 4751 tool; ln tool ../db/tool; ln ../uploads/9 picture; : > empty
        mkfifo pipe; ln pipe pipe2; mknod null c 1 3; ln -s $'/etc/\xff' link; echo a > $'\xfe\n*'
        truncate -s 3M sparse; echo end >> sparse; mkdir -m 500 closed"#,
    );
    xattr::set(node.data.join("uploads/4"), "user.kind", b"photo").unwrap();
    xattr::set(node.data.join("odd"), "user.kind", b"mixed").unwrap();
    node
}

/// Changes the wiki in all ways except by writing to an upload.
fn migrate(node: &Node) {
    node.tamper("db/base/1");
    node.write("db/base/2", MIB);
    xattr::remove(node.data.join("uploads/4"), "user.kind").unwrap();
    node.run(
        "mkdir media; mv uploads/[0-2] media; mv media photos; rm odd/picture odd/pipe odd/link; rmdir odd/closed
        mkdir odd/link; ln -s / odd/closed; echo text > odd/empty; ln uploads/5 uploads/00; chown -hR 999:999 .",
    );
}
