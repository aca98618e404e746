//! Mount namespace in which restic, the program that makes backups of volumes, runs.
//!
//! restic runs as root, and walks and restores files by their paths. Symbolic links could lead it to other
//! files of the node: a container can replace a directory of its volume with a link during a backup, and
//! whoever can write to a repository chooses the links of a restore. The namespace prevents that in two ways:
//!
//! * The volume and the repository are mounted with `nosymfollow`.
//! * Of the node's other files, restic sees only its cache and what programs need to run.

use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{Uid, User, chdir, pivot_root};
use rustix::fs::{CWD, FileType, fstat, statvfs};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use tokio::process::Command;
use wharf_files::if_exists;
use wharf_files::mount_table::read_mounts;
use wharf_image::rootfs::mounts::make_mounts_read_only;
use wharf_replicated::backup::Repository;
use wharf_runtime::namespace_thread::run_on_new_thread;

/// Programs, libraries, devices, and the settings for host names and TLS. Each system has only some of them.
#[rustfmt::skip]
const SYSTEM_PATHS: [&str; 29] = [
    "/bin", "/lib", "/lib64", "/nix/store", "/sbin", "/usr",
    "/dev/null", "/dev/random", "/dev/urandom", "/dev/zero",
    "/etc/alternatives", "/etc/group", "/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/passwd", "/etc/static",
    "/etc/gai.conf", "/etc/host.conf", "/etc/hosts", "/etc/resolv.conf", "/etc/services", "/run/avahi-daemon",
    "/etc/ca-certificates", "/etc/crypto-policies", "/etc/pki", "/etc/ssl", "/var/lib/ca-certificates",
    // NSS modules of systemd look up hosts and users here.
    "/run/systemd/resolve", "/run/systemd/userdb",
];
/// Directory of the files with secrets. It exists only in the namespace, and in memory.
const SECRETS_DIR: &str = "/.secrets";
/// Free space below which restic's cache and temporary files are in memory. A full disk is when a backup is
/// needed most.
const MIN_CACHE_SPACE: u64 = 256 << 20;
/// Omitted argument of `mount`.
const NONE: Option<&str> = None;

/// Files that restic may use for a repository.
#[derive(Clone, Default)]
pub(super) struct Confinement {
    cache: PathBuf,
    /// Directory of the repository, if it is on this node.
    repository: Option<PathBuf>,
    /// Paths that restic may read if they exist.
    readable: Vec<PathBuf>,
    /// Contents of files by their paths.
    secrets: Vec<(String, Vec<u8>)>,
}

impl Confinement {
    /// Lists the files for the repository at `location`.
    pub(super) fn new(kind: &Repository, location: &str, cache: &Path) -> Self {
        let mut readable = SYSTEM_PATHS.map(PathBuf::from).to_vec();
        let list_paths = |variable| {
            let paths = std::env::var_os(variable).unwrap_or_default();
            std::env::split_paths(&paths).collect::<Vec<_>>()
        };
        for program in ["restic", "ssh"] {
            let mut paths = list_paths("PATH").into_iter().map(|directory| directory.join(program));
            readable.extend(paths.find(|path| path.is_file()));
        }
        readable.extend(["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().flat_map(list_paths));
        // Without secrets for a server, restic and ssh use the settings of the agent's user.
        let home = User::from_uid(Uid::current()).ok().flatten().map(|user| user.dir);
        let homes = home.into_iter().chain(list_paths("HOME"));
        match kind {
            Repository::Directory => {}
            Repository::S3 => readable.extend(homes.flat_map(|home| [home.join(".aws"), home.join(".mc")])),
            Repository::Sftp { .. } => {
                readable.extend(homes.map(|home| home.join(".ssh")).chain(["/etc/ssh".into()]));
            }
        }
        let repository = (*kind == Repository::Directory).then(|| location.into());
        Confinement { cache: cache.to_owned(), repository, readable, secrets: Vec::new() }
    }

    /// Adds a file with a secret, and returns its path for restic.
    pub(super) fn add_secret(&mut self, content: &[u8]) -> String {
        let path = format!("{SECRETS_DIR}/{}", self.secrets.len());
        self.secrets.push((path.clone(), content.to_vec()));
        path
    }

    /// Makes a command run in a namespace of its own. `directory` contains the files to back up or receives
    /// the restored files, and becomes the command's working directory.
    pub(super) async fn confine(&self, command: &mut Command, directory: Option<&Path>) -> io::Result<()> {
        let working_dir = CString::new(directory.unwrap_or(Path::new("/")).as_os_str().as_bytes())?;
        let confinement = self.clone();
        let directory = directory.map(Path::to_owned);
        // The thread ends up in the new namespace, so it must not be one of tokio's.
        let create = move || run_on_new_thread(|| confinement.create_namespace(directory.as_deref()));
        let namespace = tokio::task::spawn_blocking(create).await??;
        // The namespace's root directory is in memory, so restic's large temporary files go to the cache on
        // disk.
        command.env("TMPDIR", &self.cache);
        // SAFETY: The closure makes two system calls, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                setns(&namespace, CloneFlags::CLONE_NEWNS)?;
                Ok(rustix::process::chdir(working_dir.as_c_str())?)
            });
        }
        Ok(())
    }

    /// Moves the calling thread to a new namespace with only these files, and returns the namespace.
    fn create_namespace(&self, directory: Option<&Path>) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.cache)?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        let namespace = File::open("/proc/thread-self/ns/mnt")?;

        // While the node's files are still visible, open everything that restic may use.
        let mut mount_trees = Vec::new();
        let mut files = Vec::new();
        for path in self.select_readable() {
            // Non-executable files are copied, not mounted: programs replace files such as /etc/resolv.conf
            // at any time, and the kernel refuses to mount a replaced file. Executables are mounted, because
            // a copy could not be executed while a forked child still has it open for writing.
            if fs::metadata(&path).is_ok_and(|found| found.is_file() && found.mode() & 0o111 == 0) {
                let file = if_exists(File::open(&path)).map_err(add_path_to_error(&path))?;
                files.extend(file.map(|file| (path, file)));
                continue;
            }
            let copy = copy_mounts(&path).map_err(add_path_to_error(&path))?;
            make_mounts_read_only(copy.as_fd()).map_err(add_path_to_error(&path))?;
            mount_trees.push((path, copy));
        }
        let disk = statvfs(&self.cache)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= MIN_CACHE_SPACE {
            mount_trees.push((self.cache.clone(), copy_mounts(&self.cache)?));
        }
        for path in self.repository.as_deref().into_iter().chain(directory) {
            mount_trees.push((path.to_owned(), copy_without_links(path).map_err(add_path_to_error(path))?));
        }
        // Parents are mounted first, so that they do not hide the mounts below them.
        mount_trees.sort_by(|first, second| first.0.cmp(&second.0));
        // Switch to an empty tmpfs as the root; any directory can serve as its mount point. The old root ends
        // up on top of it, and is unmounted: see pivot_root(2).
        mount(Some("restic"), &self.cache, Some("tmpfs"), MsFlags::empty(), Some("mode=700"))?;
        chdir(&self.cache)?;
        pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        chdir("/")?;
        // Populate the new root.
        fs::create_dir_all(&self.cache)?;
        for (path, file) in &files {
            write_file(file, path).map_err(add_path_to_error(path))?;
        }
        for (path, copy) in &mount_trees {
            attach(copy, path).map_err(add_path_to_error(path))?;
        }
        for (path, content) in &self.secrets {
            write_file(content.as_slice(), Path::new(path))?;
        }
        Ok(namespace)
    }

    /// Returns the readable paths that exist and the targets of their links, without paths that lie below
    /// another listed path.
    fn select_readable(&self) -> Vec<PathBuf> {
        let absolute = self.readable.iter().filter(|path| path.is_absolute());
        let existing = absolute.filter_map(|path| Some([path.canonicalize().ok()?, path.clone()]));
        let mut paths: Vec<PathBuf> = existing.flatten().collect();
        paths.sort();
        paths.dedup_by(|path, earlier| path.starts_with(earlier));
        paths
    }
}

/// Copies the mounts at and below a path.
fn copy_mounts(path: &Path) -> io::Result<OwnedFd> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, path, flags)?)
}

/// Copies the mounts at and below a directory. In the copy, symbolic links are not followed, devices cannot
/// be opened, and programs cannot be executed.
fn copy_without_links(directory: &Path) -> io::Result<OwnedFd> {
    let directory = directory.canonicalize()?;
    mount(Some(&directory), &directory, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
    // Each mount is remounted separately. `mount_setattr` could change all at once, but knows `nosymfollow`
    // only since Linux 5.14.
    let no_links = MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW);
    let limits = no_links | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    for entry in read_mounts("thread-self")? {
        let mount_point = entry.mount_point.as_path();
        if mount_point.starts_with(&directory) {
            let mut flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | limits;
            // A remount replaces all flags, so a read-only mount would otherwise become writable.
            flags.set(MsFlags::MS_RDONLY, entry.options.split(',').any(|option| option == "ro"));
            mount(NONE, mount_point, NONE, flags, NONE)?;
        }
    }
    copy_mounts(&directory)
}

fn write_file(mut content: impl io::Read, path: &Path) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    io::copy(&mut content, &mut file).map(drop)
}

/// Mounts a result of `copy_mounts` at `path`, and creates the mount point first.
fn attach(copy: &OwnedFd, path: &Path) -> io::Result<()> {
    if FileType::from_raw_mode(fstat(copy)?.st_mode) == FileType::Directory {
        fs::create_dir_all(path)?;
    } else {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        File::create(path)?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
    Ok(move_mount(copy, "", CWD, path, flags)?)
}

/// Returns a function that adds a path to an error.
fn add_path_to_error(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{}: {error}", path.display()))
}
