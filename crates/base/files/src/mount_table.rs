//! Reads the kernel's tables of mounts, `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Mount in the mount namespace of a process.
#[derive(Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// Mounted directory within its file system.
    pub root: String,
    /// Path at which it is mounted. It is exact even if it is not UTF-8, so that it can be unmounted.
    pub mount_point: PathBuf,
    /// Options of the mount, separated by commas.
    pub options: String,
    /// Type of the file system, such as `ext4`.
    pub fs_type: String,
    /// Device or server that contains the file system.
    pub source: String,
    /// Options of the file system, separated by commas.
    pub fs_options: String,
}

/// Returns the mounts that a process sees, in the order in which they were created. `process` is a process
/// id, `self` or `thread-self`.
///
/// # Errors
/// If the process does not exist.
pub fn read_mounts(process: &str) -> io::Result<Vec<MountEntry>> {
    let table = fs::read(format!("/proc/{process}/mountinfo"))?;
    Ok(parse_mounts(&table).collect())
}

/// Parses a table. Lines in another format are left out.
pub fn parse_mounts(table: &[u8]) -> impl Iterator<Item = MountEntry> {
    table.split(|byte| *byte == b'\n').filter_map(parse_mount)
}

/// Parses a line: id, parent, device, root, mount point, options, tags up to `-`, type, source, more options.
/// Returns `None` if a field is missing. An example:
///
/// ```text
/// 36 35 98:0 /data /mnt rw,noatime master:1 - ext4 /dev/sda1 rw
/// ```
fn parse_mount(line: &[u8]) -> Option<MountEntry> {
    let mut fields = line.split(|byte| *byte == b' ').skip(3);
    let root = decode_text(fields.next()?);
    let mount_point = PathBuf::from(OsString::from_vec(unescape(fields.next()?)));
    let options = decode_text(fields.next()?);
    let mut file_system = fields.skip_while(|field| !matches!(field, [b'-'])).skip(1);
    let fs_type = decode_text(file_system.next()?);
    let source = decode_text(file_system.next()?);
    let fs_options = decode_text(file_system.next()?);
    Some(MountEntry { root, mount_point, options, fs_type, source, fs_options })
}

fn decode_text(field: &[u8]) -> String {
    String::from_utf8_lossy(&unescape(field)).into_owned()
}

/// Decodes the kernel's octal escapes, such as `\040` for a space.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(field.len());
    loop {
        match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                decoded.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                field = rest;
            }
            [byte, rest @ ..] => {
                decoded.push(*byte);
                field = rest;
            }
            [] => return decoded,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::path::Path;

    use super::*;

    #[test]
    fn a_line_is_read() {
        // The kernel writes a space as `\040` and a backslash as `\134`.
        let line = br"36 35 98:0 /mnt1 /mnt\0402\134x rw,noatime master:1 shared:7 - ext3 /dev/root rw,sync";
        let expected = MountEntry {
            root: "/mnt1".to_owned(),
            mount_point: PathBuf::from(r"/mnt 2\x"),
            options: "rw,noatime".to_owned(),
            fs_type: "ext3".to_owned(),
            source: "/dev/root".to_owned(),
            fs_options: "rw,sync".to_owned(),
        };
        assert_eq!(parse_mount(line), Some(expected));
        assert_eq!(parse_mounts(b"nonsense\n\n1 2 - ext4\n").count(), 0);
    }

    #[test]
    fn a_mount_point_need_not_be_text() {
        let mount = parse_mount(b"1 2 0:3 / /a\xff rw - tmpfs  rw").unwrap();
        assert_eq!(mount.mount_point.as_os_str().as_bytes(), b"/a\xff");
        assert_eq!((mount.source.as_str(), mount.fs_options.as_str()), ("", "rw"));
    }

    #[test]
    fn this_process_has_a_root_mount() {
        assert!(read_mounts("self").unwrap().iter().any(|mount| mount.mount_point == Path::new("/")));
    }
}
