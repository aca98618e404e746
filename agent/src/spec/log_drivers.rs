//! Parses the options of the log drivers that send logs to syslog, fluentd, Graylog (GELF) and Loki. They
//! have the same names as in Docker.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use wharf_model::ids::Millis;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use wharf_runtime::logs::{
    FluentdOptions, GelfCompression, GelfOptions, LogDriver, LokiOptions, SyslogOptions, TlsOptions,
    parse_facility,
};

/// Docker's default of `fluentd-buffer-limit`.
const DEFAULT_BUFFER_BYTES: u64 = 1 << 20;

/// Options of a log driver, as the user has given them.
pub(super) struct DriverOptions<'a>(pub(super) &'a BTreeMap<String, String>);

impl<'a> DriverOptions<'a> {
    /// Rejects unknown options of `fluentd`, `gelf` and `loki`.
    ///
    /// The options of other drivers are only checked when a user creates a container or service, not here.
    /// Stored specs with these drivers may have unknown options, and their next tasks must still start.
    pub(super) fn check(&self, driver: LogDriver) -> Result<()> {
        if !matches!(driver, LogDriver::Fluentd | LogDriver::Gelf | LogDriver::Loki) {
            return Ok(());
        }
        self.0.keys().try_for_each(|name| wharf_engine::check_log_option(driver.as_str(), name))
    }

    /// Returns an option, or `None` if it is missing or empty.
    pub(super) fn find(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Parses an option, or returns its default.
    fn parse<T>(&self, key: &str, default: T, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
        match self.find(key) {
            None => Ok(default),
            Some(text) => parse(text).with_context(|| format!("{key}: {text:?} is not a valid value")),
        }
    }

    fn parse_flag(&self, key: &str) -> Result<bool> {
        self.parse(key, /* default */ false, |text| match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        })
    }

    fn parse_number(&self, key: &str, default: u32) -> Result<u32> {
        self.parse(key, default, |text| text.parse().ok())
    }

    /// Parses a duration.
    fn parse_millis(&self, key: &str, default: Millis) -> Result<Millis> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).ok().map(Millis);
        self.parse(key, default, |text| humantime::parse_duration(text).ok().and_then(millis))
    }

    /// Returns the size of the buffer for times without a connection to fluentd, or `None` without
    /// `fluentd-async`. Without a buffer, the container waits until the connection works again.
    pub(super) fn parse_buffer_size(&self) -> Result<Option<u64>> {
        let limit = self.parse("fluentd-buffer-limit", DEFAULT_BUFFER_BYTES, parse_bytes)?;
        Ok(self.is_asynchronous()?.then_some(limit))
    }

    fn is_asynchronous(&self) -> Result<bool> {
        Ok(self.parse_flag("fluentd-async")? || self.parse_flag("fluentd-async-connect")?)
    }

    /// Parses the options for syslog.
    pub(super) fn parse_syslog(&self) -> Result<SyslogOptions> {
        let default = SyslogOptions::default();
        let address =
            self.parse("syslog-address", default.address, |text| match text.split_once("://")? {
                ("unix" | "unixgram", _) => Some(text.to_owned()),
                // The default port of syslog. Docker also uses it with TLS.
                (protocol @ ("udp" | "tcp" | "tcp+tls"), address) => {
                    Some(format!("{protocol}://{}", add_default_port(address, Some(514))?))
                }
                _ => None,
            })?;
        Ok(SyslogOptions {
            tls: if address.starts_with("tcp+tls:") { self.parse_syslog_tls()? } else { default.tls },
            address,
            facility: self.parse("syslog-facility", default.facility, parse_facility)?,
            rfc5424: self.find("syslog-format").is_some_and(|format| format.starts_with("rfc5424")),
        })
    }

    fn parse_syslog_tls(&self) -> Result<TlsOptions> {
        let parse_path = |key: &str| match self.find(key) {
            Some(path) if !path.starts_with('/') => {
                bail!("{key}: {path:?} must be an absolute path on the node")
            }
            path => Ok(path.map(PathBuf::from)),
        };
        let certificate = parse_path("syslog-tls-cert")?;
        let key = parse_path("syslog-tls-key")?;
        if certificate.is_some() != key.is_some() {
            bail!("syslog-tls-cert and syslog-tls-key need each other: set both");
        }
        Ok(TlsOptions {
            ca_file: parse_path("syslog-tls-ca-cert")?,
            client_files: certificate.zip(key),
            skip_verify: self.parse_flag("syslog-tls-skip-verify")?,
        })
    }

    /// Parses the options for fluentd.
    pub(super) fn parse_fluentd(&self) -> Result<FluentdOptions> {
        let default = FluentdOptions::default();
        let address = self.parse("fluentd-address", default.address, |text| {
            let (protocol, address) = text.split_once("://").unwrap_or(("tcp", text));
            match protocol {
                "unix" => address.starts_with('/').then(|| text.to_owned()),
                // The default port of fluentd.
                "tcp" | "tls" => Some(format!("{protocol}://{}", add_default_port(address, Some(24224))?)),
                _ => None,
            }
        })?;
        Ok(FluentdOptions {
            address,
            in_background: self.is_asynchronous()?,
            retry_wait: self.parse_millis("fluentd-retry-wait", default.retry_wait)?,
            max_retries: self.parse_number("fluentd-max-retries", default.max_retries)?,
            sub_second: self.parse_flag("fluentd-sub-second-precision")?,
            acknowledged: self.parse_flag("fluentd-request-ack")?,
            timeout: self.parse_millis("fluentd-write-timeout", default.timeout)?.max(Millis(1)),
        })
    }

    /// Parses the options for Graylog.
    pub(super) fn parse_gelf(&self) -> Result<GelfOptions> {
        let default = GelfOptions::default();
        let text =
            self.find("gelf-address").context("the log driver gelf needs gelf-address: udp://HOST:PORT")?;
        // GELF has no default port.
        let address = match text.split_once("://") {
            Some((protocol @ ("udp" | "tcp"), host_and_port)) => {
                add_default_port(host_and_port, /* default */ None)
                    .map(|host_and_port| format!("{protocol}://{host_and_port}"))
            }
            _ => None,
        };
        let address = address.with_context(|| {
            format!("gelf-address: {text:?} must have the form udp://HOST:PORT or tcp://HOST:PORT")
        })?;
        let compression = self.parse("gelf-compression-type", default.compression, |text| match text {
            "gzip" => Some(GelfCompression::Gzip),
            "zlib" => Some(GelfCompression::Zlib),
            "none" => Some(GelfCompression::None),
            _ => None,
        })?;
        let level = self.parse("gelf-compression-level", default.level, |text| match text {
            // Docker's value for the algorithm's default.
            "-1" => Some(6),
            text => text.parse().ok().filter(|level| *level <= 9),
        })?;
        let delay_seconds = self.parse_number("gelf-tcp-reconnect-delay", 1)?;
        Ok(GelfOptions {
            address,
            compression,
            level,
            max_reconnects: self.parse_number("gelf-tcp-max-reconnect", default.max_reconnects)?,
            reconnect_delay: Millis::from_secs(delay_seconds.into()),
        })
    }

    /// Parses the options for Loki. `labels` are added to every stream. `expand` replaces variables such as
    /// `{{.Name}}` in the values of labels.
    pub(super) fn parse_loki(
        &self,
        mut labels: BTreeMap<String, String>,
        expand: impl Fn(&str) -> String,
    ) -> Result<LokiOptions> {
        let default = LokiOptions::default();
        let url = self
            .find("loki-url")
            .context("the log driver loki needs loki-url: http://HOST:3100/loki/api/v1/push")?;
        let url = Url::parse(url).context("loki-url must have the form http://HOST:3100/loki/api/v1/push")?;
        for pair in self.find("loki-external-labels").into_iter().flat_map(|list| list.split(',')) {
            let (name, value) = pair
                .split_once('=')
                .with_context(|| format!("loki-external-labels: {pair:?} must have the form name=value"))?;
            labels.insert(name.trim().to_owned(), expand(value.trim()));
        }
        // Loki accepts letters, digits and underscores in label names.
        let replace_invalid = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let labels =
            labels.into_iter().map(|(name, value)| (name.chars().map(replace_invalid).collect(), value));
        // The tenant is optional, so the parsed value is itself an `Option`. It is sent in an HTTP header.
        let tenant =
            self.parse(
                "loki-tenant-id",
                /* default */ None,
                |text| is_header_text(text).then(|| Some(text.to_owned())),
            )?;
        Ok(LokiOptions {
            address: url.address,
            host: url.host,
            path: url.path,
            authorization: url.authorization,
            tenant,
            labels: labels.collect(),
            batch_wait: self.parse_millis("loki-batch-wait", default.batch_wait)?,
            batch_size: self.parse("loki-batch-size", default.batch_size, parse_bytes)?,
            timeout: self.parse_millis("loki-timeout", default.timeout)?.max(Millis(1)),
            retries: self.parse_number("loki-retries", default.retries)?,
            min_backoff: self.parse_millis("loki-min-backoff", default.min_backoff)?,
            max_backoff: self.parse_millis("loki-max-backoff", default.max_backoff)?,
            no_file: self.parse_flag("no-file")?,
        })
    }
}

/// URL of a log server, split for requests.
struct Url {
    /// Protocol, host and port to connect to, such as `tls://logs.example.com:443`.
    address: String,
    host: String,
    path: String,
    /// Value of the Authorization header, if the URL contains a login.
    authorization: Option<String>,
}

impl Url {
    /// Parses a URL. Returns `None` if it is not valid.
    fn parse(text: &str) -> Option<Self> {
        let (protocol, port, address_and_path) = match text.split_once("://")? {
            ("http", address_and_path) => ("tcp", 80, address_and_path),
            ("https", address_and_path) => ("tls", 443, address_and_path),
            _ => return None,
        };
        let (authority, path) = match address_and_path.find('/') {
            Some(slash) => address_and_path.split_at(slash),
            None => (address_and_path, "/loki/api/v1/push"),
        };
        let (login, host) = match authority.rsplit_once('@') {
            Some((login, host)) => (Some(decode_percent(login)?), host),
            None => (None, authority),
        };
        // Host and path are written into the HTTP request as they are.
        let is_safe = is_header_text(path) && is_header_text(host) && !path.contains(' ');
        let address = format!("{protocol}://{}", add_default_port(host, Some(port))?);
        is_safe.then(|| Url {
            address,
            host: host.to_owned(),
            path: path.to_owned(),
            authorization: login.map(|login| format!("Basic {}", STANDARD.encode(login))),
        })
    }
}

/// Decodes percent-encoded characters in a login. Returns `None` if an encoding is not valid.
fn decode_percent(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut decoded = parts.next()?.as_bytes().to_vec();
    // Each further part begins with the two hexadecimal digits that followed a `%`.
    for part in parts {
        decoded.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        decoded.extend_from_slice(part.get(2..)?.as_bytes());
    }
    Some(decoded)
}

/// Returns whether a string can be part of an HTTP header without starting another header.
fn is_header_text(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_graphic() || c == ' ')
}

/// Returns `host:port`, with the default port if the address has none. Returns `None` for an invalid address,
/// and for one without a port if there is no default.
fn add_default_port(address: &str, default: Option<u16>) -> Option<String> {
    // The last colon of an IPv6 address without a port is inside of the brackets.
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, default?),
    };
    (!host.is_empty() && !host.contains('/')).then(|| format!("{host}:{port}"))
}

/// Parses a number of bytes, such as `1048576`, `1.5m` or `8MiB`. Returns `None` for other texts.
pub(super) fn parse_bytes(text: &str) -> Option<u64> {
    wharf_units::parse_unsigned_bytes(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(options: &[(&str, &str)]) -> BTreeMap<String, String> {
        options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn addresses_have_dockers_format() {
        let fluentd = |address| {
            DriverOptions(&given(&[("fluentd-address", address)])).parse_fluentd().map(|one| one.address)
        };
        let table = [
            ("", "tcp://127.0.0.1:24224"),
            ("logs", "tcp://logs:24224"),
            ("logs:1", "tcp://logs:1"),
            ("tls://[fd00::1]", "tls://[fd00::1]:24224"),
            ("unix:///run/fluentd.sock", "unix:///run/fluentd.sock"),
        ];
        for (address, expected) in table {
            assert_eq!(fluentd(address).unwrap(), expected);
        }
        assert!(fluentd("http://logs").unwrap_err().to_string().contains("fluentd-address"));
        let gelf =
            |address| DriverOptions(&given(&[("gelf-address", address)])).parse_gelf().map(|one| one.address);
        assert_eq!(gelf("udp://logs:12201").unwrap(), "udp://logs:12201");
        for wrong in ["", "logs:12201", "udp://logs", "unix:///x"] {
            assert!(gelf(wrong).unwrap_err().to_string().contains("gelf-address"), "{wrong}");
        }
    }

    #[test]
    fn a_url_is_split_into_the_parts_of_a_request() {
        let options = given(&[
            ("loki-url", "https://7:p%40ss@logs.example.com/loki/api/v1/push"),
            ("loki-external-labels", "job=web,where={{.Name}}"),
            ("loki-batch-wait", "5s"),
            ("loki-batch-size", "400k"),
        ]);
        let labels = [("com.example.team".to_owned(), "a".to_owned())].into();
        let loki = DriverOptions(&options)
            .parse_loki(labels, |value| value.replace("{{.Name}}", "shop/web.1"))
            .unwrap();
        assert_eq!(
            (loki.address.as_str(), loki.host.as_str()),
            ("tls://logs.example.com:443", "logs.example.com")
        );
        assert_eq!(loki.authorization.as_deref(), Some("Basic NzpwQHNz"));
        let labels = given(&[("com_example_team", "a"), ("job", "web"), ("where", "shop/web.1")]);
        assert_eq!((loki.labels, loki.batch_wait, loki.batch_size), (labels, Millis(5000), 400 << 10));
        for wrong in ["logs:3100", "ftp://logs", "http://logs:3100/a b", "http://logs\r\nX: y"] {
            let options = given(&[("loki-url", wrong)]);
            assert!(DriverOptions(&options).parse_loki(BTreeMap::new(), str::to_owned).is_err(), "{wrong}");
        }
    }

    #[test]
    fn sizes_have_the_same_forms_as_in_compose_files() {
        for (size, bytes) in [("1.5m", 3 << 19), ("1mib", 1 << 20), ("8MB", 8 << 20), ("100", 100)] {
            let loki = given(&[("loki-url", "http://logs"), ("loki-batch-size", size)]);
            assert_eq!(
                DriverOptions(&loki).parse_loki(BTreeMap::new(), str::to_owned).unwrap().batch_size,
                bytes
            );
            let fluentd = given(&[("fluentd-async", "true"), ("fluentd-buffer-limit", size)]);
            assert_eq!(DriverOptions(&fluentd).parse_buffer_size().unwrap(), Some(bytes));
        }
    }

    #[test]
    fn unknown_options_and_wrong_values_are_rejected() {
        let options = given(&[("tag", "x"), ("gelf-adress", "udp://logs:1")]);
        let error = DriverOptions(&options).check(LogDriver::Gelf).unwrap_err().to_string();
        assert!(
            error.contains("'gelf-adress'") && error.ends_with("did you mean \"gelf-address\"?"),
            "{error}"
        );
        let options = given(&[("fluentd-max-retries", "many")]);
        assert_eq!(
            DriverOptions(&options).parse_fluentd().unwrap_err().to_string(),
            "fluentd-max-retries: \"many\" is not a valid value"
        );
        let buffer = |list: &[(&str, &str)]| DriverOptions(&given(list)).parse_buffer_size().unwrap();
        assert_eq!(buffer(&[("fluentd-buffer-limit", "8MB")]), None);
        assert_eq!(buffer(&[("fluentd-buffer-limit", "8MB"), ("fluentd-async", "true")]), Some(8 << 20));
    }
}
