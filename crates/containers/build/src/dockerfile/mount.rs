//! Parses `--mount` and `--network` of `RUN`.

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};

use super::words::split_comma_separated;
use crate::ssh::DEFAULT_ID;

/// Network of a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunNetwork {
    /// Network that the build sets for all its commands, or else the bridge of the node.
    #[default]
    Default,
    /// Only the loopback interface.
    None,
    /// Network of the node.
    Host,
}

impl RunNetwork {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        match text {
            "default" => Ok(RunNetwork::Default),
            "none" => Ok(RunNetwork::None),
            "host" => Ok(RunNetwork::Host),
            other => Err(anyhow!("--network must be default, none or host, not {other:?}")),
        }
    }

    /// Returns the name in Dockerfiles.
    pub fn name(self) -> &'static str {
        match self {
            RunNetwork::Default => "default",
            RunNetwork::None => "none",
            RunNetwork::Host => "host",
        }
    }
}

/// Mount of a `RUN` instruction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Type and source of the mount.
    pub kind: MountKind,
    /// Mount point. Optional for secrets and SSH agents.
    pub target: Option<String>,
}

/// Use of a cache by several builds at the same time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sharing {
    /// All builds can use the cache.
    #[default]
    Shared,
    /// Other builds get a separate cache.
    Private,
    /// Only one build at a time can use the cache, and other builds wait.
    Locked,
}

/// Type and source of a [`Mount`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountKind {
    /// Files of the context, a stage or an image.
    Bind {
        /// Stage or image. The default is the context.
        from: Option<String>,
        /// Path in the source.
        source: String,
        /// Allow writes, which are discarded after the command.
        writable: bool,
    },
    /// Directory that is kept between builds.
    Cache {
        /// Name of the cache. The default is the target.
        id: Option<String>,
        /// Use by several builds at the same time.
        sharing: Sharing,
        /// Mount the cache read-only.
        read_only: bool,
        /// Stage or image with the initial content.
        from: Option<String>,
        /// Path of the initial content.
        source: Option<String>,
        /// Owner of a new cache.
        uid: Option<u32>,
        /// Group of a new cache.
        gid: Option<u32>,
        /// Permission bits of a new cache.
        mode: Option<u32>,
    },
    /// File system in memory.
    Tmpfs {
        /// Largest size in bytes.
        size: Option<u64>,
        /// Mount the file system read-only.
        read_only: bool,
    },
    /// Secret file or environment variable that only this command can read.
    Secret {
        /// ID of the secret.
        id: String,
        /// Fail if the secret is missing.
        required: bool,
        /// Name of the environment variable, if the secret is passed as a variable.
        env: Option<String>,
        /// Owner of the file.
        uid: u32,
        /// Group of the file.
        gid: u32,
        /// Permission bits of the file.
        mode: u32,
    },
    /// Socket of an SSH agent on the client.
    Ssh {
        /// ID of the agent.
        id: String,
        /// Fail if the client does not forward the agent.
        required: bool,
        /// Owner of the socket.
        uid: u32,
        /// Group of the socket.
        gid: u32,
        /// Permission bits of the socket.
        mode: u32,
    },
}

impl Mount {
    /// Parses the value of `--mount`, such as `type=cache,target=/root/.cache,sharing=locked`.
    ///
    /// # Errors
    /// If an option is unknown, missing or invalid.
    pub fn parse(text: &str) -> Result<Self> {
        let mut options = RemainingOptions(Vec::new());
        for field in split_comma_separated(text) {
            let (key, value) = match field.split_once('=') {
                Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
                None => (field, None),
            };
            options.0.push(MountOption { key: key.trim().to_ascii_lowercase(), value });
        }
        // Each `take_…` call removes its option, so an option that is left at the end does not apply to this
        // type.
        let type_name = options.take_text("type").unwrap_or_else(|| "bind".into());
        let target = options.take_first_text(&["target", "dst", "destination"]);
        let is_read_only_by_default = !matches!(type_name.as_str(), "cache" | "tmpfs");
        let read_only = options.take_read_only(is_read_only_by_default)?;
        let kind = match type_name.as_str() {
            "bind" => {
                let source = options.take_first_text(&["source", "src"]).unwrap_or_else(|| "/".into());
                MountKind::Bind { from: options.take_text("from"), source, writable: !read_only }
            }
            "cache" => MountKind::Cache {
                id: options.take_text("id"),
                sharing: match options.take_text("sharing").as_deref() {
                    None | Some("shared") => Sharing::Shared,
                    Some("private") => Sharing::Private,
                    Some("locked") => Sharing::Locked,
                    Some(other) => {
                        bail!("sharing must be shared, private or locked, not {other}");
                    }
                },
                read_only,
                from: options.take_text("from"),
                source: options.take_first_text(&["source", "src"]),
                uid: options.take_number("uid", 10)?,
                gid: options.take_number("gid", 10)?,
                mode: options.take_number("mode", 8)?,
            },
            "tmpfs" => {
                let size = options.take_text("size").map(|s| parse_size(&s)).transpose()?;
                MountKind::Tmpfs { size, read_only }
            }
            "secret" => {
                // The default ID is the file name of the target.
                let target_name = target.as_deref().and_then(|path| path.rsplit('/').next());
                let id = options
                    .take_first_text(&["id", "source", "src"])
                    .or_else(|| target_name.map(str::to_owned));
                MountKind::Secret {
                    id: id
                        .filter(|id| !id.is_empty())
                        .context("a secret requires an id, such as id=token")?,
                    required: options.take_flag("required")?,
                    env: options.take_text("env"),
                    uid: options.take_id("uid")?,
                    gid: options.take_id("gid")?,
                    mode: options.take_mode(0o400)?,
                }
            }
            "ssh" => MountKind::Ssh {
                id: options.take_text("id").filter(|id| !id.is_empty()).unwrap_or_else(|| DEFAULT_ID.into()),
                required: options.take_flag("required")?,
                uid: options.take_id("uid")?,
                gid: options.take_id("gid")?,
                mode: options.take_mode(0o600)?,
            },
            other => bail!("type must be bind, cache, tmpfs, secret or ssh, not {other}"),
        };
        if target.is_none() && !matches!(kind, MountKind::Secret { .. } | MountKind::Ssh { .. }) {
            bail!("the target is missing: add it, such as target=/path");
        }
        options.check_none_left()?;
        Ok(Mount { kind, target })
    }
}

/// Options of `--mount` that are not processed yet.
struct RemainingOptions(Vec<MountOption>);

struct MountOption {
    key: String,
    /// `None` for a flag without `=`, such as `readonly`.
    value: Option<String>,
}

impl RemainingOptions {
    /// Removes an option. Returns `None` if it is missing.
    fn take(&mut self, key: &str) -> Option<MountOption> {
        let index = self.0.iter().position(|option| option.key == key)?;
        Some(self.0.remove(index))
    }

    fn take_text(&mut self, key: &str) -> Option<String> {
        self.take(key)?.value
    }

    /// Removes all aliases of an option, such as `source` and `src`. Returns the value of the first alias in
    /// `keys` that has a value.
    fn take_first_text(&mut self, keys: &[&str]) -> Option<String> {
        let mut found = None;
        for key in keys {
            let value = self.take_text(key);
            if found.is_none() {
                found = value;
            }
        }
        found
    }

    fn take_flag(&mut self, key: &str) -> Result<bool> {
        self.take(key).map_or(Ok(false), |option| parse_flag(key, option.value.as_deref()))
    }

    /// Removes the options that allow or forbid writes, and returns whether the mount is read-only. As with
    /// BuildKit, every type of mount accepts them, and the last option wins. They have no effect on secrets
    /// and SSH agents.
    fn take_read_only(&mut self, default: bool) -> Result<bool> {
        let mut read_only = default;
        let is_access = |key: &str| matches!(key, "ro" | "readonly" | "rw" | "readwrite");
        while let Some(index) = self.0.iter().position(|option| is_access(&option.key)) {
            let MountOption { key, value } = self.0.remove(index);
            let is_set = parse_flag(&key, value.as_deref())?;
            // `rw=false` is the same as `ro`, and `ro=false` the same as `rw`.
            read_only = if matches!(key.as_str(), "ro" | "readonly") { is_set } else { !is_set };
        }
        Ok(read_only)
    }

    /// Removes a user or group ID. The default is 0.
    fn take_id(&mut self, key: &str) -> Result<u32> {
        Ok(self.take_number(key, 10)?.unwrap_or(0))
    }

    /// Removes the permission bits, which are written in octal.
    fn take_mode(&mut self, default: u32) -> Result<u32> {
        Ok(self.take_number("mode", 8)?.unwrap_or(default))
    }

    fn take_number(&mut self, key: &str, radix: u32) -> Result<Option<u32>> {
        let Some(text) = self.take_text(key) else { return Ok(None) };
        u32::from_str_radix(&text, radix).map(Some).map_err(|_| anyhow!("{key}={text} is not a number"))
    }

    fn check_none_left(&self) -> Result<()> {
        match self.0.first() {
            None => Ok(()),
            Some(MountOption { key, .. }) => {
                Err(anyhow!("the option {key:?} does not apply to this type of mount"))
            }
        }
    }
}

/// Parses the value of an option that is true or false. Without a value, it is true.
fn parse_flag(key: &str, value: Option<&str>) -> Result<bool> {
    match value {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(anyhow!("{key} must be true or false, not {other}")),
    }
}

/// Parses a size such as `64m` or `1g`, and returns bytes.
fn parse_size(text: &str) -> Result<u64> {
    wharf_units::parse_unsigned_bytes(text).map_err(|_| anyhow!("size={text} is not a size such as 64m"))
}
