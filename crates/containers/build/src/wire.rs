//! Protocol between client and node for builds. Messages are sent in a byte stream, each after its type and
//! length. A build exchanges these messages:
//!
//! ```text
//! client -> node    Request, Entries*, (Context, Entries*)*, EndOfEntries
//! node -> client    MissingContents*, EndOfMissingContents
//! client -> node    (Content, Data*)*
//! node -> client    Event*, Data* (if an archive was requested), Built
//! ```
//!
//! While commands run, `SshOpen`, `SshData` and `SshClose` carry their connections to SSH agents.

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wharf_image::{Digest, Platform};

use crate::context::Entry;
use crate::events::Event;
use crate::graph::NamedContext;
use crate::settings::{CacheMode, CommandSettings};

/// Largest size of a message in bytes.
const MAX_MESSAGE_SIZE: usize = 8 << 20;
/// Size of a message header: one byte for the type, and four bytes for the length of the rest.
const HEADER_SIZE: usize = 5;
/// Largest number of a message type (see [`Message::encode`]).
const LAST_KIND: u8 = 13;
/// Largest number of files or digests in one message.
pub const BATCH_SIZE: usize = 2000;

/// Request for a build.
#[derive(Clone, Serialize, Deserialize)]
pub struct BuildRequest {
    /// Text of the Dockerfile.
    pub dockerfile: String,
    /// Names of the image, including the registries.
    pub names: Vec<String>,
    /// Values of `--build-arg`.
    pub args: BTreeMap<String, String>,
    /// Value of `--target`.
    pub target: Option<String>,
    /// Platforms of the image. The default is the node's.
    #[serde(rename = "platform", default, with = "platforms")]
    pub platforms: Vec<Platform>,
    /// Values of `--label`.
    pub labels: BTreeMap<String, String>,
    /// Secrets by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// IDs of the SSH agents that the client forwards.
    #[serde(default)]
    pub ssh: Vec<String>,
    /// Settings that apply to all commands.
    // Clients and agents of feature level 9 use this name in the message.
    #[serde(rename = "surroundings", default)]
    pub command_settings: CommandSettings,
    /// Named contexts, which replace stages and images.
    #[serde(default)]
    pub contexts: BTreeMap<String, NamedContext>,
    /// Run all steps without the cache.
    pub no_cache: bool,
    /// Check registries for newer base images.
    pub pull: bool,
    /// Latest timestamp in the image, in seconds since 1970.
    pub epoch: Option<i64>,
    /// Start of the build (RFC 3339).
    pub created: String,
    /// Use of the finished image.
    #[serde(rename = "outcome")]
    pub output: ImageOutput,
    /// User names and passwords by registry.
    pub credentials: BTreeMap<String, (String, String)>,
    /// Images to import caches from.
    pub cache_from: Vec<String>,
    /// Image to export the cache to.
    pub cache_to: Option<String>,
    /// Steps to export.
    #[serde(default)]
    pub cache_mode: CacheMode,
}

/// Format of the platforms in a request. Versions that build for a single platform expect one platform, or
/// nothing. They reject a list, instead of building an image for one of its platforms.
mod platforms {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use wharf_image::Platform;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Platforms {
        One(Platform),
        Several(Vec<Platform>),
    }

    pub(super) fn serialize<S: Serializer>(platforms: &[Platform], serializer: S) -> Result<S::Ok, S::Error> {
        let platforms = match platforms {
            [] => None,
            [one] => Some(Platforms::One(one.clone())),
            all => Some(Platforms::Several(all.to_vec())),
        };
        platforms.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Platform>, D::Error> {
        Ok(match Option::deserialize(deserializer)? {
            None => Vec::new(),
            Some(Platforms::One(platform)) => vec![platform],
            Some(Platforms::Several(all)) => all,
        })
    }
}

/// Use of the finished image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageOutput {
    /// Push it to its registry.
    Push,
    /// Send its root file system to the client as a tar archive.
    Files,
    /// Send it to the client as an image archive.
    Archive,
}

/// Result of a build.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildSummary {
    /// Digest of the manifest.
    pub digest: Digest,
    /// Compressed size of the layers in bytes.
    pub size: u64,
}

/// Message between client and node.
#[derive(Clone)]
pub enum Message {
    /// Client: request for a build. The first message.
    Request(Box<BuildRequest>),
    /// Client: files of the context.
    Entries(Vec<Entry>),
    /// Client: the next files belong to the context with this name.
    Context(String),
    /// Client: end of the file lists.
    EndOfEntries,
    /// Node: contents that are not stored there.
    MissingContents(Vec<Digest>),
    /// Node: end of the missing contents.
    EndOfMissingContents,
    /// Client: digest and size of the next missing content, which follows as data.
    Content(Digest, u64),
    /// Data of a content (to the node) or of an archive (to the client).
    Data(Vec<u8>),
    /// Node: progress event.
    Event(Event),
    /// Node: the build has succeeded. The last message; an archive is sent before it.
    Built(BuildSummary),
    /// Node: a command connects to the SSH agent with this ID. The number identifies the connection from now
    /// on.
    SshOpen(u32, String),
    /// Data of a connection to an SSH agent, in both directions.
    SshData(u32, Vec<u8>),
    /// Client or node: the connection to the SSH agent is closed.
    SshClose(u32),
}

const UNKNOWN_KIND: &str =
    "unknown message in the build protocol: use the same version of Wharf on both sides";
const MALFORMED: &str = "cannot parse a message of the build protocol";

impl Message {
    /// Encodes the message.
    ///
    /// # Errors
    /// If the message is too long.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let (kind, body) = match self {
            Message::Request(request) => (1, to_json(request)?),
            Message::Entries(entries) => (2, to_json(entries)?),
            Message::EndOfEntries => (3, Vec::new()),
            Message::MissingContents(digests) => (4, to_json(digests)?),
            Message::EndOfMissingContents => (5, Vec::new()),
            Message::Content(digest, size) => (6, to_json(&(digest, size))?),
            Message::Data(bytes) => (7, bytes.clone()),
            Message::Event(event) => (8, to_json(event)?),
            Message::Built(summary) => (9, to_json(summary)?),
            Message::Context(name) => (10, to_json(name)?),
            Message::SshOpen(connection, id) => (11, to_json(&(connection, id))?),
            Message::SshData(connection, bytes) => (12, [&connection.to_be_bytes()[..], bytes].concat()),
            Message::SshClose(connection) => (13, to_json(connection)?),
        };
        check_size(body.len())?;
        let mut bytes = Vec::with_capacity(HEADER_SIZE + body.len());
        bytes.push(kind);
        bytes.extend_from_slice(&(body.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&body);
        Ok(bytes)
    }

    fn decode(kind: u8, body: Vec<u8>) -> Result<Self> {
        Ok(match kind {
            1 => Message::Request(Box::new(from_json(&body)?)),
            2 => Message::Entries(from_json(&body)?),
            3 => Message::EndOfEntries,
            4 => Message::MissingContents(from_json(&body)?),
            5 => Message::EndOfMissingContents,
            6 => {
                let (digest, size) = from_json(&body)?;
                Message::Content(digest, size)
            }
            7 => Message::Data(body),
            8 => Message::Event(from_json(&body)?),
            9 => Message::Built(from_json(&body)?),
            10 => Message::Context(from_json(&body)?),
            11 => {
                let (connection, id) = from_json(&body)?;
                Message::SshOpen(connection, id)
            }
            12 => {
                let (connection, bytes) = body
                    .split_first_chunk()
                    .with_context(|| format!("{MALFORMED}: it has no connection number"))?;
                Message::SshData(u32::from_be_bytes(*connection), bytes.to_vec())
            }
            13 => Message::SshClose(from_json(&body)?),
            _ => bail!(UNKNOWN_KIND),
        })
    }
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|error| anyhow!("{MALFORMED}: {error}"))
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| anyhow!("{MALFORMED}: {error}"))
}

fn check_size(size: usize) -> Result<()> {
    ensure!(
        size <= MAX_MESSAGE_SIZE,
        "a message of the build protocol has {size} bytes, at most {MAX_MESSAGE_SIZE} are allowed"
    );
    Ok(())
}

/// Decodes messages from a byte stream.
#[derive(Default)]
pub struct Decoder {
    bytes: Vec<u8>,
    /// Position of the first byte that is not decoded.
    position: usize,
}

impl Decoder {
    /// Adds received bytes.
    pub fn push(&mut self, piece: &[u8]) {
        if self.position > 0 {
            self.bytes.drain(..self.position);
            self.position = 0;
        }
        self.bytes.extend_from_slice(piece);
    }

    /// Returns the next message, or `None` if it is incomplete.
    ///
    /// # Errors
    /// If the bytes are not a valid message.
    #[allow(clippy::should_implement_trait, reason = "an incomplete message is not the end of the stream")]
    pub fn next(&mut self) -> Result<Option<Message>> {
        let Some((head, rest)) = self.bytes[self.position..].split_at_checked(HEADER_SIZE) else {
            return Ok(None);
        };
        let size = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        check_size(size)?;
        ensure!((1..=LAST_KIND).contains(&head[0]), UNKNOWN_KIND);
        let Some(body) = rest.get(..size) else { return Ok(None) };
        let message = Message::decode(head[0], body.to_vec());
        self.position += HEADER_SIZE + size;
        message.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn messages_are_decoded_from_chunks_of_any_size() {
        let messages = [
            Message::Content(Digest::of(b"x"), 7),
            Message::Data(vec![1, 2, 3]),
            Message::EndOfEntries,
            Message::Event(Event::Note("n".into())),
            Message::SshOpen(1, "default".into()),
            Message::SshData(u32::MAX, vec![0, 255]),
            Message::SshClose(1),
        ];
        let all: Vec<u8> = messages.iter().flat_map(|message| message.encode().unwrap()).collect();
        for size in 1..all.len() {
            let mut decoder = Decoder::default();
            let mut seen = Vec::new();
            for piece in all.chunks(size) {
                decoder.push(piece);
                while let Some(message) = decoder.next().unwrap() {
                    seen.extend(message.encode().unwrap());
                }
            }
            assert_eq!(seen, all);
        }
    }

    #[test]
    fn a_single_platform_is_sent_as_before() {
        #[derive(Serialize, Deserialize)]
        struct Request {
            #[serde(rename = "platform", default, with = "platforms")]
            platforms: Vec<Platform>,
        }
        let amd64 = Platform::linux("amd64");
        let arm64 = Platform::linux("arm64");
        for (platforms, wanted) in [
            (vec![], r#"{"platform":null}"#),
            (vec![amd64.clone()], r#"{"platform":{"os":"linux","architecture":"amd64"}}"#),
            (
                vec![amd64, arm64],
                r#"{"platform":[{"os":"linux","architecture":"amd64"},{"os":"linux","architecture":"arm64"}]}"#,
            ),
        ] {
            let text = serde_json::to_string(&Request { platforms: platforms.clone() }).unwrap();
            assert_eq!(text, wanted);
            assert_eq!(serde_json::from_str::<Request>(&text).unwrap().platforms, platforms);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut decoder = Decoder::default();
            decoder.push(&bytes);
            while let Ok(Some(_)) = decoder.next() {}
        }
    }
}
