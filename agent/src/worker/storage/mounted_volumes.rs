//! Mounts the data of named volumes with `driver_opts` at their directories. The data is on a file server, on
//! another disk or in another directory. The options have the format of Docker's `local` driver.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use wharf_model::mask_mount_options;

use super::mounts::MountError;
use super::named_volumes::is_mounted;
use super::sightings::has_files;
use crate::spec::volume_data_dir;

/// Options that set a flag of the mount. The file system interprets all options that are in neither table.
const SET_FLAGS: [(&str, MsFlags); 13] = [
    ("bind", MsFlags::MS_BIND),
    ("rbind", MsFlags::MS_BIND.union(MsFlags::MS_REC)),
    ("ro", MsFlags::MS_RDONLY),
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
    ("relatime", MsFlags::MS_RELATIME),
    ("strictatime", MsFlags::MS_STRICTATIME),
    ("sync", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", MsFlags::MS_DIRSYNC),
    ("mand", MsFlags::MS_MANDLOCK),
];
/// Options that clear a flag of the mount.
const CLEARED_FLAGS: [(&str, MsFlags); 11] = [
    ("defaults", MsFlags::empty()),
    ("rw", MsFlags::MS_RDONLY),
    ("suid", MsFlags::MS_NOSUID),
    ("dev", MsFlags::MS_NODEV),
    ("exec", MsFlags::MS_NOEXEC),
    ("atime", MsFlags::MS_NOATIME),
    ("diratime", MsFlags::MS_NODIRATIME),
    ("norelatime", MsFlags::MS_RELATIME),
    ("nostrictatime", MsFlags::MS_STRICTATIME),
    ("async", MsFlags::MS_SYNCHRONOUS),
    ("nomand", MsFlags::MS_MANDLOCK),
];

/// Held while a volume is mounted anew, so that no task removes the mount that another one has just made.
static REMOUNTING: Mutex<()> = Mutex::new(());

/// Mounts the volumes that have `driver_opts` and are not mounted yet. Blocks. `volume_options` contains the
/// `driver_opts` by the volumes' names. `node` is the node's name, for messages.
pub(in crate::worker) fn mount_all(
    volumes: &Path,
    volume_options: &BTreeMap<String, BTreeMap<String, String>>,
    node: &str,
) -> Result<(), MountError> {
    for (name, options) in volume_options {
        let directory = volume_data_dir(volumes, name);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(MountError::io("create", &directory))?;
        let has_mount = || is_mounted(&directory).map_err(MountError::io("access", &directory));
        let remounting = is_replaced(&directory, options).then(|| REMOUNTING.lock());
        if remounting.is_some() && has_mount()? && is_replaced(&directory, options) {
            let unmounted = umount2(&directory, MntFlags::MNT_DETACH).map_err(io::Error::from);
            unmounted.map_err(MountError::io("unmount", &directory))?;
        }
        if !has_mount()? {
            let rejected = |failure: MountFailure| MountError::Rejected {
                reason: format!("volume {name}: {}", failure.reason),
                node: node.to_owned(),
                is_permanent: failure.is_permanent,
            };
            MountCall::new(options, resolve).and_then(|call| call.run(&directory)).map_err(rejected)?;
        }
    }
    Ok(())
}

/// Mounts the node's directory `path` at the `directory` of a volume for a snapshot, backup or restore,
/// unless it is mounted for tasks already. A container may have put a link into the path, so none is
/// followed. If the volume `is_used` by a task, a disk that was mounted later does not replace what the task
/// writes to. Blocks.
pub(super) fn mount_without_links(path: &str, directory: &Path, is_used: bool) -> io::Result<()> {
    let options = [("o", "bind"), ("device", path)].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let _remounting = REMOUNTING.lock();
    let has_mount = is_mounted(directory)?;
    let find_device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let is_covered =
        is_used && find_device(Path::new(path)).is_some_and(|now| Some(now) != find_device(directory));
    if has_mount && (is_covered || !is_replaced(directory, &BTreeMap::from(options))) {
        return Ok(());
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let source = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).map_err(|error| {
        io::Error::other(if error == rustix::io::Errno::LOOP {
            format!("the path {path} has a symbolic link: start a service with the volume first")
        } else {
            format!("cannot open the directory {path}: {error}; check that it exists on the node")
        })
    })?;
    if has_mount {
        umount2(directory, MntFlags::MNT_DETACH)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let opened = format!("/proc/self/fd/{}", source.as_raw_fd());
    Ok(mount(Some(opened.as_str()), directory, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Returns whether a volume with these options has to be mounted anew.
fn is_replaced(directory: &Path, options: &BTreeMap<String, String>) -> bool {
    let is_bind = options.get("o").is_some_and(|flags| flags == "bind");
    is_bind && options.get("device").is_some_and(|device| is_outdated(directory, Path::new(device)))
}

/// Returns whether a volume binds a directory that was deleted since, or whose `path` now has another
/// directory. An empty one on another file system does not replace files, because a disk may only have been
/// unmounted.
fn is_outdated(directory: &Path, path: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|bound| {
        let is_other = |now: fs::Metadata| {
            if now.dev() == bound.dev() {
                now.ino() != bound.ino()
            } else {
                has_files(path) || !has_files(directory)
            }
        };
        bound.nlink() == 0 || fs::metadata(path).is_ok_and(is_other)
    })
}

/// Returns whether the mount at a volume's `directory` has files that its `path` had, and is going to stay.
pub(super) fn keeps_files_of(directory: &Path, path: &Path) -> bool {
    is_mounted(directory).unwrap_or(false) && !is_outdated(directory, path) && has_files(directory)
}

/// Reason why a volume cannot be mounted.
#[derive(Debug, PartialEq, Eq)]
struct MountFailure {
    reason: String,
    /// Set if the volume or the node has to be changed first. Otherwise, the node tries again.
    is_permanent: bool,
}

/// Arguments of `mount(2)`.
#[derive(Debug, PartialEq, Eq)]
struct MountCall {
    /// Source of the mount, such as `/srv/data`, `/dev/sdb1` or `nas:/export`.
    device: Option<String>,
    fs_type: Option<String>,
    flags: MsFlags,
    /// Options for the file system, separated by commas.
    options_text: String,
    /// Address of the server of a network file system.
    server: Option<IpAddr>,
}

impl MountCall {
    /// Parses the options. The kernel does not resolve host names, so `resolve` does it for servers.
    fn new(
        options: &BTreeMap<String, String>,
        resolve: impl Fn(&str) -> io::Result<IpAddr>,
    ) -> Result<Self, MountFailure> {
        let value_of = |key: &str| options.get(key).map(String::as_str).filter(|value| !value.is_empty());
        let device = value_of("device");
        let fs_type = value_of("type").filter(|fs_type| *fs_type != "none");
        let options = split_options(value_of("o").unwrap_or_default(), fs_type.is_some_and(is_cifs));
        let (flags, mut fs_options) = parse_mount_options(options);
        let server = match fs_type {
            Some(fs_type) if is_remote(fs_type) => resolve_server(device, fs_type, &mut fs_options, resolve)?,
            _ => None,
        };
        let device = device.map(str::to_owned);
        let fs_type = fs_type.map(str::to_owned);
        Ok(MountCall { device, fs_type, flags, options_text: fs_options.join(","), server })
    }

    /// Mounts the volume at a directory.
    fn run(&self, directory: &Path) -> Result<(), MountFailure> {
        let none = None::<&str>;
        let device = self.device.as_deref();
        let fs_type = self.fs_type.as_deref();
        mount(device, directory, fs_type, self.flags, Some(self.options_text.as_str()))
            .map_err(|error| self.describe_failure(error))?;
        let other_flags = self.flags & !(MsFlags::MS_BIND | MsFlags::MS_REC);
        if self.flags.contains(MsFlags::MS_BIND) && !other_flags.is_empty() {
            // A bind mount takes other flags only when it is remounted.
            let flags = other_flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT;
            mount(none, directory, none, flags, none).map_err(|error| {
                // Without these flags, the mount is not the one that the user has requested, so it is
                // removed.
                let _ = umount2(directory, MntFlags::MNT_DETACH);
                self.describe_failure(error)
            })?;
        }
        Ok(())
    }

    /// Translates the kernel's error into a reason and the next step.
    fn describe_failure(&self, error: Errno) -> MountFailure {
        let device = self.device.as_deref().unwrap_or("nothing");
        let fs_type = self.fs_type.as_deref().unwrap_or("no type");
        let (reason, is_permanent) = match (error, self.server) {
            (Errno::ENOENT, None) => {
                // A new directory would let the service start without its data.
                let hint = "if it had data, mount its disk or bring it back; if it has moved with its project, \
                            remove the stack and this volume, which deletes no file, and apply at the new \
                            place; otherwise create it on the node";
                (format!("{device} does not exist (driver_opts.device): {hint}"), true)
            }
            (Errno::ENOENT, Some(server)) => (format!("the server {server} does not have {device}"), true),
            (Errno::ENODEV, _) => {
                let hint = "load its kernel module, or install the package that contains it";
                (format!("the kernel does not support the file system {fs_type}: {hint}"), true)
            }
            (Errno::ENOTBLK, _) => {
                (format!("{device} is not a block device: for a directory, use type: none and o: bind"), true)
            }
            (Errno::EINVAL, _) => {
                let options = mask_mount_options(&self.options_text);
                let options = format!("type {fs_type}, device {device}, options {options:?}");
                (format!("the kernel rejects driver_opts ({options}); see its log for details (dmesg)"), true)
            }
            // This is not permanent, because the export may be added on the server at any time.
            (Errno::EACCES | Errno::EPERM, Some(server)) => {
                (format!("the server {server} denies access to {device}: export it to this node"), false)
            }
            (_, Some(server)) => (format!("cannot mount {device} from {server}: {}", error.desc()), false),
            (_, None) => (format!("cannot mount {device}: {}", error.desc()), false),
        };
        MountFailure { reason, is_permanent }
    }
}

/// Resolves the server of a network file system, and puts its address into the option `addr`. The server is
/// named by that option, or else by the device. Returns `None` if neither names one.
fn resolve_server(
    device: Option<&str>,
    fs_type: &str,
    fs_options: &mut Vec<String>,
    resolve: impl Fn(&str) -> io::Result<IpAddr>,
) -> Result<Option<IpAddr>, MountFailure> {
    let addr_index = fs_options.iter().position(|option| option.starts_with("addr="));
    let host = match addr_index {
        Some(index) => fs_options[index].strip_prefix("addr="),
        None => device.and_then(|device| parse_server_name(device, fs_type)),
    };
    let Some(host) = host else { return Ok(None) };
    let server = resolve(host).map_err(|error| MountFailure {
        reason: format!("cannot resolve the server {host}: {error}"),
        is_permanent: false,
    })?;
    if let Some(index) = addr_index {
        fs_options.remove(index);
    }
    fs_options.push(format!("addr={server}"));
    Ok(Some(server))
}

/// Splits a list of mount options at the commas. For CIFS, two commas in a row are an escaped comma in a
/// value, which stays escaped for the kernel: `password=a,,b,ro` gives `password=a,,b` and `ro`.
fn split_options(list: &str, is_cifs: bool) -> Vec<String> {
    let mut options: Vec<String> = Vec::new();
    let mut follows_two_commas = false;
    for part in list.split(',') {
        match options.last_mut() {
            Some(option) if is_cifs && follows_two_commas => {
                option.push_str(",,");
                option.push_str(part);
                follows_two_commas = false;
            }
            Some(_) if is_cifs && part.is_empty() => follows_two_commas = true,
            _ if part.trim().is_empty() => {}
            _ => options.push(part.trim().to_owned()),
        }
    }
    options
}

/// Splits mount options into the flags of the mount and the options for the file system.
fn parse_mount_options(options: Vec<String>) -> (MsFlags, Vec<String>) {
    let find = |table: &[(&str, MsFlags)], option: &str| {
        table.iter().find(|(name, _)| *name == option).map(|(_, flag)| *flag)
    };
    let mut flags = MsFlags::empty();
    let mut fs_options = Vec::new();
    for option in options {
        if let Some(flag) = find(&SET_FLAGS, &option) {
            flags |= flag;
        } else if let Some(flag) = find(&CLEARED_FLAGS, &option) {
            flags &= !flag;
        } else {
            fs_options.push(option);
        }
    }
    (flags, fs_options)
}

fn is_remote(fs_type: &str) -> bool {
    fs_type.starts_with("nfs") || is_cifs(fs_type)
}

fn is_cifs(fs_type: &str) -> bool {
    matches!(fs_type, "cifs" | "smb3")
}

/// Returns the server in a device name such as `nas:/export`, `[fd00::1]:/export` or `//nas/share`. Returns
/// `None` if the name contains no server.
fn parse_server_name<'a>(device: &'a str, fs_type: &str) -> Option<&'a str> {
    let server = if fs_type.starts_with("nfs") {
        device.rsplit_once(":/")?.0
    } else {
        device.strip_prefix("//")?.split('/').next()?
    };
    Some(server.trim_start_matches('[').trim_end_matches(']')).filter(|server| !server.is_empty())
}

fn resolve(server: &str) -> io::Result<IpAddr> {
    let mut addresses = (server, 0).to_socket_addrs()?;
    addresses.next().map(|address| address.ip()).ok_or_else(|| io::ErrorKind::NotFound.into())
}

#[cfg(test)]
mod tests {
    use super::super::named_volumes::{delete_removed_data, list_mounts_below, mark_removed};
    use super::*;

    fn options(options: &[(&str, &str)]) -> BTreeMap<String, String> {
        options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn bind_mounts_and_tmpfs_are_mounted_once_and_their_source_is_never_deleted() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path().join("volumes");
        let source = dir.path().join("a source");
        fs::create_dir_all(&source).unwrap();
        fs::write(source.join("file"), "kept").unwrap();
        let bind = options(&[("type", "none"), ("o", "bind,ro"), ("device", source.to_str().unwrap())]);
        let memory = options(&[("type", "tmpfs"), ("o", "size=64k,noexec"), ("device", "tmpfs")]);
        let volume_options = [("bind".to_owned(), bind), ("memory".to_owned(), memory)].into();
        mount_all(&volumes, &volume_options, "a1").unwrap();
        // The volumes are mounted already, so this changes nothing.
        mount_all(&volumes, &volume_options, "a1").unwrap();
        let directory = volume_data_dir(&volumes, "bind");
        assert_eq!(fs::read_to_string(directory.join("file")).unwrap(), "kept");
        assert!(fs::write(directory.join("new"), "x").is_err(), "the volume is read-only");
        let memory = volume_data_dir(&volumes, "memory");
        assert!(fs::write(memory.join("large"), [0; 100_000]).is_err(), "the volume holds 64 KiB");
        assert_eq!(list_mounts_below(&volumes).unwrap().len(), 2);
        for name in ["bind", "memory"] {
            mark_removed(&volumes, name, None).unwrap();
        }
        delete_removed_data(&volumes);
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0);
        assert_eq!(fs::read_to_string(source.join("file")).unwrap(), "kept");
    }

    #[test]
    fn a_volume_follows_a_directory_that_was_replaced() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path().join("volumes");
        let source = dir.path().join("inbox");
        let bind = options(&[("type", "none"), ("o", "bind"), ("device", source.to_str().unwrap())]);
        let volume_options = [("inbox".to_owned(), bind)].into();
        for text in ["first", "second"] {
            fs::create_dir(&source).unwrap();
            fs::write(source.join("file"), text).unwrap();
            mount_all(&volumes, &volume_options, "a1").unwrap();
            assert_eq!(fs::read_to_string(volume_data_dir(&volumes, "inbox").join("file")).unwrap(), text);
            assert_eq!(list_mounts_below(&volumes).unwrap().len(), 1);
            fs::rename(&source, dir.path().join(text)).unwrap();
        }
        mark_removed(&volumes, "inbox", None).unwrap();
        delete_removed_data(&volumes);
    }

    #[test]
    fn failures_name_the_cause_and_the_next_step() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let fail = |list: &[(&str, &str)]| {
            let volume_options = [("v".to_owned(), options(list))].into();
            let error = mount_all(dir.path(), &volume_options, "a1").unwrap_err();
            assert!(error.is_permanent(), "{error}");
            error.to_string()
        };
        let missing = fail(&[("type", "none"), ("o", "bind"), ("device", "/srv/not-there")]);
        assert_eq!(
            missing,
            "node a1: volume v: /srv/not-there does not exist (driver_opts.device): if it had data, mount its \
             disk or bring it back; if it has moved with its project, remove the stack and this volume, which \
             deletes no file, and apply at the new place; otherwise create it on the node"
        );
        let unknown = fail(&[("type", "nosuchfs"), ("device", "/dev/null")]);
        assert!(unknown.contains("the kernel does not support the file system nosuchfs"), "{unknown}");
        let options = fail(&[("type", "tmpfs"), ("o", "sizee=1"), ("device", "tmpfs")]);
        assert!(options.contains("options \"sizee=1\""), "{options}");
        // The kernel rejects these options like wrong ones of CIFS, which not every kernel supports.
        let secret = fail(&[("type", "tmpfs"), ("o", "username=a,password=hunter2"), ("device", "tmpfs")]);
        assert!(secret.contains("options \"username=a,password=********\""), "{secret}");
    }

    #[test]
    fn server_names_are_replaced_by_addresses() {
        let resolve = |server_name: &str| match server_name {
            "nas" => Ok(IpAddr::from([10, 0, 0, 5])),
            address => address.parse().map_err(io::Error::other),
        };
        // Type, device, options, and the options that the file system gets. Options that set flags of the
        // mount are not among these, and `atime` clears the flag that `noatime` sets.
        let table = [
            ("nfs", ":/export", "addr=nas,nfsvers=4,soft,rw", "nfsvers=4,soft,addr=10.0.0.5"),
            ("nfs4", "nas:/export", "", "addr=10.0.0.5"),
            ("nfs", "[fd00::1]:/export", "nolock", "nolock,addr=fd00::1"),
            ("cifs", "//nas/share", "username=a,uid=1000", "username=a,uid=1000,addr=10.0.0.5"),
            ("cifs", "//nas/share", "ro,rw,password=a,,b,,,uid=1", "password=a,,b,,,uid=1,addr=10.0.0.5"),
            ("nfs", "nas:/export", "soft,, nolock,", "soft,nolock,addr=10.0.0.5"),
            ("ext4", "/dev/sdb1", "discard,noatime,atime", "discard"),
        ];
        for (fs_type, device, o, expected) in table {
            let call = MountCall::new(&options(&[("type", fs_type), ("device", device), ("o", o)]), resolve)
                .unwrap();
            assert_eq!(
                (call.options_text.as_str(), call.flags),
                (expected, MsFlags::empty()),
                "{fs_type} {device}"
            );
        }
        let unknown = options(&[("type", "nfs"), ("device", "nobody:/x")]);
        let failure = MountCall::new(&unknown, resolve).unwrap_err();
        assert!(failure.reason.contains("cannot resolve the server nobody") && !failure.is_permanent);
    }
}
