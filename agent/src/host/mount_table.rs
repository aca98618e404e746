//! Reads the kernel's tables of mounts, `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).

use std::fs;
use std::io;

/// Mount in the mount namespace of a process.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MountEntry {
    /// Mounted directory within its file system.
    pub(crate) root: String,
    /// Path at which it is mounted.
    pub(crate) mount_point: String,
    /// Options, separated by commas.
    pub(crate) options: String,
    /// Type of the file system, such as `ext4`.
    pub(crate) fs_type: String,
    /// Device or server that contains the file system.
    pub(crate) source: String,
}

/// Returns the mounts that a process sees, in the order in which they were created. `process` is a process id
/// or `self`.
///
/// # Errors
/// If the process does not exist.
pub(crate) fn read_mounts(process: &str) -> io::Result<Vec<MountEntry>> {
    let table = fs::read(format!("/proc/{process}/mountinfo"))?;
    Ok(parse_mounts(&String::from_utf8_lossy(&table)).collect())
}

/// Parses a table. Lines in another format are left out.
pub(crate) fn parse_mounts(table: &str) -> impl Iterator<Item = MountEntry> {
    table.lines().filter_map(parse_mount)
}

/// Parses a line: id, parent, device, root, mount point, options, tags up to `-`, type, source, more options.
/// Returns `None` if a field is missing. An example:
///
/// ```text
/// 36 35 98:0 /data /mnt rw,noatime master:1 - ext4 /dev/sda1 rw
/// ```
fn parse_mount(line: &str) -> Option<MountEntry> {
    let (fields, file_system) = line.split_once(" - ")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let mut file_system = file_system.split(' ');
    Some(MountEntry {
        root: unescape(fields.get(3)?),
        mount_point: unescape(fields.get(4)?),
        options: (*fields.get(5)?).to_owned(),
        fs_type: file_system.next()?.to_owned(),
        source: unescape(file_system.next()?),
    })
}

/// Decodes the kernel's octal escapes, such as `\040` for a space.
fn unescape(text: &str) -> String {
    String::from_utf8_lossy(&wharf_image::rootfs::mounts::unescape_mount_field(text.as_bytes())).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read() {
        // The kernel writes a space as `\040` and a backslash as `\134`.
        let line = r"36 35 98:0 /mnt1 /mnt\0402\134x rw,noatime master:1 shared:7 - ext3 /dev/root rw,errors=continue";
        let mount = parse_mount(line).unwrap();
        assert_eq!((mount.root.as_str(), mount.mount_point.as_str()), ("/mnt1", r"/mnt 2\x"));
        assert_eq!(
            (mount.fs_type.as_str(), mount.source.as_str(), mount.options.as_str()),
            ("ext3", "/dev/root", "rw,noatime")
        );
        assert_eq!(parse_mounts("nonsense\n1 2 - ext4\n").count(), 0);
    }

    #[test]
    fn this_process_has_a_root_mount() {
        assert!(read_mounts("self").unwrap().iter().any(|mount| mount.mount_point == "/"));
    }
}
