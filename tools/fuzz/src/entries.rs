//! Fuzz target for image layers: unpacking them must never change a file outside the target directory. The
//! input is a text that describes the entries of an archive, because almost every change to it gives another
//! valid archive. Each line is an entry: the letter of its type in tar, its name, a space, and its link
//! target or data.

use tar::{EntryType, Header};

use crate::sandbox;

/// Size of a tar header in bytes. The data of an entry is padded to a multiple of it.
const BLOCK_SIZE: usize = 512;

/// Creates an archive from the lines and unpacks it. Panics if this changes a file outside the target
/// directory.
pub fn check(data: &[u8]) {
    sandbox::unpack(&build_archive(data));
}

/// Returns the archive that the lines describe.
pub fn build_archive(lines: &[u8]) -> Vec<u8> {
    let mut tar = Vec::new();
    for line in lines.split(|byte| *byte == b'\n') {
        let Some((kind, rest)) = line.split_first() else { continue };
        let (name, value) = match rest.iter().position(|byte| *byte == b' ') {
            Some(space) => (&rest[..space], &rest[space + 1..]),
            None => (rest, &rest[rest.len()..]),
        };
        match kind {
            // A PAX record for the next entry, such as a long name, an attribute or the map of a sparse file.
            b'x' => append_entry(&mut tar, *kind, b"pax", b"", &pax_record(name, value)),
            // Entries with data: files, long names, long link targets, global PAX records and sparse files.
            b'0' | b'7' | b'L' | b'K' | b'g' | b'S' => append_entry(&mut tar, *kind, name, b"", value),
            // Links and other entries without data.
            _ => append_entry(&mut tar, *kind, name, value, b""),
        }
    }
    // Two empty blocks end an archive.
    tar.resize(tar.len() + 2 * BLOCK_SIZE, 0);
    tar
}

/// Appends an entry of the type `kind`. Names that are too long are truncated.
fn append_entry(tar: &mut Vec<u8>, kind: u8, name: &[u8], link: &[u8], data: &[u8]) {
    let mut header = Header::new_gnu();
    let old = header.as_old_mut();
    for (field, text) in [(&mut old.name, name), (&mut old.linkname, link)] {
        let length = text.len().min(field.len());
        field[..length].copy_from_slice(&text[..length]);
    }
    header.set_entry_type(EntryType::new(kind));
    header.set_size(data.len() as u64);
    // The set-user-ID bit and an owner other than root, so that both are restored too.
    header.set_mode(0o4755);
    header.set_uid(7);
    header.set_gid(7);
    header.set_mtime(1_000_000_000);
    header.set_cksum();
    tar.extend_from_slice(header.as_bytes());
    tar.extend_from_slice(data);
    tar.resize(tar.len().next_multiple_of(BLOCK_SIZE), 0);
}

/// Returns a PAX record, which starts with its own length.
fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let body = [b" ", key, b"=", value, b"\n"].concat();
    let mut length = body.len();
    while length != body.len() + length.to_string().len() {
        length = body.len() + length.to_string().len();
    }
    [length.to_string().as_bytes(), &body].concat()
}

/// Returns the fuzzer's first inputs: the kinds of entries that layers have, and known attempts to write
/// outside the target directory. The types are the type flags of tar: `0` is a file, `1` a hard link, `2` a
/// symbolic link, `3` a device, `5` a directory, `6` a FIFO. A file whose name starts with `.wh.` deletes a
/// file of a lower layer. `base` is a file of the lower layer, and `secret` and `outside/file` are files
/// outside the target directory.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        "5a/\n0a/f data\n1h a/f\n2s ../a/f\n3c\n6p\n0a/.wh.b\n0a/.wh..wh..opq",
        "xSCHILY.xattr.user.x y\n0f data\nxSCHILY.xattr.security.capability z\n0g data",
        "xGNU.sparse.map 0,4\nxGNU.sparse.size 9\n0f data",
        "xGNU.sparse.major 1\nxGNU.sparse.minor 0\nxGNU.sparse.name n\nxGNU.sparse.realsize 9\n0f data",
        "xpath a/b\nxlinkpath ../../outside\n2x y\nxmtime 1.5\nxsize 4\n0f data",
        "LL a/long/name\n0short data\nKK ../secret\n1short x",
        "2link ..\n0link/secret overwritten\n5link/\n0link/outside/file overwritten",
        "2link /proc/self/root\n0link/tmp/x overwritten\n1h link/secret",
        "2s ../secret\n1h s\n0h overwritten\n0s overwritten",
        "5a/\n2a/b ../outside\n0a/b/.wh.file\n0a/b/.wh..wh..opq",
        "1base base\n0base changed\n0.wh.base\n5base/",
        "0../secret overwritten\n0/etc/passwd x",
    ]
    .map(|lines| lines.as_bytes().to_vec())
    .to_vec()
}
