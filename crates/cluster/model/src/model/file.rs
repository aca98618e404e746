//! Secrets and configs: small files that the cluster stores in versions and gives to the tasks that use them.

use super::is_default;
use crate::ids::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Kind of a stored file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FileKind {
    /// Stored encrypted. Only a controller with the cluster's encryption key can decrypt it.
    Secret,
    /// Stored in plain form.
    Config,
}

impl FileKind {
    /// Returns the largest size in bytes.
    #[must_use]
    pub fn max_size(self) -> usize {
        match self {
            FileKind::Secret => 500 << 10,
            FileKind::Config => 1 << 20,
        }
    }
}

/// Content of a file, encrypted or not. Clones share the bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Blob(Arc<[u8]>);

impl Blob {
    /// Returns the bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Blob(bytes.into())
    }
}

/// Shows the length only, because the content may be secret.
impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Blob({} bytes)", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl<'de> de::Visitor<'de> for Bytes {
            type Value = Blob;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(bytes.into()))
            }
            fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Blob, E> {
                Ok(bytes.into())
            }
            // JSON has no bytes, and stores them as a list of numbers.
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Blob, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = items.next_element()? {
                    bytes.push(byte);
                }
                Ok(bytes.into())
            }
        }
        deserializer.deserialize_byte_buf(Bytes)
    }
}

/// Secret or config that a stack declares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSpec {
    /// Labels of the secret or config.
    pub labels: BTreeMap<String, String>,
    /// True if the stack uses an existing secret or config, which it neither creates nor removes. This spec
    /// has no content then.
    #[serde(skip_serializing_if = "is_default")]
    pub external: bool,
    /// Version of the content; equal content has an equal version. The leader sets this field.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
    /// Content. Clients send it in plain form. The leader encrypts secrets before proposing them, and omits
    /// content that the cluster already has.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<Blob>,
    /// Size of the plain content in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub size: u64,
}

/// Secret or config in a container: a file in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileUse {
    /// Whether the file is a secret or a config.
    pub kind: FileKind,
    /// Full name, including the stack's prefix.
    pub source: String,
    /// Version of the content. The state machine sets this field, so that new content leads to a new
    /// template, and an older template uses the older content.
    pub version: String,
    /// Absolute path inside the container, or [`ENVIRONMENT_TARGET`](super::ENVIRONMENT_TARGET).
    pub target: String,
    /// User id of the owner.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// File mode.
    pub mode: u32,
}

/// Secret or config as stored by the cluster. The state finds its content by version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// Whether the file is a secret or a config.
    pub kind: FileKind,
    /// Full name.
    pub name: Arc<str>,
    /// Labels of the secret or config.
    pub labels: BTreeMap<String, String>,
    /// Stack that declares the secret or config; `None` if a user created it directly.
    pub stack: Option<Arc<str>>,
    /// Version of the current content.
    pub current: Arc<str>,
    /// Creation time.
    pub created: Timestamp,
    /// Time when the content last changed.
    pub updated: Timestamp,
}

/// Version of the content of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersion {
    /// Content; encrypted for secrets.
    pub data: Blob,
    /// Size of the plain content in bytes.
    pub size: u64,
    /// Time when this version was stored.
    pub created: Timestamp,
}
