//! Sends the result of a build to the client (`docker build --output`). The node produces a tar archive. The
//! client gets it either unchanged, or as a directory. For a directory, the archive is unpacked on the fly
//! into BuildKit's file transfer protocol:
//!
//! ```text
//! engine -> client   Stat        describes a file; an empty Stat ends the list
//! client -> engine   Request     asks for the content of a regular file
//! engine -> client   Data ...    the content; an empty packet ends it
//! client -> engine   Finish      at the end; the engine confirms with Finish
//! ```

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures::StreamExt;
use http::uri::PathAndQuery;
use tar::{Archive, Entry, EntryType};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, client::Grpc, metadata::AsciiMetadataValue};
use tonic_prost::ProstCodec;

use super::{
    api::files::{BytesMessage, Packet, Stat, file_send_client::FileSendClient, packet::Kind},
    sessions::{ClientSession, origin},
};
use crate::{containers::go_mode, error::ApiError};

/// Largest number of messages that wait in each direction.
const MAX_WAITING: usize = 8;
/// Largest amount of data in a packet, in bytes.
const PACKET_SIZE: usize = 32 << 10;
/// Call that receives a directory. Its messages differ from the messages for an archive.
const SEND_DIRECTORY: &str = "/moby.filesync.v1.FileSend/DiffCopy";
/// Option with the position of the output in the client's list. It is always 0, because Wharf supports one
/// output.
const OUTPUT_KEY: &str = "buildkit-attachable-exporter-id";

/// Transfer of a tar archive to the client. It is cancelled when this value is dropped.
pub(super) struct Export {
    // Dropped first, so that the client does not take an incomplete archive for a complete one.
    sending: AbortOnDropHandle<Result<(), ApiError>>,
    archive: mpsc::Sender<Bytes>,
}

impl Export {
    /// Starts the transfer. If `as_directory` is set, the client gets the files of the archive.
    pub(super) fn start(client: &ClientSession, as_directory: bool) -> Self {
        let (archive, parts) = mpsc::channel(MAX_WAITING);
        let client = client.clone();
        let sending = tokio::spawn(async move {
            if as_directory { send_directory(client, parts).await } else { send_archive(client, parts).await }
        });
        Export { sending: AbortOnDropHandle::new(sending), archive }
    }

    /// Sends a part of the archive. After an error, further parts are ignored.
    pub(super) async fn write(&self, part: Bytes) {
        // `finish` returns the error.
        let _ = self.archive.send(part).await;
    }

    /// Waits until the client has received everything.
    pub(super) async fn finish(self) -> Result<(), ApiError> {
        // Marks the end of the archive.
        drop(self.archive);
        let sent = self.sending.await.unwrap_or_else(|error| Err(ApiError::internal(error.to_string())));
        sent.map_err(|error| ApiError::invalid(format!("cannot send the result to the client: {error}")))
    }
}

async fn send_archive(client: ClientSession, parts: mpsc::Receiver<Bytes>) -> Result<(), ApiError> {
    let messages = ReceiverStream::new(parts).map(|data| BytesMessage { data });
    let mut request = Request::new(messages);
    request.metadata_mut().insert(OUTPUT_KEY, AsciiMetadataValue::from_static("0"));
    let mut replies = FileSendClient::with_origin(client, origin()).diff_copy(request).await?.into_inner();
    // The client closes its direction when the file is complete.
    while replies.message().await?.is_some() {}
    Ok(())
}

/// Unpacks the archive to the client. A blocking thread runs the protocol (`write_files`), because the tar
/// reader is synchronous. `exchange_packets` connects that thread to the gRPC call.
async fn send_directory(client: ClientSession, parts: mpsc::Receiver<Bytes>) -> Result<(), ApiError> {
    let (packets, outgoing) = mpsc::channel(MAX_WAITING);
    let (requests, incoming) = mpsc::channel(MAX_WAITING);
    let archive = ArchiveReader { parts, rest: Bytes::new() };
    let writing = tokio::task::spawn_blocking(move || write_files(archive, &packets, incoming));
    let (exchanged, written) = tokio::join!(exchange_packets(client, outgoing, requests), writing);
    let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            // The client has ended the transfer. If its status is an error, that error has the reason.
            exchanged?;
            Err(ApiError::invalid(error.to_string()))
        }
        Err(error) => Err(ApiError::internal(error.to_string())),
        Ok(()) => exchanged,
    }
}

/// Sends packets to the client, and receives its requests, until the client ends the transfer.
async fn exchange_packets(
    client: ClientSession,
    outgoing: mpsc::Receiver<Packet>,
    requests: mpsc::Sender<Packet>,
) -> Result<(), ApiError> {
    let mut service = Grpc::with_origin(client, origin());
    service.ready().await.map_err(|error| ApiError::invalid(error.to_string()))?;
    let mut request = Request::new(ReceiverStream::new(outgoing));
    request.metadata_mut().insert(OUTPUT_KEY, AsciiMetadataValue::from_static("0"));
    let path = PathAndQuery::from_static(SEND_DIRECTORY);
    let codec = ProstCodec::<Packet, Packet>::default();
    let mut replies = service.streaming(request, path, codec).await?.into_inner();
    while let Some(packet) = replies.message().await? {
        // Fails if the writer has ended with an error.
        let _ = requests.send(packet).await;
    }
    Ok(())
}

/// Archive that arrives in parts.
struct ArchiveReader {
    parts: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for ArchiveReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.parts.blocking_recv() {
                Some(part) => self.rest = part,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.rest.len());
        let (target, _) = buffer.split_at_mut(count);
        self.rest.copy_to_slice(target);
        Ok(count)
    }
}

/// Sends the files of an archive. After listing a file, it waits until the client requests its content, so no
/// content has to be buffered.
fn write_files(
    archive: impl Read,
    packets: &mpsc::Sender<Packet>,
    mut requests: mpsc::Receiver<Packet>,
) -> io::Result<()> {
    let send = |packet| packets.blocking_send(packet).map_err(|_| disconnected());
    // The client identifies a file by its position in the list.
    let mut next_id = 0;
    for entry in Archive::new(archive).entries()? {
        let mut entry = entry?;
        let Some(file) = describe(&entry)? else { continue };
        // A hard link is a regular file with a `link`, and has no content of its own.
        let has_content = file.is_regular() && file.link.is_empty();
        let id = next_id;
        next_id += 1;
        send(Packet { kind: Kind::Stat.into(), stat: Some(file), ..Packet::default() })?;
        if has_content {
            let request = next_request(&mut requests)?;
            if request.kind() != Kind::Request || request.id != id {
                return Err(io::Error::other("the client has requested an unknown file"));
            }
            let mut buffer = vec![0; PACKET_SIZE];
            loop {
                let count = entry.read(&mut buffer)?;
                // An empty part marks the end of the file.
                let data = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
                send(Packet { kind: Kind::Data.into(), id, data, ..Packet::default() })?;
                if count == 0 {
                    break;
                }
            }
        }
    }
    // Protocol: an empty `Stat` ends the list of files.
    send(Packet { kind: Kind::Stat.into(), ..Packet::default() })?;
    while next_request(&mut requests)?.kind() != Kind::Finish {}
    send(Packet { kind: Kind::Finish.into(), ..Packet::default() })
}

fn next_request(requests: &mut mpsc::Receiver<Packet>) -> io::Result<Packet> {
    let packet = requests.blocking_recv().ok_or_else(disconnected)?;
    match packet.kind() {
        Kind::Error => Err(io::Error::other(String::from_utf8_lossy(&packet.data).into_owned())),
        _ => Ok(packet),
    }
}

fn disconnected() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the client has ended the transfer")
}

/// Describes a file of an archive. Returns `None` for the root directory, and for devices and pipes, which
/// only root can create.
fn describe(entry: &Entry<'_, impl Read>) -> io::Result<Option<Stat>> {
    let header = entry.header();
    // `S_IFDIR`, `S_IFLNK` and `S_IFREG` of `st_mode`. `go_mode` converts them to Go's `os.FileMode`.
    let kind = match header.entry_type() {
        EntryType::Directory => 0o040_000,
        EntryType::Symlink => 0o120_000,
        EntryType::Regular | EntryType::Continuous | EntryType::Link => 0o100_000,
        _ => return Ok(None),
    };
    let clean = |path: &[u8]| {
        let path = String::from_utf8_lossy(path);
        path.trim_start_matches("./").trim_matches('/').to_owned()
    };
    let path = clean(&entry.path_bytes());
    if path.is_empty() || path == "." {
        return Ok(None);
    }
    let link = entry.link_name_bytes().unwrap_or_default();
    let is_hard_link = header.entry_type() == EntryType::Link;
    Ok(Some(Stat {
        path,
        mode: go_mode(kind | (header.mode()? & 0o7777)),
        uid: u32::try_from(header.uid()?).unwrap_or(0),
        gid: u32::try_from(header.gid()?).unwrap_or(0),
        size: i64::try_from(entry.size()).unwrap_or(i64::MAX),
        modified: i64::try_from(header.mtime()?).unwrap_or(0).saturating_mul(1_000_000_000),
        // The target of a hard link is a path in the archive, so it is cleaned like `path`. The target of a
        // symbolic link is kept as it is.
        link: if is_hard_link { clean(&link) } else { String::from_utf8_lossy(&link).into_owned() },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tar::{Builder, Header};

    /// Returns an archive with a directory, a file with two names, and a symbolic link.
    fn archive() -> Bytes {
        let mut builder = Builder::new(Vec::new());
        let header = |kind, mode, size| {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_mtime(5);
            header.set_uid(0);
            header.set_gid(0);
            header.set_size(size);
            header
        };
        builder.append_data(&mut header(EntryType::Directory, 0o755, 0), "./", io::empty()).unwrap();
        builder.append_data(&mut header(EntryType::Directory, 0o755, 0), "bin/", io::empty()).unwrap();
        builder.append_data(&mut header(EntryType::Regular, 0o4755, 3), "bin/su", &b"abc"[..]).unwrap();
        builder.append_link(&mut header(EntryType::Link, 0o4755, 0), "bin/sudo", "bin/su").unwrap();
        builder.append_link(&mut header(EntryType::Symlink, 0o777, 0), "sh", "/bin/su").unwrap();
        builder.into_inner().unwrap().into()
    }

    #[tokio::test]
    async fn files_are_sent_when_the_client_requests_them() {
        let (sender, parts) = mpsc::channel(1);
        sender.send(archive()).await.unwrap();
        drop(sender);
        let (packets, mut outgoing) = mpsc::channel(1);
        let (requests, incoming) = mpsc::channel(1);
        let reader = ArchiveReader { parts, rest: Bytes::new() };
        let writing = tokio::task::spawn_blocking(move || write_files(reader, &packets, incoming));
        let mut files = Vec::new();
        let mut content = Vec::new();
        while let Some(packet) = outgoing.recv().await {
            match (packet.kind(), packet.stat) {
                (Kind::Stat, Some(file)) => {
                    if file.is_regular() && file.link.is_empty() {
                        let id = u32::try_from(files.len()).unwrap();
                        requests
                            .send(Packet { kind: Kind::Request.into(), id, ..Packet::default() })
                            .await
                            .unwrap();
                    }
                    files.push((file.path, file.mode, file.link));
                }
                (Kind::Stat, None) => {
                    requests.send(Packet { kind: Kind::Finish.into(), ..Packet::default() }).await.unwrap();
                }
                (Kind::Data, _) => {
                    // Only `bin/su`, the second file, has content of its own.
                    assert_eq!(packet.id, 1);
                    content.extend_from_slice(&packet.data);
                }
                (kind, _) => assert_eq!(kind, Kind::Finish),
            }
        }
        writing.await.unwrap().unwrap();
        let file = |path: &str, mode: u32, link: &str| (path.to_owned(), mode, link.to_owned());
        // The high bits are Go's flags for a directory, a set user ID and a symbolic link.
        let expected = [
            file("bin", (1 << 31) | 0o755, ""),
            file("bin/su", (1 << 23) | 0o755, ""),
            file("bin/sudo", (1 << 23) | 0o755, "bin/su"),
            file("sh", (1 << 27) | 0o777, "/bin/su"),
        ];
        assert_eq!((files.as_slice(), content.as_slice()), (&expected[..], &b"abc"[..]));
    }
}
