//! Options with which a container configures its log driver.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharf_model::LogDriver;

use super::remote::{FluentdOptions, GelfOptions, LokiOptions, TlsOptions};

/// Log driver of a container and its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogOptions {
    /// Destination of the output.
    pub driver: LogDriver,
    /// Size in bytes at which a file is rotated; never if absent.
    pub max_size: Option<u64>,
    /// Largest number of files, including the current one. At least 1.
    pub max_files: u32,
    /// Compress full files of the driver `local`.
    pub compress: bool,
    /// Size in bytes of the buffer for output that the driver does not accept yet. Further output is dropped
    /// and counted. If absent, the container waits.
    pub buffer: Option<u64>,
    /// Id of the container as clients of Docker see it. If it is empty, drivers use the runtime's id.
    pub container_id: String,
    /// Name of the container in the journal and in syslog.
    pub tag: String,
    /// Attributes added to every line.
    pub attrs: BTreeMap<String, String>,
    /// Options of the driver `syslog`.
    pub syslog: SyslogOptions,
    /// Options of the driver `fluentd`.
    pub fluentd: FluentdOptions,
    /// Options of the driver `gelf`.
    pub gelf: GelfOptions,
    /// Options of the driver `loki`.
    pub loki: LokiOptions,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            driver: LogDriver::default(),
            max_size: Some(10 * 1024 * 1024),
            max_files: 3,
            compress: true,
            buffer: None,
            container_id: String::new(),
            tag: String::new(),
            attrs: BTreeMap::new(),
            syslog: SyslogOptions::default(),
            fluentd: FluentdOptions::default(),
            gelf: GelfOptions::default(),
            loki: LokiOptions::default(),
        }
    }
}

/// Options of the driver `syslog`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyslogOptions {
    /// Address: `unixgram:///path`, `unix:///path`, `udp://host:port`, `tcp://host:port` or
    /// `tcp+tls://host:port`.
    pub address: String,
    /// Facility number.
    pub facility: u8,
    /// Use the format of RFC 5424 instead of RFC 3164.
    pub rfc5424: bool,
    /// Certificates for `tcp+tls`.
    pub tls: TlsOptions,
}

impl Default for SyslogOptions {
    fn default() -> Self {
        // Facility 3 is `daemon`, as in Docker.
        Self {
            address: "unixgram:///dev/log".into(),
            facility: 3,
            rfc5424: false,
            tls: TlsOptions::default(),
        }
    }
}

/// Returns the number of a syslog facility, given by name or number.
#[must_use]
pub fn parse_facility(name: &str) -> Option<u8> {
    // Facilities 12 to 15 have no common names.
    const NAMES: [&str; 24] = [
        "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
        "", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
    ];
    let named = NAMES.iter().position(|known| !name.is_empty() && *known == name);
    let number = named.or_else(|| name.parse().ok().filter(|number| *number < NAMES.len()))?;
    u8::try_from(number).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_the_same_as_in_docker() {
        for driver in LogDriver::ALL {
            assert_eq!(driver.as_str().parse(), Ok(driver));
        }
        assert!("splunk".parse::<LogDriver>().unwrap_err().0.contains("json-file, local"));
        assert_eq!(
            (parse_facility("daemon"), parse_facility("local7"), parse_facility("23")),
            (Some(3), Some(23), Some(23))
        );
        assert_eq!((parse_facility(""), parse_facility("24"), parse_facility("x")), (None, None, None));
    }
}
