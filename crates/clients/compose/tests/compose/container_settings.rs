//! Tests of merging container settings, and of profiles.

use crate::common::{Files, create_input, load_all};
use wharf_compose::{Service, load};
use wharf_model::Seccomp;

fn load_merged(base: &str, over: &str) -> Service {
    let file = |keys: &str| format!("services: {{web: {{image: a, {keys}}}}}");
    let base = file(base);
    let over = file(over);
    let files = Files::new([("compose.yaml", base.as_str()), ("over.yaml", over.as_str())]);
    let loaded = load_all(&files, &["compose.yaml", "over.yaml"]).unwrap_or_else(|error| panic!("{error}"));
    loaded.project.services["web"].clone()
}

#[test]
fn lists_are_appended_and_scalars_replaced() {
    let web = load_merged(
        "group_add: [a, b], dns: 1.1.1.1, dns_search: [x], device_cgroup_rules: ['c 1:3 r'], expose: [80], \
         annotations: [a=1, b=1], pid: host, shm_size: 1m, cpu_shares: 5, scale: 2",
        "group_add: [b, c], dns: [9.9.9.9], dns_search: y, device_cgroup_rules: ['c 1:5 r'], expose: [80, 81], \
         annotations: {b: 2}, shm_size: 2m, cpu_shares: 7, scale: 3",
    );
    assert_eq!(web.container.group_add, ["a", "b", "c"]);
    assert_eq!(web.container.dns.servers, ["1.1.1.1", "9.9.9.9"]);
    assert_eq!(web.container.dns.search, ["x", "y"]);
    assert_eq!(web.container.devices.rules, ["c 1:3 r", "c 1:5 r"]);
    assert_eq!(web.expose, ["80", "81"]);
    assert_eq!((&web.container.annotations["a"][..], &web.container.annotations["b"][..]), ("1", "2"));
    assert_eq!((web.container.isolation.host_pid, &web.container.shared_namespaces.pid), (true, &None));
    let settings = &web.container.kernel_settings;
    assert_eq!((settings.shm_size, settings.cpu_shares), (2 << 20, 7));
    assert_eq!(web.deploy.replicas, Some(3));
}

#[test]
fn all_names_of_an_architecture_are_accepted() {
    for (platform, expected) in [
        ("linux/x86-64", "linux/amd64"),
        ("Linux/x86_64", "linux/amd64"),
        ("linux/aarch64/v8", "linux/arm64"),
        ("linux", "linux"),
    ] {
        let web = load_merged(&format!("platform: {platform}"), "init: true");
        assert_eq!(web.platform.as_deref(), Some(expected), "{platform}");
    }
}

#[test]
fn devices_merge_by_target_and_block_devices_by_path() {
    let web = load_merged(
        "devices: ['/dev/a:/dev/x', /dev/b], blkio_config: {weight: 10, device_read_bps: [{path: /dev/a, rate: 1}]}",
        "devices: ['/dev/c:/dev/x:r'], blkio_config: {device_read_bps: [{path: /dev/a, rate: 2}, {path: /dev/b, rate: 3}]}",
    );
    let devices: Vec<_> =
        web.container.devices.nodes.iter().map(|d| (&d.source[..], &d.target[..])).collect();
    assert_eq!(devices, [("/dev/b", "/dev/b"), ("/dev/c", "/dev/x")]);
    let io = &web.container.block_io;
    let rates: Vec<_> = io.read_bps.iter().map(|rate| (&rate.path[..], rate.rate)).collect();
    assert_eq!((io.weight, rates), (Some(10), vec![("/dev/a", 2), ("/dev/b", 3)]));
}

#[test]
fn seccomp_profile_is_read_relative_to_the_file() {
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#;
    let text = "services: {web: {image: a, security_opt: ['seccomp:sub/p.json', no-new-privileges:true]}}";
    let files = Files::new([("compose.yaml", text), ("sub/p.json", profile)]);
    let loaded = load_all(&files, &["compose.yaml"]).unwrap();
    let web = &loaded.project.services["web"];
    assert_eq!(web.container.isolation.no_new_privileges, Some(true));
    assert_eq!(web.container.isolation.seccomp, Seccomp::Profile(profile.to_owned()));
    assert_eq!(web.seccomp_path.as_deref(), Some("/work/sub/p.json"));
}

#[test]
fn services_are_selected_by_profile() {
    let text = "
services:
  web: {image: a}
  debug: {image: a, profiles: [debug, all]}
  seed: {image: a, profiles: [seed]}
";
    let files = Files::new([("compose.yaml", text)]);
    let select_services = |profiles: &[&str], variable: &str| {
        let mut input = create_input(&["compose.yaml"]);
        input.profiles = profiles.iter().map(ToString::to_string).collect();
        input.environment.insert("COMPOSE_PROFILES".to_owned(), variable.to_owned());
        let loaded = load(&input, &files).unwrap();
        loaded.project.services.keys().cloned().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(select_services(&[], ""), "web");
    assert_eq!(select_services(&["all"], ""), "web debug");
    assert_eq!(select_services(&["other"], "seed,"), "web seed");
    assert_eq!(select_services(&["*"], ""), "web debug seed");
}

#[test]
fn a_device_rate_that_is_a_list_is_an_error() {
    let text =
        "services: {web: {image: web, blkio_config: {device_read_bps: [{path: /dev/sda, rate: [1m]}]}}}";
    let files = Files::new([("compose.yaml", text)]);
    let errors = load_all(&files, &["compose.yaml"]).expect_err("the limit is not dropped");
    assert!(errors.contains("rate"), "{errors}");
}

#[test]
fn the_pull_policy_build_needs_a_build_section_and_is_printed() {
    let built = crate::common::load_project("services: {web: {image: a, build: ., pull_policy: build}}");
    assert!(built.services["web"].always_builds);
    let printed = wharf_compose::to_yaml(&built).unwrap();
    assert!(printed.contains("pull_policy: build"), "{printed}");
    assert!(!load_merged("pull_policy: build", "init: true").always_builds);
}
