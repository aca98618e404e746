//! Receives directories of a client, such as the build context, with BuildKit's file transfer protocol:
//!
//! ```text
//! client -> engine   Stat ...    lists all files; an empty Stat ends the list
//! engine -> client   Request     asks for the content of a file, by its position in the list
//! client -> engine   Data ...    the content; an empty packet ends it
//! engine -> client   Finish      at the end; the client confirms with Finish
//! ```
//!
//! The contents of several files are requested ahead, and their packets may be interleaved. `Transfer`
//! buffers them, so that its caller can read one file after the other.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    iter,
};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Streaming,
    metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap},
};
use wharf_units::read_text;
use wharf_units::resolve_in_root;

use super::{
    api::files::{Packet, Stat, file_sync_client::FileSyncClient, packet::Kind},
    sessions::{ClientSession, origin},
};
use crate::error::ApiError;

/// Largest number of files in a directory. It is the same limit as for other build contexts.
const MAX_FILES: usize = 1_000_000;
/// Largest number of contents that are requested ahead, so that small files need no round trip each. Clients
/// block if they get more than 128 requests while they are sending.
const MAX_REQUESTS: usize = 64;
/// Largest total size of the contents that are requested ahead, in bytes. A larger file is requested alone.
const MAX_REQUESTED_BYTES: u64 = 4 << 20;
/// Largest number of symbolic links that are followed.
const MAX_LINKS: usize = 10;

/// Selects files of a directory.
#[derive(Default)]
pub(super) struct Selection<'a> {
    /// Name of the directory in the session.
    pub(super) directory: &'a str,
    /// Patterns of files that the client leaves out.
    pub(super) excluded: &'a [String],
    /// The only files that the client sends, with the targets of symbolic links. Empty means all files.
    pub(super) only: &'a [String],
}

/// Transfer of a directory.
pub(super) struct Transfer {
    /// Packets to the client.
    requests: mpsc::Sender<Packet>,
    /// Packets from the client.
    packets: Streaming<Packet>,
    /// All files in the client's order. A "position" is an index in this list.
    files: Vec<Stat>,
    /// Positions of the files whose contents the caller does not read.
    skipped: BTreeSet<usize>,
    /// Position of the first file whose content was not requested yet.
    next_request: usize,
    /// Requested contents by the position of their file.
    contents: BTreeMap<usize, Content>,
    /// Total size of the requested contents.
    requested_bytes: u64,
}

/// Received part of a file.
#[derive(Default)]
struct Content {
    parts: VecDeque<Bytes>,
    size: u64,
    is_complete: bool,
}

impl Transfer {
    /// Requests the list of files.
    pub(super) async fn start(client: &ClientSession, selection: &Selection<'_>) -> Result<Self, ApiError> {
        let (requests, queue) = mpsc::channel(MAX_REQUESTS);
        let mut request = Request::new(ReceiverStream::new(queue));
        let metadata = request.metadata_mut();
        add_values(metadata, "dir-name", iter::once(selection.directory))?;
        add_values(metadata, "exclude-patterns", selection.excluded.iter().map(String::as_str))?;
        add_values(metadata, "followpaths", selection.only.iter().map(String::as_str))?;
        let mut service = FileSyncClient::with_origin(client.clone(), origin());
        let response = service.diff_copy(request).await.map_err(|status| {
            ApiError::invalid(format!(
                "cannot read the directory {:?}: {}",
                selection.directory,
                status.message()
            ))
        })?;
        let mut packets = response.into_inner();
        let mut files = Vec::new();
        loop {
            let packet = next_packet(&mut packets).await?;
            match (packet.kind(), packet.stat) {
                (Kind::Stat, Some(file)) if files.len() < MAX_FILES => files.push(file),
                (Kind::Stat, Some(_)) => {
                    return Err(ApiError::invalid(format!(
                        "the build context has more than {MAX_FILES} files: exclude some with .dockerignore"
                    )));
                }
                // An empty packet ends the list.
                (Kind::Stat, None) => break,
                _ => return Err(unexpected_packet()),
            }
        }
        Ok(Transfer {
            requests,
            packets,
            files,
            skipped: BTreeSet::new(),
            next_request: 0,
            contents: BTreeMap::new(),
            requested_bytes: 0,
        })
    }

    /// Returns all files in the client's order.
    pub(super) fn files(&self) -> &[Stat] {
        &self.files
    }

    /// Keeps the contents of the files at these positions from being requested ahead.
    pub(super) fn skip(&mut self, positions: impl Iterator<Item = usize>) {
        self.skipped.extend(positions);
    }

    /// Reads text files. Each list has the possible names of one file. Returns for each list the content of
    /// the first name that exists, or `None` if none exists.
    pub(super) async fn read_texts(
        mut self,
        lists: &[&[String]],
        max_size: u64,
    ) -> Result<Vec<Option<String>>, ApiError> {
        let found: Vec<Option<usize>> =
            lists.iter().map(|names| names.iter().find_map(|name| self.find(name))).collect();
        let mut texts = BTreeMap::new();
        // `next_part` must be called in the order of the client's list of files, not in the order of `lists`.
        for position in 0..self.files.len() {
            let Some(file) = self.files.get(position) else { break };
            if !found.contains(&Some(position)) {
                continue;
            }
            let path = file.path.clone();
            let size = file.content_size();
            if size > max_size {
                return Err(ApiError::invalid(format!(
                    "{path} has {size} bytes, at most {max_size} are allowed"
                )));
            }
            let mut text = Vec::new();
            while let Some(part) = self.next_part(position).await? {
                text.extend_from_slice(&part);
            }
            let text = read_text(text.as_slice(), max_size as usize)
                .map_err(|error| ApiError::invalid(format!("{path}: {error}")))?;
            texts.insert(position, text);
        }
        self.finish().await?;
        Ok(found.into_iter().map(|position| texts.get(&position?).cloned()).collect())
    }

    /// Returns the position of a file. Symbolic links are followed within the directory.
    fn find(&self, path: &str) -> Option<usize> {
        let mut path = resolve_in_root("", path);
        for _ in 0..MAX_LINKS {
            let position = self.files.iter().position(|file| file.path == path)?;
            let file = self.files.get(position)?;
            if !file.is_symlink() {
                return file.is_regular().then_some(position);
            }
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            path = resolve_in_root(parent, &file.link);
        }
        None
    }

    /// Returns the next part of a file's content, or `None` at its end. The files must be read in order.
    pub(super) async fn next_part(&mut self, position: usize) -> Result<Option<Bytes>, ApiError> {
        self.request_contents(position).await?;
        let Some(file) = self.files.get(position) else { return Ok(None) };
        let path = file.path.clone();
        let expected = file.content_size();
        loop {
            // Empty files are not requested.
            let Some(content) = self.contents.get_mut(&position) else { return Ok(None) };
            if let Some(part) = content.parts.pop_front() {
                return Ok(Some(part));
            }
            if content.is_complete {
                if content.size != expected {
                    return Err(ApiError::invalid(format!(
                        "{path} was changed during the build, or the client may not read it"
                    )));
                }
                self.contents.remove(&position);
                self.requested_bytes -= expected;
                return Ok(None);
            }
            self.receive_part().await?;
        }
    }

    /// Requests the content of the file at `position`, whatever its size. Also requests later files, as long
    /// as `MAX_REQUESTS` and `MAX_REQUESTED_BYTES` allow.
    async fn request_contents(&mut self, position: usize) -> Result<(), ApiError> {
        while let Some(file) = self.files.get(self.next_request) {
            let size = if self.skipped.contains(&self.next_request) { 0 } else { file.content_size() };
            let is_within_limits = self.contents.len() < MAX_REQUESTS
                && self.requested_bytes.saturating_add(size) <= MAX_REQUESTED_BYTES;
            if self.next_request > position && !is_within_limits {
                break;
            }
            // Files before `position` are not requested, because the caller has skipped them. Empty files
            // need no request.
            if self.next_request >= position && size > 0 {
                let id = u32::try_from(self.next_request).map_err(|_| unexpected_packet())?;
                let request = Packet { kind: Kind::Request.into(), id, ..Packet::default() };
                self.requests.send(request).await.map_err(|_| disconnected())?;
                self.contents.insert(self.next_request, Content::default());
                self.requested_bytes += size;
            }
            self.next_request += 1;
        }
        Ok(())
    }

    /// Receives one packet, and adds it to the buffer of its file, which can be any requested file.
    async fn receive_part(&mut self) -> Result<(), ApiError> {
        let packet = next_packet(&mut self.packets).await?;
        let position = usize::try_from(packet.id).map_err(|_| unexpected_packet())?;
        if packet.kind() != Kind::Data {
            return Err(unexpected_packet());
        }
        let (Some(file), Some(content)) = (self.files.get(position), self.contents.get_mut(&position)) else {
            return Err(unexpected_packet());
        };
        content.size += packet.data.len() as u64;
        if content.size > file.content_size() {
            return Err(ApiError::invalid(format!("{} was changed during the build", file.path)));
        }
        // An empty packet ends the content.
        if packet.data.is_empty() {
            content.is_complete = true;
        } else {
            content.parts.push_back(packet.data);
        }
        Ok(())
    }

    /// Tells the client that everything has arrived, and waits for its confirmation.
    pub(super) async fn finish(mut self) -> Result<(), ApiError> {
        let last = Packet { kind: Kind::Finish.into(), ..Packet::default() };
        self.requests.send(last).await.map_err(|_| disconnected())?;
        // Contents that were requested ahead may still arrive.
        while next_packet(&mut self.packets).await?.kind() != Kind::Finish {}
        Ok(())
    }
}

async fn next_packet(packets: &mut Streaming<Packet>) -> Result<Packet, ApiError> {
    let packet = packets.message().await?.ok_or_else(disconnected)?;
    if packet.kind() == Kind::Error {
        let reason = String::from_utf8_lossy(&packet.data);
        return Err(ApiError::invalid(format!("the client cannot send its files: {reason}")));
    }
    Ok(packet)
}

fn disconnected() -> ApiError {
    ApiError::invalid("the client has ended the transfer of its files")
}

fn unexpected_packet() -> ApiError {
    ApiError::invalid("the client does not follow the protocol for the transfer of files")
}

/// Adds the values of an option to a request. Headers contain only ASCII. If a value has other characters,
/// all values are encoded, and the option `KEY-encoded` tells the client to decode them.
fn add_values<'a>(
    metadata: &mut MetadataMap,
    key: &'static str,
    values: impl Iterator<Item = &'a str> + Clone,
) -> Result<(), ApiError> {
    let is_plain = |text: &str| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let is_encoded = !values.clone().all(is_plain);
    let invalid = || ApiError::invalid(format!("invalid value of {key}"));
    for value in values {
        let value = if is_encoded {
            utf8_percent_encode(value, NON_ALPHANUMERIC).to_string()
        } else {
            value.to_owned()
        };
        metadata.append(key, AsciiMetadataValue::try_from(value).map_err(|_| invalid())?);
    }
    if is_encoded {
        let key = AsciiMetadataKey::from_bytes(format!("{key}-encoded").as_bytes()).map_err(|_| invalid())?;
        metadata.append(key, AsciiMetadataValue::from_static("1"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_encoded_only_if_necessary() {
        let values = |texts: &[&str]| {
            let mut metadata = MetadataMap::new();
            add_values(&mut metadata, "followpaths", texts.iter().copied()).unwrap();
            let all = metadata.get_all("followpaths").iter().map(|value| value.to_str().unwrap().to_owned());
            (all.collect::<Vec<_>>(), metadata.contains_key("followpaths-encoded"))
        };
        assert_eq!(values(&["a b%", "*.c"]), (vec!["a b%".to_owned(), "*.c".to_owned()], false));
        assert_eq!(values(&["ä", "+"]), (vec!["%C3%A4".to_owned(), "%2B".to_owned()], true));
        assert_eq!(values(&[]), (vec![], false));
    }

    #[test]
    fn links_stay_in_the_directory() {
        for (parent, path, expected) in
            [("a/b", "../c", "a/c"), ("a", "/x", "x"), ("", "../../x", "x"), ("a", "./b//c", "a/b/c")]
        {
            assert_eq!(resolve_in_root(parent, path), expected);
        }
    }
}
