//! Tests of the options of `wharf-agent` and of their defaults, as the manual gives them.

use std::path::{Path, PathBuf};

use clap::Parser;
use wharf_agent::program::cli::Cli;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(["wharf-agent", "--name", "a1"].into_iter().chain(line.split_whitespace()))
}

#[test]
fn images_are_deleted_between_two_thresholds() {
    for (line, expected) in [
        ("", Some((85, 75))),
        ("--image-gc-high 60 --image-gc-low 40", Some((60, 40))),
        ("--image-gc-high 50", Some((50, 50))),
        ("--image-gc-high 100", None),
    ] {
        let thresholds = parse(line).unwrap().settings().unwrap().image_gc;
        assert_eq!(thresholds.map(|percent| (percent.high, percent.low)), expected, "{line}");
    }
}

#[test]
fn options_for_registries_become_settings() {
    let line = "--registry-mirror docker.io=one:5000 --registry-mirror docker.io=two:5000 \
                --registry-plain-http one:5000 --registry-config /config.json --registry-ca /ca.pem \
                --image-downloads 2";
    let settings = parse(line).unwrap().settings().unwrap();
    assert_eq!(settings.registries.mirrors["docker.io"], ["one:5000", "two:5000"]);
    assert_eq!(settings.registries.docker_config.as_deref(), Some(Path::new("/config.json")));
    assert!(settings.plain_http_registries.contains("one:5000"));
    assert_eq!((settings.registry_cas, settings.image_downloads), (vec![PathBuf::from("/ca.pem")], 2));
}

#[test]
fn containers_have_a_minute_when_the_machine_shuts_down() {
    for (line, seconds) in [("", 60), ("--shutdown-seconds 200", 200)] {
        assert_eq!(parse(line).unwrap().settings().unwrap().shutdown_timeout.as_secs(), seconds, "{line}");
    }
    let unit = include_str!("../../../deploy/systemd/wharf-agent.service");
    let timeout = unit.lines().find_map(|line| line.strip_prefix("TimeoutStopSec=")).unwrap();
    assert!(timeout.parse::<u64>().unwrap() > 60, "systemd would kill the agent first");
}

#[test]
fn plugins_and_devices_are_found_in_the_usual_directories() {
    let settings = parse("").unwrap().settings().unwrap();
    assert_eq!(settings.cni_lists, Path::new("/etc/cni/net.d"));
    assert_eq!(settings.cdi_specs, ["/etc/cdi", "/var/run/cdi"].map(PathBuf::from));
    let plugins = ["/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins"];
    assert_eq!(settings.plugin_dirs, plugins.map(PathBuf::from));
}

#[test]
fn a_rootless_agent_has_a_label_and_lacks_some_options() {
    assert_eq!(parse("--rootless").unwrap().settings().unwrap().labels["rootless"], "true");
    for line in ["--userns-remap auto", "--metrics-listen 127.0.0.1:9480 --metrics-token-file /token"] {
        assert!(parse(line).is_ok() && parse(&format!("--rootless {line}")).is_err(), "{line}");
    }
    assert!(parse("--metrics-listen 127.0.0.1:9480").is_err(), "the port needs a token");
}
