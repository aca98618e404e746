//! Options of log drivers: which driver has which, and the forms of their values. Compose files and requests
//! of Docker's clients are checked with the same tables. Nodes check the values of the options of `fluentd`,
//! `gelf` and `loki`.

use wharf_model::LogDriver;
use wharf_units::parse_bytes;

use crate::schema::find_similar;

/// Options of all drivers except `none`.
const COMMON_OPTIONS: [&str; 7] =
    ["env", "env-regex", "labels", "labels-regex", "max-buffer-size", "mode", "tag"];
/// Options of drivers that write files.
const FILE_OPTIONS: [&str; 3] = ["compress", "max-file", "max-size"];
const SYSLOG_OPTIONS: [&str; 7] = [
    "syslog-address",
    "syslog-facility",
    "syslog-format",
    "syslog-tls-ca-cert",
    "syslog-tls-cert",
    "syslog-tls-key",
    "syslog-tls-skip-verify",
];
const FLUENTD_OPTIONS: [&str; 9] = [
    "fluentd-address",
    "fluentd-async",
    "fluentd-async-connect",
    "fluentd-buffer-limit",
    "fluentd-max-retries",
    "fluentd-request-ack",
    "fluentd-retry-wait",
    "fluentd-sub-second-precision",
    "fluentd-write-timeout",
];
const GELF_OPTIONS: [&str; 5] = [
    "gelf-address",
    "gelf-compression-level",
    "gelf-compression-type",
    "gelf-tcp-max-reconnect",
    "gelf-tcp-reconnect-delay",
];
const LOKI_OPTIONS: [&str; 10] = [
    "loki-batch-size",
    "loki-batch-wait",
    "loki-external-labels",
    "loki-max-backoff",
    "loki-min-backoff",
    "loki-retries",
    "loki-tenant-id",
    "loki-timeout",
    "loki-url",
    "no-file",
];
/// Options for the local copy that Docker keeps of logs that it sends elsewhere. Docker accepts them for
/// every driver.
const CACHE_OPTIONS: [&str; 4] = ["cache-compress", "cache-disabled", "cache-max-file", "cache-max-size"];
/// Placeholders that nodes replace in the option `tag`, besides `index .ContainerLabels "NAME"`.
const PLACEHOLDERS: [&str; 13] = [
    ".ID",
    ".FullID",
    ".Name",
    ".ImageID",
    ".ImageFullID",
    ".ImageName",
    ".Command",
    ".Hostname",
    ".DaemonName",
    ".ContainerID",
    ".ContainerName",
    ".ContainerImageID",
    ".ContainerImageName",
];

/// Fault in an option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Cause, as a text that follows the option's name.
    pub reason: String,
    /// Next step.
    pub hint: String,
}

impl Problem {
    fn new(reason: impl Into<String>, hint: impl Into<String>) -> Self {
        Problem { reason: reason.into(), hint: hint.into() }
    }
}

/// Returns the options of a driver.
fn list_options(driver: LogDriver) -> Vec<&'static str> {
    let own: &[&[&str]] = match driver {
        LogDriver::None => return Vec::new(),
        LogDriver::JsonFile | LogDriver::Local => &[&FILE_OPTIONS],
        LogDriver::Journald => &[],
        LogDriver::Syslog => &[&SYSLOG_OPTIONS],
        LogDriver::Fluentd => &[&FLUENTD_OPTIONS],
        LogDriver::Gelf => &[&GELF_OPTIONS],
        LogDriver::Loki => &[&LOKI_OPTIONS, &FILE_OPTIONS],
    };
    own.concat().into_iter().chain(COMMON_OPTIONS).collect()
}

/// Returns whether Docker accepts an option that has no effect in Wharf.
#[must_use]
pub fn is_ignored(driver: Option<LogDriver>, name: &str) -> bool {
    match (driver, name) {
        (Some(LogDriver::None), _)
        | (Some(LogDriver::Fluentd), "fluentd-async-reconnect-interval" | "fluentd-read-timeout")
        | (Some(LogDriver::Loki), "keep-file") => true,
        _ => CACHE_OPTIONS.contains(&name),
    }
}

/// Checks that a driver accepts an option. Without a driver, the node's default is used, which can be any
/// driver.
///
/// # Errors
/// If the driver has no such option.
pub fn check_name(driver: Option<LogDriver>, name: &str) -> Result<(), Problem> {
    let known = driver.map_or_else(|| LogDriver::ALL.map(list_options).concat(), list_options);
    if known.contains(&name) || is_ignored(driver, name) {
        return Ok(());
    }
    let hint = match (find_similar(name, known.iter().copied()), driver) {
        (Some(near), _) => format!("did you mean {near:?}?"),
        (None, Some(_)) => format!("its options are {}", known.join(", ")),
        (None, None) => "remove it".to_owned(),
    };
    Err(match driver {
        Some(driver) => Problem::new(format!("is not an option of the log driver {}", driver.as_str()), hint),
        None => Problem::new("is not an option of any log driver", hint),
    })
}

/// Checks the value of an option, and returns its normal form: sizes in bytes, addresses with a port.
///
/// # Errors
/// If the value is not valid.
pub fn normalise_value(name: &str, value: &str) -> Result<String, Problem> {
    let choose = |words: &[&str]| {
        if words.contains(&value) {
            Ok(value.to_owned())
        } else {
            Err(Problem::new(format!("{value:?} is not a valid value"), format!("use {}", words.join(", "))))
        }
    };
    match name {
        // As in Docker, an empty value selects the default. Only `max-buffer-size` must always be a size.
        _ if value.is_empty() && name != "max-buffer-size" => Ok(String::new()),
        "mode" => choose(&["blocking", "non-blocking"]),
        "syslog-format" => choose(&["rfc3164", "rfc5424", "rfc5424micro"]),
        "syslog-address" => normalise_syslog_address(value).ok_or_else(|| {
            let hint = "write udp://HOST:PORT, tcp://HOST:PORT, tcp+tls://HOST:PORT, unix:///PATH or unixgram:///PATH";
            Problem::new(format!("{value:?} is not a valid syslog address"), hint)
        }),
        "max-buffer-size" => parse_bytes(value)
            .map(|bytes| bytes.to_string())
            .map_err(|_| Problem::new(format!("{value:?} is not a size"), "write a size such as 4m")),
        "env-regex" | "labels-regex" => check_regex(value),
        _ => Ok(value.to_owned()),
    }
}

fn check_regex(value: &str) -> Result<String, Problem> {
    if regex::Regex::new(value).is_err() {
        let hint = "write an expression such as ^com\\.example\\.";
        return Err(Problem::new(format!("{value:?} is not a valid regular expression"), hint));
    }
    Ok(value.to_owned())
}

/// Checks an address and adds the default port: `udp://logs` becomes `udp://logs:514`.
fn normalise_syslog_address(text: &str) -> Option<String> {
    let (protocol, address) = text.split_once("://")?;
    match protocol {
        "unix" | "unixgram" => address.starts_with('/').then(|| text.to_owned()),
        "udp" | "tcp" | "tcp+tls" if !address.is_empty() => match address.rsplit_once(':') {
            // In an IPv6 address such as `[::1]`, the last colon does not separate a port.
            Some((_, port)) if !port.ends_with(']') => port.parse::<u16>().is_ok().then(|| text.to_owned()),
            // 514 is Docker's default port, also with TLS.
            _ => Some(format!("{text}:514")),
        },
        _ => None,
    }
}

/// Describes the first placeholder that nodes do not replace in the value of the option `tag`, such as
/// `{{.Foo}}` in `{{.Name}}-{{.Foo}}`.
#[must_use]
pub fn find_unknown_placeholder(tag: &str) -> Option<Problem> {
    let mut placeholders =
        tag.split("{{").skip(1).map(|rest| rest.split_once("}}").map_or(rest, |(inside, _)| inside).trim());
    let unknown = placeholders
        .find(|inside| !PLACEHOLDERS.contains(inside) && !inside.starts_with("index .ContainerLabels \""))?;
    Some(Problem::new(
        format!("contains {{{{{unknown}}}}}, which is not replaced"),
        "use placeholders such as {{.Name}}, {{.ID}}, {{.ImageName}} or {{index .ContainerLabels \"NAME\"}}",
    ))
}
