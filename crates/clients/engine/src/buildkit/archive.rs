//! Encodes and sends the input of a build to the node that runs it. BuildKit's clients send each file as a
//! `Stat` and its content, but the node expects a tar archive. `TarHeaders` converts the `Stat`s to tar
//! headers, and `NodeInput` cuts the resulting stream into frames.

use std::{io, mem};

use bytes::{Bytes, BytesMut};
use tar::{Builder, EntryType, Header};
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{EndOfInput, client_frame::Frame},
};

use super::{api::files::Stat, digests::ContentDigest};
use crate::session::FrameSender;

// Bits of Go's `os.FileMode`, which BuildKit's clients send as the mode of a file.
const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;
const DEVICE: u32 = 1 << 26;
const PIPE: u32 = 1 << 25;
const SOCKET: u32 = 1 << 24;
const SETUID: u32 = 1 << 23;
const SETGID: u32 = 1 << 22;
const CHARACTER_DEVICE: u32 = 1 << 21;
const STICKY: u32 = 1 << 20;
const IRREGULAR: u32 = 1 << 19;
/// Bits for the types of files. Regular files have none of them.
const TYPE_BITS: u32 = DIRECTORY | SYMLINK | DEVICE | PIPE | SOCKET | CHARACTER_DEVICE | IRREGULAR;

/// Size of the blocks of a tar archive in bytes.
const BLOCK_SIZE: usize = 512;

impl Stat {
    /// Returns whether the client sends the content of this file on request.
    pub(super) fn is_regular(&self) -> bool {
        self.mode & TYPE_BITS == 0
    }

    pub(super) fn is_symlink(&self) -> bool {
        self.mode & SYMLINK != 0
    }

    /// Returns the size of the file's own content. Hard links have none.
    pub(super) fn content_size(&self) -> u64 {
        if self.is_regular() && self.link.is_empty() { u64::try_from(self.size).unwrap_or(0) } else { 0 }
    }
}

/// Writer of the input that a node gets for a build. If the node has closed the stream, further data is
/// dropped without an error, because the node reports the reason itself.
pub(super) struct NodeInput<'a> {
    sender: &'a FrameSender,
    /// Data that does not fill a frame yet.
    buffer: BytesMut,
    is_open: bool,
}

impl<'a> NodeInput<'a> {
    pub(super) fn new(sender: &'a FrameSender) -> Self {
        NodeInput { sender, buffer: BytesMut::new(), is_open: true }
    }

    /// Returns whether the node still accepts data.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) async fn write(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
        while self.is_open && self.buffer.len() >= FRAME_DATA_SIZE {
            let frame = self.buffer.split_to(FRAME_DATA_SIZE).freeze();
            self.send(Frame::Input(frame)).await;
        }
        if !self.is_open {
            self.buffer.clear();
        }
    }

    /// Sends the data that is still in the buffer, and the mark for the end of the input.
    pub(super) async fn finish(mut self) {
        if !self.buffer.is_empty() {
            let rest = self.buffer.split().freeze();
            self.send(Frame::Input(rest)).await;
        }
        self.send(Frame::EndOfInput(EndOfInput {})).await;
    }

    async fn send(&mut self, frame: Frame) {
        if self.is_open {
            self.is_open = self.sender.send(frame.into()).await.is_ok();
        }
    }
}

/// Creates the parts of a tar archive that surround the contents of files.
pub(super) struct TarHeaders(Builder<Vec<u8>>);

impl TarHeaders {
    pub(super) fn new() -> Self {
        TarHeaders(Builder::new(Vec::new()))
    }

    /// Encodes the header of a file. The caller adds the content and its [`padding`]. Returns `None` for
    /// devices, pipes and sockets, which build contexts cannot contain. A file whose content the node has
    /// `stored` becomes a link to this digest, and nothing follows its header.
    pub(super) fn encode(
        &mut self,
        file: &Stat,
        stored: Option<&ContentDigest>,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut header = Header::new_gnu();
        header.set_mode(unix_permissions(file.mode));
        header.set_mtime(u64::try_from(file.modified / 1_000_000_000).unwrap_or(0));
        // In an image, files from the build context belong to root.
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(file.content_size());
        // The builder gets no content, so it writes only the header, which is taken out of its buffer below.
        if let Some(digest) = stored {
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
            self.0.append_link(&mut header, &file.path, format!("/sha256:{}", hex::encode(digest)))?;
        } else if file.mode & DIRECTORY != 0 {
            header.set_entry_type(EntryType::Directory);
            self.0.append_data(&mut header, &file.path, io::empty())?;
        } else if file.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            self.0.append_link(&mut header, &file.path, &file.link)?;
        } else if file.is_regular() && !file.link.is_empty() {
            // A hard link to an earlier file.
            header.set_entry_type(EntryType::Link);
            self.0.append_link(&mut header, &file.path, &file.link)?;
        } else if file.is_regular() {
            header.set_entry_type(EntryType::Regular);
            self.0.append_data(&mut header, &file.path, io::empty())?;
        } else {
            return Ok(None);
        }
        Ok(Some(mem::take(self.0.get_mut())))
    }

    /// Returns the end of the archive.
    pub(super) fn end(mut self) -> io::Result<Vec<u8>> {
        self.0.finish()?;
        Ok(mem::take(self.0.get_mut()))
    }
}

/// Returns the zeros that fill the last block of a content of this size.
pub(super) fn padding(size: u64) -> Bytes {
    const ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
    let used = usize::try_from(size % BLOCK_SIZE as u64).unwrap_or(0);
    Bytes::from_static(&ZEROS).slice(..(BLOCK_SIZE - used) % BLOCK_SIZE)
}

/// Converts Go's `os.FileMode` to the permission bits of Unix.
fn unix_permissions(mode: u32) -> u32 {
    let special = [(SETUID, 0o4000), (SETGID, 0o2000), (STICKY, 0o1000)];
    let special = special.iter().filter(|(bit, _)| mode & bit != 0).map(|(_, permission)| permission);
    (mode & 0o777) | special.sum::<u32>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn file(path: &str, mode: u32, size: i64, link: &str) -> Stat {
        let modified = 1_700_000_000_000_000_001;
        Stat { path: path.to_owned(), mode, size, modified, link: link.to_owned(), ..Stat::default() }
    }

    #[test]
    fn archives_contain_files_directories_and_links() {
        // Longer than the field for names in the header, which has 100 bytes.
        let long = "d/".to_owned() + &"x".repeat(150);
        let files = [
            file("d", DIRECTORY | STICKY | 0o755, 4096, ""),
            file(&long, SETUID | 0o755, 3, ""),
            file("d/again", 0o755, 3, &long),
            file("d/link", SYMLINK | 0o777, 0, "../up"),
            file("pipe", PIPE | 0o600, 0, ""),
        ];
        let mut headers = TarHeaders::new();
        let mut archive = Vec::new();
        for file in &files {
            archive.extend(headers.encode(file, /* stored */ None).unwrap().unwrap_or_default());
            if file.content_size() > 0 {
                archive.extend(b"abc");
                archive.extend(padding(3));
            }
        }
        archive.extend(headers.end().unwrap());
        let mut read = Vec::new();
        for entry in tar::Archive::new(archive.as_slice()).entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = String::new();
            entry.read_to_string(&mut content).unwrap();
            let path = entry.path().unwrap().display().to_string();
            let link = entry.link_name().unwrap().map(|link| link.display().to_string());
            assert_eq!(entry.header().mtime().unwrap(), 1_700_000_000);
            read.push((path, entry.header().mode().unwrap(), content, link));
        }
        let expected = [
            ("d".to_owned(), 0o1755, String::new(), None),
            (long.clone(), 0o4755, "abc".to_owned(), None),
            ("d/again".to_owned(), 0o755, String::new(), Some(long)),
            ("d/link".to_owned(), 0o777, String::new(), Some("../up".to_owned())),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn paths_stay_in_the_context() {
        let mut headers = TarHeaders::new();
        for path in ["../x", "/etc/passwd", ""] {
            assert!(headers.encode(&file(path, 0o644, 0, ""), /* stored */ None).is_err(), "{path}");
        }
        assert_eq!([padding(0).len(), padding(1).len(), padding(512).len()], [0, 511, 0]);
    }
}
