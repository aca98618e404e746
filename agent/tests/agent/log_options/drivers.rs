//! Each option that the manual lists for a log driver reaches the settings of the shim.

use wharf_model::ids::Millis;
use wharf_runtime::logs::{FluentdOptions, GelfCompression, GelfOptions, LogOptions};

use super::{Pairs, create_options, to_map};

const GELF_ADDRESS: (&str, &str) = ("gelf-address", "udp://127.0.0.1:12201");
const LOKI_URL: (&str, &str) = ("loki-url", "http://127.0.0.1:3100");

fn create(driver: &str, options: Pairs<'_>) -> LogOptions {
    create_options("run/web", &[], driver, options)
}

#[test]
fn options_of_fluentd_are_read() {
    let options = [
        ("fluentd-address", "tls://127.0.0.1:1"),
        ("fluentd-async", "true"),
        ("fluentd-retry-wait", "2s"),
        ("fluentd-max-retries", "3"),
        ("fluentd-sub-second-precision", "true"),
        ("fluentd-request-ack", "true"),
        ("fluentd-write-timeout", "4s"),
    ];
    let expected = FluentdOptions {
        address: "tls://127.0.0.1:1".to_owned(),
        in_background: true,
        retry_wait: Millis(2000),
        max_retries: 3,
        sub_second: true,
        acknowledged: true,
        timeout: Millis(4000),
    };
    assert_eq!(create("fluentd", &options).fluentd, expected);
}

#[test]
fn options_of_gelf_are_read() {
    for (name, compression) in
        [("gzip", GelfCompression::Gzip), ("zlib", GelfCompression::Zlib), ("none", GelfCompression::None)]
    {
        let options = [
            GELF_ADDRESS,
            ("gelf-compression-type", name),
            ("gelf-compression-level", "9"),
            ("gelf-tcp-max-reconnect", "5"),
            ("gelf-tcp-reconnect-delay", "2"),
        ];
        let address = GELF_ADDRESS.1.to_owned();
        let expected =
            GelfOptions { address, compression, level: 9, max_reconnects: 5, reconnect_delay: Millis(2000) };
        assert_eq!(create("gelf", &options).gelf, expected);
    }
}

#[test]
fn options_of_loki_are_read() {
    let options = [
        LOKI_URL,
        ("loki-tenant-id", "shop"),
        ("loki-timeout", "2s"),
        ("loki-retries", "3"),
        ("loki-min-backoff", "40ms"),
        ("loki-max-backoff", "5m30s"),
        ("no-file", "true"),
    ];
    let loki = create("loki", &options).loki;
    assert_eq!((loki.tenant.as_deref(), loki.retries, loki.no_file), (Some("shop"), 3, true));
    assert_eq!([loki.timeout, loki.min_backoff, loki.max_backoff], [2000, 40, 330_000].map(Millis));
}

#[test]
fn options_of_syslog_are_read() {
    for (address, expected) in [
        ("udp://127.0.0.1", "udp://127.0.0.1:514"),
        ("tcp://127.0.0.1:1", "tcp://127.0.0.1:1"),
        ("tcp+tls://127.0.0.1", "tcp+tls://127.0.0.1:514"),
        ("unix:///run/log", "unix:///run/log"),
        ("unixgram:///run/log", "unixgram:///run/log"),
    ] {
        let options =
            [("syslog-address", address), ("syslog-facility", "local0"), ("syslog-format", "rfc5424")];
        let syslog = create("syslog", &options).syslog;
        assert_eq!((syslog.address.as_str(), syslog.facility, syslog.rfc5424), (expected, 16, true));
    }
}

#[test]
fn only_the_non_blocking_mode_has_a_buffer_and_its_size_is_limited() {
    assert_eq!(create("local", &[]).buffer, None);
    for (size, bytes) in [("", 1 << 20), ("4m", 4 << 20), ("1g", 64 << 20)] {
        assert_eq!(
            create("local", &[("mode", "non-blocking"), ("max-buffer-size", size)]).buffer,
            Some(bytes)
        );
    }
    assert!(create("local", &[]).compress && !create("local", &[("compress", "false")]).compress);
}

#[test]
fn options_of_dockers_own_buffers_change_nothing() {
    for (driver, required, ignored) in [
        ("fluentd", ("tag", "a"), ("fluentd-read-timeout", "1s")),
        ("fluentd", ("tag", "a"), ("fluentd-async-reconnect-interval", "1s")),
        ("loki", LOKI_URL, ("keep-file", "true")),
        ("gelf", GELF_ADDRESS, ("cache-disabled", "true")),
    ] {
        assert_eq!(create(driver, &[required, ignored]), create(driver, &[required]), "{ignored:?}");
    }
}

#[test]
fn graylog_and_tags_get_the_image_and_the_node() {
    let image_id = format!("sha256:{}", "ab".repeat(32));
    let tag = "{{.ImageFullID}} {{.ImageName}} {{.Hostname}} {{.DaemonName}}";
    let gelf = create("gelf", &[GELF_ADDRESS, ("tag", tag)]);
    assert_eq!(gelf.tag, format!("{image_id} registry.invalid/app:1 a1 wharf"));
    let expected = [
        ("container_name", "web"),
        ("image_name", "registry.invalid/app:1"),
        ("image_id", image_id.as_str()),
        ("command", "sh -c true"),
    ];
    assert_eq!(gelf.attrs, to_map(&expected));
}
