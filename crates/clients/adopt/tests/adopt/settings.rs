//! The settings of containers become a Compose file, or confirm the user's files.

use std::path::PathBuf;

use serde_json::{Value, json};
use wharf_adopt::{Content, Files, Layer, api};

use crate::fixtures::{
    add_file, assert_mentions, bind_mount, container, host, load_written, plan_named, plan_stack, read,
    volume_mount,
};

const FILE: &str = "/srv/shop/compose.yaml";

/// Keys of a service, each with what Compose makes of them in Docker.
fn list_cases() -> Vec<(&'static str, Value)> {
    let config = |fields: Value| json!({"Config": fields});
    let host_config = |fields: Value| json!({"HostConfig": fields});
    vec![
        ("command: [run, '$$HOME']", config(json!({"Cmd": ["run", "$HOME"]}))),
        ("entrypoint: [/own, '']", config(json!({"Entrypoint": ["/own", ""], "Cmd": null}))),
        ("entrypoint: [], command: [/own]", config(json!({"Entrypoint": null, "Cmd": ["/own"]}))),
        (
            "environment: {PATH: /opt, EMPTY: '', SIGNS: a=b $$c, WORD: 'no', NUMBER: '1.10'}",
            config(
                json!({"Env": ["PATH=/opt", "EMPTY=", "SIGNS=a=b $c", "WORD=no", "NUMBER=1.10", "UNSET"]}),
            ),
        ),
        ("user: '0', working_dir: /new", config(json!({"User": "0", "WorkingDir": "/new"}))),
        ("tty: true, stdin_open: true", config(json!({"Tty": true, "OpenStdin": true}))),
        (
            "stop_signal: SIGQUIT, stop_grace_period: 1s",
            config(json!({"StopSignal": "SIGQUIT", "StopTimeout": 1})),
        ),
        ("labels: {direct: one}", config(json!({"Labels": {"direct": "one"}}))),
        ("healthcheck: {disable: true}", config(json!({"Healthcheck": {"Test": ["NONE"]}}))),
        (
            "healthcheck: {test: /own check, retries: 1, start_interval: 200ms}",
            config(
                json!({"Healthcheck": {"Test": ["CMD-SHELL", "/own check"], "Retries": 1, "StartInterval": 200_000_000}}),
            ),
        ),
        (
            "hostname: main, domainname: shop.example",
            config(json!({"Hostname": "main", "Domainname": "shop.example"})),
        ),
        ("mac_address: '02:42:ac:11:00:77'", config(json!({"MacAddress": "02:42:ac:11:00:77"}))),
        (
            "container_name: main",
            json!({"Name": "/main", "NetworkSettings": {"Networks": {"shop_default": {"Aliases": ["main", "web"]}}}}),
        ),
        ("init: true, read_only: true", host_config(json!({"Init": true, "ReadonlyRootfs": true}))),
        ("group_add: [mail, '77']", host_config(json!({"GroupAdd": ["mail", "77"]}))),
        (
            "cap_drop: [ALL], cap_add: [CHOWN]",
            host_config(json!({"CapDrop": ["ALL"], "CapAdd": ["CAP_CHOWN"]})),
        ),
        (
            "privileged: true",
            host_config(json!({"Privileged": true, "SecurityOpt": ["label=disable"], "MaskedPaths": null})),
        ),
        (
            "security_opt: ['no-new-privileges:true', seccomp=unconfined, systempaths=unconfined]",
            host_config(
                json!({"SecurityOpt": ["no-new-privileges:true", "seccomp=unconfined"], "MaskedPaths": []}),
            ),
        ),
        (
            "devices: ['/dev/null:/dev/probe:rw'], device_cgroup_rules: ['c 42:* rwm']",
            host_config(json!({
                "Devices": [{"PathOnHost": "/dev/null", "PathInContainer": "/dev/probe", "CgroupPermissions": "rw"}],
                "DeviceCgroupRules": ["c 42:* rwm"]
            })),
        ),
        (
            "cgroup: host, uts: host, pid: host",
            host_config(json!({"CgroupnsMode": "host", "UTSMode": "host", "PidMode": "host"})),
        ),
        (
            "mem_limit: 64m, memswap_limit: 96m, mem_reservation: 16m, mem_swappiness: 10, oom_kill_disable: true",
            host_config(json!({
                "Memory": 67_108_864, "MemorySwap": 100_663_296, "MemoryReservation": 16_777_216,
                "MemorySwappiness": 10, "OomKillDisable": true
            })),
        ),
        (
            "deploy: {resources: {limits: {cpus: '0.9', memory: 64M, pids: 90}}}",
            host_config(
                json!({"NanoCpus": 900_000_000, "Memory": 67_108_864, "MemorySwap": 134_217_728, "PidsLimit": 90}),
            ),
        ),
        (
            "cpu_period: 50000, cpu_quota: 40000, cpu_shares: 512, cpuset: '0'",
            host_config(
                json!({"CpuPeriod": 50_000, "CpuQuota": 40_000, "CpuShares": 512, "CpusetCpus": "0"}),
            ),
        ),
        (
            "oom_score_adj: 200, ulimits: {nofile: {soft: 500, hard: 900}}",
            host_config(
                json!({"OomScoreAdj": 200, "Ulimits": [{"Name": "nofile", "Soft": 500, "Hard": 900}]}),
            ),
        ),
        (
            "shm_size: 32m, sysctls: {net.core.somaxconn: 777}",
            host_config(json!({"ShmSize": 33_554_432, "Sysctls": {"net.core.somaxconn": "777"}})),
        ),
        (
            "extra_hosts: ['near=127.0.0.1'], dns: [127.0.1.53], dns_search: [shop.example], dns_opt: [rotate]",
            host_config(json!({
                "ExtraHosts": ["near:127.0.0.1"], "Dns": ["127.0.1.53"], "DnsSearch": ["shop.example"], "DnsOptions": ["rotate"]
            })),
        ),
        (
            "ports: ['127.0.0.1:81:80', '53:53/udp']",
            host_config(json!({"PortBindings": {
                "80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "81"}], "53/udp": [{"HostIp": "", "HostPort": "53"}]
            }})),
        ),
        ("tmpfs: [/scratch]", host_config(json!({"Tmpfs": {"/scratch": ""}}))),
        (
            "volumes: [{type: tmpfs, target: /scratch, tmpfs: {size: 1m, mode: 0750}}]",
            json!({
                "Mounts": [{"Type": "tmpfs", "Source": "", "Destination": "/scratch", "RW": true}],
                "HostConfig": {"Mounts": [{"Target": "/scratch", "TmpfsOptions": {"SizeBytes": 1_048_576, "Mode": 488}}]}
            }),
        ),
        (
            "volumes: [{type: volume, source: data, target: /data, volume: {nocopy: true, subpath: part}}]",
            json!({
                "Mounts": [volume_mount("shop_data", "/data")],
                "HostConfig": {"Mounts": [{"Target": "/data", "VolumeOptions": {"NoCopy": true, "Subpath": "part"}}]}
            }),
        ),
        ("volumes: ['/opt/www:/www']", json!({"Mounts": [bind_mount("/opt/www", "/www")]})),
        ("volumes: [/data]", json!({"Mounts": [volume_mount(&"a".repeat(64), "/data")]})),
        (
            "networks: {default: {aliases: [store]}}",
            json!({"NetworkSettings": {"Networks": {"shop_default": {"Aliases": ["web", "store"]}}}}),
        ),
        (
            "network_mode: host",
            json!({"HostConfig": {"NetworkMode": "host"}, "Config": {"Hostname": "machine"}}),
        ),
        ("network_mode: none", host_config(json!({"NetworkMode": "none"}))),
    ]
}

fn format_file(keys: &str) -> String {
    format!("services:\n  web: {{image: 'app:1', restart: always, {keys}}}\nvolumes: {{data: {{}}}}\n")
}

/// Both halves together show that the translation neither loses nor invents a setting.
#[test]
fn each_setting_confirms_a_file_that_has_it_and_contradicts_one_that_lacks_it() {
    for (keys, fields) in list_cases() {
        let mut host = host(vec![container("shop", "web", fields)]);
        add_file(&mut host, FILE, &format_file(keys));
        let stack = plan_stack(&host);
        assert!(matches!(stack.files, Files::Own { .. }), "{keys}: {:#?}", stack.file_differences);
        add_file(&mut host, FILE, &format_file("pull_policy: missing"));
        let stack = plan_stack(&host);
        assert!(matches!(stack.files, Files::Written(_)), "{keys}");
        assert_mentions(&stack.file_differences, "web: ");
    }
}

#[test]
fn the_settings_of_the_image_and_of_compose_are_left_out() {
    let fields = json!({"Config": {"Env": ["PATH=/bin", "PG_VERSION=17", "PASSWORD=a$b"]}});
    let written = load_written(&plan_stack(&host(vec![container("shop", "web", fields)])));
    let web = &written["services"]["web"];
    // The printed form doubles `$`.
    assert_eq!(web["environment"], json!({"PASSWORD": "a$$b"}));
    for key in ["labels", "user", "command", "entrypoint", "healthcheck", "hostname", "shm_size", "cgroup"] {
        assert!(web[key].is_null(), "{key} in {web:#}");
    }
    assert!(web["networks"]["default"]["aliases"].is_null(), "{web:#}");
}

#[test]
fn a_name_that_compose_1_has_generated_becomes_an_alias() {
    let old = container("shop", "web", json!({"Name": "/shop_web_1"}));
    let written = load_written(&plan_stack(&host(vec![old])));
    let aliases = &written["services"]["web"]["networks"]["default"]["aliases"];
    assert!(aliases.as_array().unwrap().contains(&json!("shop_web_1")), "{written:#}");
}

#[test]
fn a_difference_is_named_without_its_secret_and_the_new_file_keeps_what_docker_does_not_record() {
    let mut host = host(vec![container("shop", "web", json!({"Config": {"Env": ["PASSWORD=running"]}}))]);
    let keys = "environment: {PASSWORD: edited}, post_start: [{command: [/hook]}], secrets: [word]";
    add_file(&mut host, FILE, &(format_file(keys) + "secrets: {word: {environment: WORD}}\n"));
    add_file(&mut host, "/srv/shop/.env", "WORD=hidden\n");
    let stack = plan_stack(&host);
    assert_eq!(stack.file_differences, ["web: environment PASSWORD differs, and the running value wins"]);
    let web = &load_written(&stack)["services"]["web"];
    assert_eq!(web["environment"]["PASSWORD"], "running");
    assert_eq!(web["post_start"][0]["command"], json!(["/hook"]));
    assert_eq!(web["secrets"][0]["target"], "/run/secrets/word");
    let Files::Written(files) = &stack.files else { panic!("{stack:?}") };
    assert_eq!(files["secrets/word"], Content(b"hidden".to_vec()));
}

#[test]
fn files_are_asked_for_until_all_are_there() {
    let mut host = host(vec![container("shop", "web", json!({}))]);
    assert_eq!(wharf_adopt::list_wanted_files(&host), [PathBuf::from(FILE)]);
    add_file(&mut host, FILE, &format_file("env_file: app.env"));
    let wanted = wharf_adopt::list_wanted_files(&host);
    assert_eq!(wanted, ["/srv/shop/.env", "/srv/shop/app.env"].map(PathBuf::from));
    host.files.extend(wanted.into_iter().map(|path| (path, None)));
    assert!(wharf_adopt::list_wanted_files(&host).is_empty());
    assert_mentions(&plan_stack(&host).file_differences, "cannot be loaded");
}

#[test]
fn a_relative_path_never_becomes_a_copy() {
    let mut host =
        host(vec![container("shop", "web", json!({"Mounts": [bind_mount("/srv/shop/data", "/data")]}))]);
    add_file(&mut host, FILE, &format_file("volumes: ['./data:/data']"));
    let web = &load_written(&plan_stack(&host))["services"]["web"];
    assert_eq!(web["volumes"][0]["source"], "/srv/shop/data");
    assert_eq!(web["volumes"][0]["x-wharf-from"], "node");
    assert!(web["deploy"]["placement"]["constraints"].to_string().contains("a1"), "{web:#}");
    assert_mentions(&plan_stack(&host).file_differences, "would become a copy");
    host.directories.insert("/srv/shop/data".to_owned());
    assert!(matches!(plan_stack(&host).files, Files::Own { .. }));

    host.containers[0].mounts[0].is_writable = false;
    add_file(&mut host, FILE, &format_file("volumes: ['./data:/data:ro']"));
    assert_mentions(&plan_stack(&host).file_differences, "only by a client on a1");
    host.has_client = true;
    let stack = plan_stack(&host);
    assert!(matches!(stack.files, Files::Own { .. }), "{:?}", stack.file_differences);

    let text = plan_named(&host, &[]).to_string();
    assert!(text.contains("uploads /srv/shop/data") && !text.contains("in place"), "{text}");
}

#[test]
fn a_service_that_is_unhealthy_already_does_not_hold_up_the_others() {
    let needs = json!({"Config": {"Labels": {"com.docker.compose.depends_on": "db:service_healthy:false"}}});
    let stack = plan_stack(&host(vec![
        container("shop", "db", json!({"State": {"Health": {"Status": "unhealthy"}}})),
        container("shop", "web", needs),
    ]));
    assert_mentions(&stack.warnings, "db fails its health check");
    let services = &load_written(&stack)["services"];
    assert_eq!(services["db"]["healthcheck"]["disable"], true);
    assert_eq!(services["web"]["depends_on"]["db"]["condition"], "service_started");
}

#[test]
fn the_plan_begins_with_changed_addresses_and_lost_keys() {
    let fields = json!({"Config": {"Env": ["DB=pg://172.18.0.1:5432", "OTHER=172.19.0.1"]}});
    let mut host = host(vec![container("shop", "web", fields)]);
    host.networks[0].ipam = read(json!({"Config": [{"Subnet": "172.18.0.0/16"}]}));
    add_file(&mut host, FILE, &format_file("build: ./app"));
    let text = plan_named(&host, &[]).to_string();
    assert!(text.contains("Take care:\n  shop: DB of web has an address in"), "{text}");
    assert!(text.contains("the new file lacks web.build") && !text.contains("OTHER of web"), "{text}");
}

#[test]
fn the_running_image_is_kept_after_its_tag_has_moved() {
    let mut host = host(vec![container("shop", "web", json!({}))]);
    host.images[0].repo_tags.clear();
    assert_eq!(plan_stack(&host).images["web"].name, "shop-web:0123456789ab");
    host.images[0].repo_digests = vec!["docker.io/library/app@sha256:ff".to_owned()];
    assert_eq!(plan_stack(&host).images["web"].name, "app:1@sha256:ff");
}

#[test]
fn no_registry_is_asked_for_an_image_that_compose_has_named() {
    let mut host = host(vec![container("shop", "web", json!({"Config": {"Image": "shop-web"}}))]);
    host.images[0].repo_tags = vec!["shop-web:latest".to_owned()];
    host.images[0].repo_digests = vec!["shop-web@sha256:ff".to_owned()];
    assert_eq!(plan_stack(&host).images["web"].digest, None);
}

#[test]
fn an_image_that_was_built_again_is_found_by_its_manifest() {
    let fields = json!({"Image": "sha256:former", "ImageManifestDescriptor": {"digest": "sha256:content"}});
    let mut host = host(vec![container("shop", "web", fields)]);
    assert_mentions(&plan_named(&host, &[]).refusals, "--force-recreate");
    host.images[0].manifests = read(json!([{"ID": "sha256:content", "Available": true}]));
    let image = &plan_stack(&host).images["web"];
    assert_eq!((image.id.as_str(), image.name.as_str()), ("sha256:0123456789abcdef", "app:1"));
}

#[test]
fn everything_that_is_lost_is_named() {
    let fields = json!({"HostConfig": {"CgroupParent": "own.slice", "FutureSetting": 3}, "Config": {"Environment": ["A=b"]}});
    let mut host = host(vec![container("shop", "web", fields)]);
    let layer = |path: &str| Layer { bytes: 4096, paths: vec!["/tmp/x".to_owned(), path.to_owned()] };
    let stack = plan_stack(&host);
    let notes = [stack.warnings, stack.notes].concat();
    for part in ["CgroupParent", "FutureSetting", "setting Environment", "post_start"] {
        assert_mentions(&notes, part);
    }
    host.layers.insert("shop-web-1".to_owned(), layer("/run/secrets/word"));
    assert_mentions(&plan_named(&host, &[]).refusals, "has the secret /run/secrets/word");
}

#[test]
fn dependents_stop_first_and_only_an_awaited_service_runs_again() {
    let needs = |list: &str| json!({"Config": {"Labels": {"com.docker.compose.depends_on": list}}});
    let ended = || json!({"State": {"Running": false}, "HostConfig": {"RestartPolicy": {"Name": "no"}}});
    let stack = plan_stack(&host(vec![
        container("shop", "db", json!({})),
        container("shop", "side", json!({"HostConfig": {"NetworkMode": "container:shop-web-1"}})),
        container(
            "shop",
            "web",
            needs("db:service_healthy:false,migrate:service_completed_successfully:false"),
        ),
        container("shop", "migrate", ended()),
        container("shop", "seed", ended()),
    ]));
    let order = |name: &str| stack.containers.iter().find(|found| found.name == name).unwrap().stop_order;
    assert_eq!(["shop-side-1", "shop-web-1", "shop-db-1"].map(order), [0, 1, 2]);
    let services = &load_written(&stack)["services"];
    assert_eq!(services["side"]["network_mode"], "service:web");
    assert_eq!(services["web"]["depends_on"]["db"]["condition"], "service_healthy");
    assert_eq!(services["migrate"]["deploy"]["replicas"], 1);
    assert_eq!(services["seed"]["deploy"]["replicas"], 0);
}

#[test]
fn a_refused_start_is_no_failure_and_a_lost_dependency_is_named() {
    let plan = |error: &str| {
        let label = "migrate:service_completed_successfully:false";
        let state = json!({"Running": false, "ExitCode": 128, "Error": error});
        plan_stack(&host(vec![
            container("shop", "web", json!({"Config": {"Labels": {"com.docker.compose.depends_on": label}}})),
            container(
                "shop",
                "migrate",
                json!({"State": state, "HostConfig": {"RestartPolicy": {"Name": "no"}}}),
            ),
        ]))
    };
    let services = &load_written(&plan("network adopted-by-wharf not found"))["services"];
    assert_eq!(services["migrate"]["deploy"]["replicas"], 1);
    assert_eq!(services["web"]["depends_on"]["migrate"]["condition"], "service_completed_successfully");
    assert_mentions(&plan("").notes, "web loses its depends_on for migrate");
}

#[test]
fn links_and_fixed_addresses_come_along() {
    let endpoint = |fields: Value| json!({"NetworkSettings": {"Networks": {"shop_default": fields}}});
    let mut host = host(vec![
        container("shop", "db", endpoint(json!({"IPAMConfig": {"IPv4Address": "172.30.1.200"}}))),
        container("shop", "web", endpoint(json!({"Links": ["shop-db-1:database", "shop-db-1:db-1"]}))),
    ]);
    host.networks[0].ipam = read(json!({"Config": [{"Subnet": "172.30.1.0/24"}]}));
    host.networks[0].options = read(json!({"com.docker.network.driver.mtu": "1300"}));
    let written = load_written(&plan_stack(&host));
    let expected = json!({"aliases": ["database"], "ipv4_address": "172.30.1.200"});
    assert_eq!(written["services"]["db"]["networks"]["default"], expected);
    assert_eq!(written["networks"]["default"]["driver_opts"]["com.docker.network.driver.mtu"], "1300");
}

#[test]
fn a_missing_key_is_an_error_but_null_and_unknown_values_are_not() {
    let fields = json!({"Mounts": [volume_mount("shop_data", "/data")]});
    for (object, key) in [("", "Mounts"), ("", "HostConfig"), ("/State", "Running"), ("/Mounts/0", "RW")] {
        let mut answer = container("shop", "web", fields.clone());
        answer.pointer_mut(object).unwrap().as_object_mut().unwrap().remove(key);
        let error = api::read::<api::Container>(answer).unwrap_err().to_string();
        assert!(error.contains(key), "{error}");
    }
    let fields = json!({
        "Mounts": null, "Config": {"Env": null, "Healthcheck": null}, "State": {"Health": {"Status": "later"}},
        "HostConfig": {"PortBindings": null, "PidsLimit": null}, "NetworkSettings": {"Ports": {"80/tcp": null}}
    });
    assert_eq!(plan_stack(&host(vec![container("shop", "web", fields)])).services, ["web"]);
}
