//! Options of drivers that send logs to the servers of other systems.

use std::collections::BTreeMap;
use std::path::PathBuf;
use wharf_model::ids::Millis;

use serde::{Deserialize, Serialize};

/// Certificates for connections to a log server. The files are on the node, and have the format PEM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsOptions {
    /// File with certificates that are trusted besides the CAs of the node.
    pub ca_file: Option<PathBuf>,
    /// Files with the client's certificate and with its key.
    pub client_files: Option<(PathBuf, PathBuf)>,
    /// Accept every certificate of the server.
    pub skip_verify: bool,
}

/// Options for fluentd and Fluent Bit, which are reached by the Forward protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FluentdOptions {
    /// Address: `tcp://host:port`, `tls://host:port` or `unix:///path`.
    pub address: String,
    /// Start the container even if the server cannot be reached yet.
    pub in_background: bool,
    /// Delay before the first retry. Later delays are longer.
    pub retry_wait: Millis,
    /// Largest number of retries.
    pub max_retries: u32,
    /// Send times with nanoseconds instead of seconds.
    pub sub_second: bool,
    /// Wait for the server's acknowledgement of each line.
    pub acknowledged: bool,
    /// Timeout for a connection or a line.
    pub timeout: Millis,
}

impl Default for FluentdOptions {
    fn default() -> Self {
        Self {
            address: "tcp://127.0.0.1:24224".into(),
            in_background: false,
            retry_wait: Millis::from_secs(1),
            max_retries: u32::MAX,
            sub_second: false,
            acknowledged: false,
            timeout: Millis::from_secs(10),
        }
    }
}

/// Compression of messages to a Graylog server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GelfCompression {
    /// Messages are compressed with gzip.
    #[default]
    Gzip,
    /// Messages are compressed with zlib.
    Zlib,
    /// No compression.
    None,
}

/// Options for Graylog and other servers that accept GELF.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GelfOptions {
    /// Address: `udp://host:port` or `tcp://host:port`.
    pub address: String,
    /// Compression of datagrams. Messages sent by TCP are never compressed.
    pub compression: GelfCompression,
    /// Compression level, from 0 to 9.
    pub level: u32,
    /// Largest number of attempts to reconnect by TCP.
    pub max_reconnects: u32,
    /// Delay between these attempts.
    pub reconnect_delay: Millis,
}

impl Default for GelfOptions {
    fn default() -> Self {
        Self {
            address: String::new(),
            compression: GelfCompression::default(),
            level: 1,
            max_reconnects: 3,
            reconnect_delay: Millis::from_secs(1),
        }
    }
}

/// Options for Grafana Loki.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LokiOptions {
    /// Address: `tcp://host:port` or `tls://host:port`.
    pub address: String,
    /// Value of the `Host` header: the host, with the port if it is not the default one.
    pub host: String,
    /// Path of the push API.
    pub path: String,
    /// Value of the `Authorization` header.
    pub authorization: Option<String>,
    /// Tenant that the lines belong to, on a server with several tenants.
    pub tenant: Option<String>,
    /// Labels of the container's log streams.
    pub labels: BTreeMap<String, String>,
    /// Longest time for which lines are collected before they are sent.
    pub batch_wait: Millis,
    /// Approximate largest size of a batch in bytes.
    pub batch_size: u64,
    /// Timeout of a request.
    pub timeout: Millis,
    /// Largest number of retries for a batch; 0 for no limit.
    pub retries: u32,
    /// Delay before the first retry.
    pub min_backoff: Millis,
    /// Longest delay between retries.
    pub max_backoff: Millis,
    /// Do not also store the lines on the node.
    pub no_file: bool,
}

impl Default for LokiOptions {
    fn default() -> Self {
        Self {
            address: String::new(),
            host: String::new(),
            path: String::new(),
            authorization: None,
            tenant: None,
            labels: BTreeMap::new(),
            batch_wait: Millis::from_secs(1),
            batch_size: 1 << 20,
            timeout: Millis::from_secs(10),
            retries: 10,
            min_backoff: Millis(500),
            max_backoff: Millis::from_secs(300),
            no_file: false,
        }
    }
}

/// Omits the credentials.
impl std::fmt::Debug for LokiOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LokiOptions")
            .field("address", &self.address)
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}
