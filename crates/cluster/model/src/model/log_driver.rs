//! Log drivers, which have the same names as in Docker.

use super::keywords::Keyword;
use crate::error::InvalidValue;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// Destination of a container's output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogDriver {
    /// Files on the node in the format of Docker's `json-file`.
    JsonFile,
    /// Files on the node in a compact format, compressed when full.
    #[default]
    Local,
    /// Systemd journal of the node.
    Journald,
    /// Syslog server, by default the node's own.
    Syslog,
    /// Fluentd or Fluent Bit.
    Fluentd,
    /// Graylog server.
    Gelf,
    /// Grafana Loki.
    Loki,
    /// Output is discarded.
    None,
}

impl LogDriver {
    /// All drivers.
    pub const ALL: [Self; 8] = [
        Self::JsonFile,
        Self::Local,
        Self::Journald,
        Self::Syslog,
        Self::Fluentd,
        Self::Gelf,
        Self::Loki,
        Self::None,
    ];

    /// Returns the driver's name, which is the same as in Docker.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.keyword()
    }
}

impl FromStr for LogDriver {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let names = || Self::ALL.map(Self::as_str).join(", ");
        let found = Self::from_keyword(text);
        found.ok_or_else(|| {
            InvalidValue(format!("unknown log driver {text:?}; this version supports {}", names()))
        })
    }
}
