//! The *store* of a standby unit: a btrfs in a file, on a loop device. All functions block.
//!
//! ```text
//! UNIT/btrfs.img
//! UNIT/mount/live/VOLUME     the data that tasks use; `live` is a subvolume
//! UNIT/mount/<32 hex digits> read-only snapshots of `live`, for `btrfs send` and from `btrfs receive`
//! UNIT/mount/compared        the content of one of them, while it is compared with the other node
//! ```
//!
//! The size of the file follows the free space of the node's disk (`space`).

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, IFlags, StatVfsMountFlags, fallocate, ioctl_setflags, statvfs};
use wharf_files::if_exists;
use wharf_files::mount_table::read_mounts;

use super::Claim;
use super::digest::{Reading, Scan, Scope};
use super::size_limit::SizeLimit;
use super::space::Space;

// The following names are stored on the disks of nodes, so they stay the same in all versions.
const IMAGE_FILE: &str = "btrfs.img";
const MOUNT_DIR: &str = "mount";
const LIVE: &str = "live";
const COMPARED: &str = "compared";
/// Directory with the subvolumes of former copies (`former`).
pub(super) const KEPT: &str = "kept";

/// `nodiscard`, because the loop device would turn discards into holes in the file.
const MOUNT_OPTIONS: &str = "loop,noatime,nodiscard";
/// Flags of the store's mount. Another node can create any file here through `btrfs receive`, so symbolic
/// links, devices and programs are disabled.
const RESTRICTIONS: MsFlags =
    MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW | libc::MS_NODEV | libc::MS_NOSUID | libc::MS_NOEXEC);
/// Omitted argument of `mount`.
pub(super) const NONE: Option<&str> = None;
const PROGRAMS: [&str; 4] = ["btrfs", "mkfs.btrfs", "losetup", "mount"];
/// Number of the inode at the root of each subvolume.
const SUBVOLUME_INODE: u64 = 256;
/// Transaction number that no file system reaches. With it, `btrfs subvolume find-new` lists no files and
/// prints only the latest transaction.
const NO_TRANSACTION: &str = "999999999999999";

/// Size of a block of metadata in a new store. Each `fsync` writes several of them, so this is half of the
/// default. With 4 KiB, the longest symbolic links and extended attributes of ext4 would not fit.
const NODE_SIZE: libc::c_long = 8 << 10;
/// Size of the file of a new store.
pub(super) const FIRST_SIZE: u64 = 256 << 20;
/// A tenth of the node's disk is kept free, but at most this number of bytes.
const MAX_RESERVE: u64 = 1 << 30;

/// Returns whether this node can keep stores. The check also works before the modules for btrfs and loop
/// devices are loaded, because their device files already exist then.
pub(crate) fn is_supported() -> bool {
    let is_writable = |path: &str| rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
    is_writable("/dev/btrfs-control")
        && is_writable("/dev/loop-control")
        && PROGRAMS.iter().all(|name| find_program(name).is_some())
}

fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    directories.map(|directory| directory.join(name)).find(|program| program.is_file())
}

pub(super) fn create_command(program: &str, words: &[&str], paths: &[&Path]) -> Command {
    let mut command = Command::new(find_program(program).unwrap_or_else(|| program.into()));
    // The environment may contain secrets, such as a join token.
    command.env_clear().stdin(Stdio::null()).args(words).args(paths);
    command
}

/// Runs a program with some words and then some paths as arguments, and returns its output.
pub(super) fn run(program: &str, words: &[&str], paths: &[&Path]) -> io::Result<String> {
    let name = || format!("{program} {}", words.join(" "));
    let output = create_command(program, words, paths).output();
    let output = output.map_err(|error| io::Error::other(format!("cannot run {}: {error}", name())))?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{}: {}",
            name(),
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the highest version of streams that this node can send and receive. Version 1 sends a punched hole
/// as zeros. A store must be mounted, so that the kernel has loaded btrfs.
pub(super) fn find_stream_version() -> u32 {
    static VERSION: OnceLock<u32> = OnceLock::new();
    *VERSION.get_or_init(|| {
        let kernel = fs::read_to_string("/sys/fs/btrfs/features/send_stream_version").unwrap_or_default();
        // The text begins like `btrfs-progs v6.2`. Before 6.1, the program can fail at the flags of a file.
        let programs = run("btrfs", &["--version"], &[]).unwrap_or_default();
        let parts = programs.split(|c: char| !c.is_ascii_digit());
        let release: Vec<u32> = parts.filter_map(|part| part.parse().ok()).take(2).collect();
        let is_known =
            kernel.trim().parse::<u32>().is_ok_and(|version| version >= 2) && release >= vec![6, 1];
        if is_known { 2 } else { 1 }
    })
}

/// Returns the free bytes of the disk of `directory`, minus a reserve for the node's containers.
pub(super) fn count_spare_bytes(directory: &Path) -> io::Result<u64> {
    let disk = statvfs(directory)?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 10).min(MAX_RESERVE);
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve))
}

pub(super) fn describe_full_disk(bytes: u64) -> io::Error {
    io::Error::other(format!("its disk lacks the space for a copy of {} MiB: free some space", bytes >> 20))
}

/// Returns whether a text can be the name of a snapshot.
pub(super) fn is_snapshot_name(name: &str) -> bool {
    name.len() == 32 && name.chars().all(|c| c.is_ascii_hexdigit())
}

/// Deletes a subvolume, a directory or a file, if it exists. Follows no link.
pub(super) fn delete(path: &Path) -> io::Result<()> {
    match if_exists(fs::symlink_metadata(path))? {
        None => Ok(()),
        Some(found) if !found.is_dir() => fs::remove_file(path),
        // `subvolume delete` is fast, but fails if a container has created nested subvolumes. The next arm
        // handles that.
        Some(found)
            if found.ino() == SUBVOLUME_INODE && run("btrfs", &["subvolume", "delete"], &[path]).is_ok() =>
        {
            Ok(())
        }
        Some(_) => wharf_image::remove_tree(path),
    }
}

pub(super) struct Store {
    directory: PathBuf,
    /// Loop device; `None` until the file system is mounted.
    device: Mutex<Option<PathBuf>>,
    limit: Mutex<SizeLimit>,
    space: Mutex<Space>,
    /// Latest scan of `COMPARED`.
    scan: Mutex<Option<Scan>>,
}

impl Store {
    pub(super) fn new(directory: PathBuf) -> Self {
        Store {
            directory,
            device: Mutex::default(),
            limit: Mutex::default(),
            space: Mutex::default(),
            scan: Mutex::default(),
        }
    }

    /// Returns the directory of the unit, which is on the same file system as the directories of the volumes.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn root(&self) -> PathBuf {
        self.directory.join(MOUNT_DIR)
    }

    pub(super) fn live(&self) -> PathBuf {
        self.root().join(LIVE)
    }

    pub(super) fn locate_snapshot(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    pub(super) fn exists(&self) -> bool {
        self.directory.join(IMAGE_FILE).exists()
    }

    /// Returns whether the store has no file, and this agent has not mounted one.
    pub(super) fn is_missing(&self) -> bool {
        !self.exists() && self.device.lock().is_none()
    }

    /// Mounts the file system, unless that was done. Creates it if it is missing.
    pub(super) fn mount(&self) -> io::Result<()> {
        let mut device = self.device.lock();
        if device.is_some() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.root())?;
        let image = self.directory.join(IMAGE_FILE);
        let root = self.root().canonicalize()?;
        let is_new = !self.exists();
        if is_new {
            create_image(&image)?;
        }
        let find_device = || -> io::Result<Option<PathBuf>> {
            let mount = read_mounts("self")?.into_iter().rfind(|mount| mount.mount_point == root);
            Ok(mount.map(|mount| mount.source.into()))
        };
        if find_device()?.is_none() {
            // The program `mount` reuses a loop device that is still attached to the file, so two instances
            // of btrfs never write to it.
            run("mount", &["-t", "btrfs", "-o", MOUNT_OPTIONS], &[&image, &root])?;
        }
        let found =
            find_device()?.ok_or_else(|| io::Error::other(format!("{} is not mounted", root.display())))?;
        // Older versions of the program `mount` do not know all of these flags, so they are set with the
        // system call.
        mount(NONE, &root, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | RESTRICTIONS, NONE)?;
        // Direct I/O keeps the data from being cached twice. That is only an optimization, so a failure is
        // ignored.
        let _ = run("losetup", &["--direct-io=on"], &[&found]);
        if is_new {
            // A second copy of the metadata would double the writes of each `fsync`. `mkfs.btrfs` could omit
            // it, but then leaves so little room for metadata that a full store can make no snapshot. After a
            // failure, the store is only slower.
            let _ = run("btrfs", &["balance", "start", "--force", "-mconvert=single,soft"], &[&root]);
        }
        *device = Some(found);
        Ok(())
    }

    /// Returns whether btrfs refuses all writes. It does that after an I/O error, or if it has found no space
    /// in the middle of a transaction, until it is mounted again.
    pub(super) fn is_read_only(&self) -> bool {
        statvfs(self.root()).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    pub(super) fn unmount(&self) -> io::Result<()> {
        // Its open files would keep the file system in use.
        *self.scan.lock() = None;
        let mut device = self.device.lock();
        if device.is_some() {
            umount2(&self.root(), MntFlags::MNT_DETACH)?;
            *device = None;
            *self.space.lock() = Space::default();
        }
        self.limit.lock().forget();
        Ok(())
    }

    /// Unmounts the file system, and deletes it.
    pub(super) fn destroy(&self) -> io::Result<()> {
        self.unmount()?;
        if_exists(fs::remove_file(self.directory.join(IMAGE_FILE))).map(drop)
    }

    /// Sets or removes the size limit of `live`. The node that writes has to repeat this call regularly,
    /// because it also repairs the quota groups.
    pub(super) fn set_limit(&self, bytes: Option<u64>) -> io::Result<()> {
        let mut limit = self.limit.lock();
        limit.set(&self.live(), bytes)?;
        limit.maintain(&self.live())
    }

    /// Removes the size limit, and keeps `set_limit` from setting it while the result exists.
    pub(super) fn suspend_limit(&self) -> io::Result<Claim> {
        self.limit.lock().suspend(&self.live())
    }

    /// Deletes what an interrupted restore of feature level 9 or earlier has left. It counts towards the
    /// limit.
    pub(super) fn delete_staged(&self, name: &str) -> io::Result<()> {
        delete(&self.live().join(format!(".restore-{name}")))
    }

    /// Lets btrfs free the space of deleted snapshots now, instead of within half a minute.
    pub(super) fn reclaim_space(&self) -> io::Result<()> {
        run("btrfs", &["filesystem", "sync"], &[&self.root()]).map(drop)
    }

    /// Fits the file system to the free space of the node's disk. Fails if `bytes` more do not fit. A small
    /// `size_limit` of its volumes needs less space ahead.
    pub(super) fn grow(&self, bytes: u64, size_limit: Option<u64>) -> io::Result<()> {
        let device = self.device.lock();
        let Some(device) = device.as_deref() else { return Ok(()) };
        self.space.lock().adjust(&self.directory.join(IMAGE_FILE), device, &self.root(), size_limit)?;
        let found = statvfs(self.root())?;
        if found.f_bavail.saturating_mul(found.f_frsize) < bytes {
            return Err(describe_full_disk(bytes));
        }
        Ok(())
    }

    /// Writes all data to the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(nix::unistd::syncfs(File::open(self.root())?)?)
    }

    pub(super) fn has_live(&self) -> bool {
        fs::symlink_metadata(self.live()).is_ok()
    }

    pub(super) fn has_snapshot(&self, name: &str) -> bool {
        let found = fs::symlink_metadata(self.locate_snapshot(name));
        is_snapshot_name(name) && found.is_ok_and(|found| found.is_dir() && found.ino() == SUBVOLUME_INODE)
    }

    /// Creates `live`, empty or with the content of a snapshot.
    pub(super) fn create_live(&self, snapshot: Option<&str>) -> io::Result<()> {
        self.limit.lock().forget();
        match snapshot {
            Some(name) => {
                run("btrfs", &["subvolume", "snapshot"], &[&self.locate_snapshot(name), &self.live()])
            }
            None => run("btrfs", &["subvolume", "create"], &[&self.live()]),
        }?;
        self.sync()
    }

    /// Makes a snapshot of `live`. Returns its name, and the number of the transaction up to which it has all
    /// changes.
    pub(super) fn create_snapshot(&self) -> io::Result<(String, u64)> {
        let name = self.name_next_round()?;
        let path = self.locate_snapshot(&name);
        run("btrfs", &["subvolume", "snapshot", "-r"], &[&self.live(), &path])?;
        // A snapshot has only an empty directory in the place of a nested subvolume. The copy would lack that
        // data, so this is an error.
        let nested = run("btrfs", &["subvolume", "list", "-o"], &[&self.live()])?;
        if let Some((_, inner)) = nested.lines().find_map(|line| line.split_once(" path live/")) {
            return Err(io::Error::other(format!(
                "{inner} is a subvolume of btrfs, which a copy would lack: replace it by a directory"
            )));
        }
        Ok((name, read_creation(&path)?))
    }

    /// Returns whether `live` was changed after a transaction.
    pub(super) fn has_changed_since(&self, transaction: u64) -> io::Result<bool> {
        Ok(read_transaction(&self.live())? > transaction)
    }

    /// Starts to compute the digest of a snapshot, unless that was done. Returns the result once there is
    /// one. The snapshot may be deleted after the first call.
    pub(super) fn scan(&self, snapshot: &str, scope: Scope) -> io::Result<Option<Reading>> {
        let mut scan = self.scan.lock();
        if let Some(known) = scan.as_ref().filter(|known| known.snapshot == snapshot && known.scope == scope)
        {
            return Ok(known.read());
        }
        if !self.has_snapshot(snapshot) {
            return Err(io::Error::other("the snapshot to compare is gone"));
        }
        *scan = None;
        let compared = self.root().join(COMPARED);
        delete(&compared)?;
        // A new subvolume has nothing in the page cache, so the scan reads the disk. It is writable, because
        // `btrfs receive` could take a read-only one for the base of a stream.
        run("btrfs", &["subvolume", "snapshot"], &[&self.locate_snapshot(snapshot), &compared])?;
        *scan = Some(Scan::start(snapshot, scope, &compared)?);
        Ok(None)
    }

    /// Deletes everything at the top of the file system, except for `live`, `kept`, the given snapshot, and
    /// what a scan is reading.
    pub(super) fn keep_only(&self, snapshot: Option<&str>) -> io::Result<()> {
        let is_scanning = self.scan.lock().as_ref().is_some_and(|scan| scan.read().is_none());
        for entry in fs::read_dir(self.root())? {
            let entry = entry?;
            if entry.file_name() == KEPT || (is_scanning && entry.file_name() == COMPARED) {
                continue;
            }
            if entry.file_name() != LIVE && snapshot.map(OsStr::new) != Some(entry.file_name().as_os_str()) {
                delete(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Returns the command that prints a snapshot, or its difference from `base`. The stream has the highest
    /// version that this node knows, up to `max_version`.
    pub(super) fn create_sender(&self, name: &str, base: Option<&str>, max_version: u32) -> Command {
        let mut command = create_command("btrfs", &["-q", "send"], &[]);
        if let Some(base) = base {
            command.arg("-p").arg(self.locate_snapshot(base));
        }
        if max_version.min(find_stream_version()) >= 2 {
            command.args(["--proto", "2"]);
        }
        command.arg(self.locate_snapshot(name));
        command
    }

    /// Returns the command that reads the output of `btrfs send`. It chroots into the top of this file
    /// system, so neither paths nor links lead out of it. With a subdirectory as its root, the program would
    /// keep a descriptor of a directory outside of that root.
    pub(super) fn create_receiver(&self) -> Command {
        create_command("btrfs", &["-q", "receive", "--chroot", "-e"], &[&self.root()])
    }
}

/// Returns the number of the last transaction that has changed a subvolume. `btrfs subvolume find-new` first
/// commits all cached changes, and prints the number as its last word.
fn read_transaction(subvolume: &Path) -> io::Result<u64> {
    let output = run("btrfs", &["subvolume", "find-new"], &[subvolume, Path::new(NO_TRANSACTION)])?;
    let number = output.split_whitespace().next_back().and_then(|word| word.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("btrfs subvolume find-new has printed {output:?}")))
}

/// Returns the number of the transaction that has created a snapshot. Its last transaction can be a later
/// one, whose writes to `live` it lacks: the kernel removes from it the deleted files that are still open.
fn read_creation(snapshot: &Path) -> io::Result<u64> {
    let output = run("btrfs", &["subvolume", "show"], &[snapshot])?;
    let text = output.lines().find_map(|line| line.trim().strip_prefix("Gen at creation:"));
    let number = text.and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| io::Error::other(format!("btrfs subvolume show has printed {output:?}")))
}

/// Creates the file with an empty btrfs. It gets its final name only when it is complete.
fn create_image(image: &Path) -> io::Result<()> {
    if count_spare_bytes(wharf_files::parent(image))? < FIRST_SIZE {
        return Err(describe_full_disk(FIRST_SIZE));
    }
    let unfinished = image.with_extension("new");
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    // If the node's own disk has btrfs, copy-on-write would need new space there for each write, so it is
    // turned off. Other file systems refuse the flag.
    let _ = ioctl_setflags(&file, IFlags::NOCOW);
    fallocate(&file, FallocateFlags::empty(), 0, FIRST_SIZE)?;
    // Many kernels refuse blocks that are smaller than a page of memory.
    let node_size = NODE_SIZE.max(sysconf(SysconfVar::PAGE_SIZE)?.unwrap_or_default()).to_string();
    run("mkfs.btrfs", &["--quiet", "--nodiscard", "--nodesize", &node_size], &[&unfinished])?;
    file.sync_all()?;
    fs::rename(&unfinished, image)?;
    wharf_files::sync_parent(image)
}
