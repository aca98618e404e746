//! Tests with realistic files: everything that Compose accepts is accepted, keys without effect cause
//! warnings, and errors refer to the right line. The files are in `/work`.

use std::path::{Path, PathBuf};

use crate::common::{self, Files, create_input, load_all, load_diagnostics, load_project};
use wharf_compose::{DeviceRequest, MountKind, NetworkMode, Port, Service, find_files, load, to_yaml};
use wharf_model::{Condition, HealthTest, LogDriver, PortMode};

/// Loads a service named `app`, and returns it with the warnings.
fn load_with_warnings(text: &str) -> (Service, String) {
    let loaded = load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"]);
    let mut loaded = loaded.unwrap_or_else(|error| panic!("{error}\n{text}"));
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    (loaded.project.services.swap_remove("app").unwrap(), warnings.join("\n"))
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn override_file_is_merged_by_default() {
    let files = Files::new([
        ("compose.yaml", "services: {app: {image: a, environment: {FROM: base}}}"),
        ("compose.override.yaml", "services: {app: {environment: {FROM: override}}}"),
        ("docker-compose.yml", "services: {}"),
        ("other/a.yaml", "services: {app: {image: '${A}-${B}', environment: {FROM: a}}}"),
        ("other/b.yaml", "services: {app: {environment: {FROM: b}}}"),
        ("other/.env", "A=theirs\nB=theirs\n"),
    ]);
    let load_found_files = |input: &mut wharf_compose::LoadInput| {
        let found = find_files(input, &files).unwrap();
        input.files = found.files;
        input.env_files = found.env_files;
        let service = load(input, &files).unwrap().project.services.swap_remove("app").unwrap();
        (service.container.environment["FROM"].clone(), service.container.image, found.ignored_files)
    };
    let ignored_files = vec![PathBuf::from("/work/docker-compose.yml")];
    assert_eq!(
        load_found_files(&mut create_input(&[])),
        ("override".into(), "a".into(), ignored_files.clone())
    );
    // The files are also found from a subdirectory.
    let mut below = create_input(&[]);
    below.working_dir = "/work/src/deep".into();
    assert_eq!(load_found_files(&mut below).0, "override");
    let mut named = create_input(&[]);
    named.environment.insert("COMPOSE_FILE".into(), "other/a.yaml,other/b.yaml".into());
    named.environment.insert("COMPOSE_PATH_SEPARATOR".into(), ",".into());
    assert_eq!(load_found_files(&mut named), ("b".into(), "theirs-theirs".into(), Vec::new()));
}

#[test]
fn env_file_can_set_files_and_project_name() {
    let files = Files::new([
        (".env", "COMPOSE_FILE=sub/a.yaml\nCOMPOSE_PROJECT_NAME=shop\nA=here\n"),
        ("sub/a.yaml", "services: {app: {image: '${A}-${B}'}}"),
        ("sub/.env", "A=there\nB=there\n"),
        ("one.env", "A=1\nB=1\n"),
        ("two.env", "B=2\n"),
    ]);
    let mut input = create_input(&[]);
    let found = find_files(&input, &files).unwrap();
    input.files = found.files;
    input.env_files = found.env_files;
    let project = load(&input, &files).unwrap().project;
    assert_eq!(
        (project.name.as_str(), project.services["app"].container.image.as_str()),
        ("shop", "here-there")
    );
    input.env_files = None;
    input.environment.insert("COMPOSE_ENV_FILES".into(), "one.env,two.env".into());
    assert_eq!(load(&input, &files).unwrap().project.services["app"].container.image, "1-2");
    assert_eq!(find_files(&common::create_input(&[]), &Files::new([("a.yaml", "")])), None);
}

#[test]
fn warnings_are_grouped_and_do_not_fail() {
    let services: String =
        (0..300).map(|n| format!("  s{n}: {{image: a, attach: false, labels: {{a: $U{n}}}}}\n")).collect();
    let files = Files::new([("compose.yaml", format!("services:\n{services}").as_str())]);
    let loaded = load_all(&files, &["compose.yaml"]).unwrap_or_else(|error| panic!("{error}"));
    // One warning is about `attach`, and one about variables without a value.
    assert_eq!((loaded.project.services.len(), loaded.warnings.len()), (300, 2));
    assert_contains(
        &loaded.warnings[0].message,
        // One warning names the first service and seven others. The remaining 292 are only counted.
        &["s0.attach: has no effect", "s1.attach", "and 292 more"],
    );
}

#[test]
fn a_warning_names_each_key_once() {
    let (_, warnings) =
        load_with_warnings("services: {app: {image: a, volumes: ['/a:/a:Z', '/b:/b:Z', '/c:/c:Z']}}");
    assert_eq!(warnings.matches("services.app.volumes").count(), 1, "{warnings}");
}

#[test]
fn differences_from_docker_compose_cause_warnings() {
    for (keys, expected) in [
        ("network_mode: bridge", "reaches only the containers of the same node"),
        ("links: ['db:main']", "the alias is visible to all services"),
        ("volumes_from: [db]", "passes on only the mounts that the file declares"),
        ("restart: 'on-failure:1001'", "allows any number of restarts"),
        ("deploy: {restart_policy: {max_attempts: 1001}}", "allows any number of restarts"),
    ] {
        let text = format!("services: {{app: {{image: a, {keys}}}, db: {{image: a}}, web: {{image: a}}}}");
        assert_contains(&load_with_warnings(&text).1, &[expected]);
    }
}

#[test]
fn single_dollar_is_literal() {
    let (app, warnings) = load_with_warnings(
        "services:\n  app:\n    image: a\n    environment: {PASSWORD: 'pa$5word', TAG: $(TAG)}\n    healthcheck: {test: \"echo ready | grep -q 'ready$'\"}\n",
    );
    assert_eq!(app.container.environment["PASSWORD"], "pa$5word");
    assert_eq!(app.healthcheck.unwrap().test, HealthTest::Shell("echo ready | grep -q 'ready$'".into()));
    assert_contains(&warnings, &["compose.yaml:4:", "$(TAG) is not replaced", "write ${TAG}"]);
    assert_eq!(warnings.matches("warning").count(), 1, "{warnings}");
}

#[test]
fn keys_without_effect_cause_warnings() {
    let (app, warnings) = load_with_warnings(
        r"
models: {llm: {model: ai/x}}
networks:
  default: {driver_opts: {com.docker.network.bridge.name: br0}}
services:
  app:
    image: a
    platform: ${X:-}
    user: ${UID}:${GID}
    privileged: yes
    use_api_socket: true
    models: [llm]
    volumes: ['/tmp:/src:cached', '/tmp:/conf:ro,z', {type: bind, source: /a, target: /a, consistency: cached, bind: {selinux: z}}]
    ports: [{target: 80, published: 80, app_protocol: http}]
    configs: [{source: c, mode: 493}]
  db: {provider: {type: cloud}}
  web: {image: b, depends_on: [db], networks: {default: {mac_address: '02:42:ac:11:00:02'}}}
configs: {c: {content: x}}
",
    );
    let targets: Vec<_> = app.volumes.iter().map(|mount| (mount.target.as_str(), mount.read_only)).collect();
    assert_eq!(targets, [("/src", false), ("/conf", true), ("/a", false)]);
    // `platform` and `user` consist of variables without a value, and count as absent.
    assert_eq!((app.platform, app.container.user, app.container.isolation.privileged), (None, None, true));
    assert_eq!(app.configs[0].mode, Some(0o755));
    assert_contains(
        &warnings,
        &[
            "models: has no effect",
            "com.docker.network.bridge.name: has no effect",
            "privileged: is read as true",
            "use_api_socket: has no effect",
            "for access to the Docker API",
            "the option \"cached\" has no effect",
            "the option \"z\" has no effect",
            "consistency: has no effect",
            "selinux: has no effect",
            "app_protocol: has no effect",
            "the decimal number 493 is the mode 0755",
            "services.db.provider: providers are not supported",
            "services.web.networks.default.mac_address: has no effect",
        ],
    );
}

#[test]
fn output_of_docker_compose_config_is_loaded() {
    let printed = r#"
name: shop
services:
  app:
    build: {context: /src, dockerfile: Dockerfile}
    command: null
    entrypoint: null
    image: a
    networks: {default: null, front: null}
    ports:
      - {mode: ingress, host_ip: 127.0.0.1, target: 80, published: "8080", protocol: tcp}
      - {mode: ingress, target: 81, published: "8081", protocol: tcp}
    volumes:
      - {type: volume, source: data, target: /data, volume: {}}
      - {type: bind, source: /etc/x, target: /x, bind: {create_host_path: true}}
networks:
  default: {name: shop_default, ipam: {}}
  front: {name: front, ipam: {}, external: true}
volumes:
  data: {name: shop_data}
"#;
    let (app, warnings) = load_with_warnings(printed);
    let modes: Vec<_> = app.ports.iter().map(|Port { mode, .. }| *mode).collect();
    // `docker compose config` prints `mode: ingress` for every port, but an address needs the mode `host`.
    assert_eq!(modes, [PortMode::Host, PortMode::Ingress]);
    assert_eq!(warnings, "");
}

#[test]
fn build_context_defaults_to_the_project_directory() {
    let files = Files::new([
        (
            "compose.yaml",
            "include: [lib/compose.yaml]\nservices: {app: {build: {dockerfile_inline: FROM a}}, own: {build: {context: own}}}",
        ),
        ("over.yaml", "services: {own: {build: {args: {A: 1}}}}"),
        ("lib/compose.yaml", "services: {lib: {build: {target: x}}}"),
    ]);
    let project = load_all(&files, &["compose.yaml", "over.yaml"]).unwrap().project;
    let context = |service: &str| project.services[service].build.clone().unwrap().context.unwrap();
    assert_eq!(["app", "own", "lib"].map(context), ["/work", "/work/own", "/work/lib"]);
}

#[test]
fn shared_namespaces_imply_dependencies() {
    let project = load_project(
        "services:
  vpn: {image: a, ports: ['80:80']}
  app: {image: b, network_mode: 'service:vpn', ipc: 'service:vpn', pid: 'service:vpn', hostname: x}",
    );
    let app = &project.services["app"];
    assert_eq!(app.network, NetworkMode::Service("vpn".into()));
    assert_eq!(
        // `hostname` is ignored, because the namespace belongs to the service `vpn`.
        (&app.container.shared_namespaces.ipc, &app.container.shared_namespaces.pid, &app.container.hostname),
        (&Some("vpn".into()), &Some("vpn".into()), &None)
    );
    let dependency = app.depends_on["vpn"];
    assert_eq!(
        (dependency.condition, dependency.required, dependency.restart),
        (Condition::Started, true, true)
    );
    assert_eq!(common::load_project(&to_yaml(&project).unwrap()), project);
    let by_name = common::load_project(
        "services: {vpn: {image: a, container_name: tunnel}, app: {image: b, network_mode: 'container:tunnel'}}",
    );
    assert_eq!(by_name.services["app"].network, NetworkMode::Service("vpn".into()));
    assert_contains(
        &load_diagnostics(
            "services:\n  app:\n    image: a\n    network_mode: service:vpm\n  vpn: {image: a}\n",
        ),
        &["compose.yaml:4:", "there is no service \"vpm\"", "did you mean \"vpn\"?"],
    );
    assert_contains(
        &load_diagnostics(
            "services: {a: {image: a, ipc: 'service:b'}, b: {image: a, network_mode: 'service:a'}}",
        ),
        &["services depend on each other: a -> b -> a"],
    );
}

#[test]
fn only_the_wrong_part_of_a_subnet_is_reported() {
    let load_ipam = |config: &str| {
        let networks = format!("networks: {{a: {{ipam: {{config: [{config}]}}}}}}");
        load_diagnostics(&format!("services: {{app: {{image: a}}}}\n{networks}\n"))
    };
    let text = load_ipam("{subnet: 10.1.2.0/40, gateway: 10.1.2.1, ip_range: 10.1.2.0/25}");
    assert!(text.contains("is not a subnet") && !text.contains("requires a subnet"), "{text}");
    assert_contains(&load_ipam("{gateway: 10.1.2.1}"), &["gateway: requires a subnet"]);
}

#[test]
fn the_mode_of_a_build_cache_is_kept() {
    let load_cache = |cache: &str| {
        let project = load_project(&format!("services: {{app: {{build: {{cache_to: ['{cache}']}}}}}}"));
        assert_eq!(load_project(&to_yaml(&project).unwrap()), project);
        project.services["app"].build.clone().unwrap().cache_to
    };
    assert_eq!(load_cache("type=registry,ref=r.io/a"), ["r.io/a"]);
    assert_eq!(load_cache("type=registry,ref=r.io/a,mode=max"), ["r.io/a"]);
    assert_eq!(load_cache("mode=min,ref=r.io/a,type=registry"), ["type=registry,ref=r.io/a,mode=min"]);
}

#[test]
fn links_add_aliases_and_dependencies() {
    let text = "services:
  app: {image: a, links: [db:database, cache]}
  db: {image: b}
  cache: {image: c}";
    let project = load_project(text);
    let order: Vec<_> = project.services["app"].depends_on.keys().collect();
    assert_eq!(order, ["cache", "db"]);
    for empty in ["", "{}", "[]", "'${NONE:-}'"] {
        let project = load_project(&text.replace("image: a,", &format!("image: a, depends_on: {empty},")));
        assert_eq!(project.services["app"].depends_on.len(), 2, "depends_on: {empty}");
    }
    let NetworkMode::Networks(networks) = &project.services["db"].network else { panic!("it has networks") };
    assert_eq!(networks["default"].aliases, ["database"]);
    let twice = "services:
  app: {image: a, links: ['db:main']}
  other: {image: a, links: ['db2:main']}
  db: {image: b}
  db2: {image: b}";
    assert_contains(
        &load_diagnostics(twice),
        &["compose.yaml:3:", "the name \"main\" already refers to \"db\""],
    );
}

#[test]
fn volumes_from_inherits_mounts() {
    let project = load_project(
        "services:
  app: {image: a, volumes_from: [middle], volumes: ['own:/logs']}
  middle: {image: a, volumes_from: ['data:ro']}
  data: {image: a, volumes: [/var/lib/x, 'logs:/logs', '/etc/x:/x']}
volumes: {logs: , own: }",
    );
    let mounts = |service: &str| -> Vec<String> {
        let mounts = project.services[service].volumes.iter();
        let source = |kind: &MountKind| match kind {
            MountKind::Volume { source, .. } => source.clone().unwrap(),
            MountKind::Bind { source, .. } => source.clone(),
            MountKind::Tmpfs { .. } => String::new(),
        };
        mounts.map(|mount| format!("{}:{}:{}", source(&mount.kind), mount.target, mount.read_only)).collect()
    };
    assert_eq!(mounts("data")[0], "data-var-lib-x:/var/lib/x:false");
    assert_eq!(mounts("middle"), ["data-var-lib-x:/var/lib/x:true", "logs:/logs:true", "/etc/x:/x:true"]);
    assert_eq!(mounts("app"), ["own:/logs:false", "data-var-lib-x:/var/lib/x:true", "/etc/x:/x:true"]);
    assert!(project.volumes.contains_key("data-var-lib-x"));
    let ring = "services: {a: {image: a, volumes_from: [b]}, b: {image: a, volumes_from: [a]}}";
    assert_contains(&load_diagnostics(ring), &["services depend on each other"]);
}

#[test]
fn devices_can_be_requested_in_three_ways() {
    let project = load_project(
        "services:
  all: {image: a, gpus: all}
  one: {image: a, deploy: {resources: {reservations: {devices: [{capabilities: [gpu], driver: nvidia, count: 1}]}}}}
  cdi: {image: a, devices: ['vendor.com/class=one', /dev/snd]}",
    );
    let requests = |service: &str| project.services[service].deploy.devices.clone();
    let gpu = vec!["gpu".to_owned()];
    assert_eq!(requests("all"), [DeviceRequest { capabilities: gpu.clone(), ..DeviceRequest::default() }]);
    let one = DeviceRequest {
        driver: Some("nvidia".into()),
        count: Some(1),
        ids: Vec::new(),
        capabilities: gpu,
        share: None,
    };
    assert_eq!(requests("one"), [one]);
    let ids = vec!["vendor.com/class=one".to_owned()];
    assert_eq!(
        requests("cdi"),
        [DeviceRequest { driver: Some("cdi".into()), ids, ..DeviceRequest::default() }]
    );
    assert_eq!(project.services["cdi"].container.devices.nodes.len(), 1);
    assert_eq!(common::load_project(&to_yaml(&project).unwrap()), project);
}

#[test]
fn log_options_are_checked_by_driver() {
    let (app, warnings) = load_with_warnings(
        "services: {app: {image: a, logging: {driver: fluentd, options: {fluentd-address: 'log:24224', tag: '{{.ImageID}}'}}}}",
    );
    let logging = app.logging.unwrap();
    assert_eq!((logging.driver, logging.options["tag"].as_str()), (Some(LogDriver::Fluentd), "{{.ImageID}}"));
    assert_eq!(warnings, "");
    let (app, warnings) = load_with_warnings(
        "services: {app: {image: a, logging: {driver: awslogs, options: {awslogs-group: x}}}}",
    );
    assert_eq!(app.logging, None);
    assert_contains(&warnings, &["is not a supported log driver", "supported drivers are json-file"]);
    let (app, warnings) = load_with_warnings(
        "services: {app: {image: a, logging: {driver: syslog, options: {syslog-address: 'tcp+tls://log', \
         syslog-tls-skip-verify: true, env: A, env-regex: ^B, labels-regex: ^c}}}}",
    );
    let options = app.logging.unwrap().options;
    assert_eq!((options["syslog-address"].as_str(), options.len()), ("tcp+tls://log:514", 2));
    assert_contains(&warnings, &["env: has no effect", "options.labels-regex"]);
}

#[test]
fn volumes_can_be_bound_to_project_directories() {
    let project = load_project(
        "services: {app: {image: a, volumes: ['d:/d', './x:/x', '/y:/y']}}
volumes:
  d: {driver: local, driver_opts: {type: none, o: bind, device: ./data}}
  n: {driver_opts: {type: nfs, o: 'addr=10.0.0.1,rw', device: ':/export'}}",
    );
    assert_eq!(project.volumes["d"].driver_opts["device"], "/work/data");
    assert_eq!(project.volumes["n"].driver_opts["device"], ":/export");
    let source = |target: &str| {
        let mount = project.services["app"].volumes.iter().find(|mount| mount.target == target).unwrap();
        let MountKind::Bind { source, .. } = &mount.kind else { panic!("{mount:?}") };
        source.clone()
    };
    assert_eq!(["/x", "/y"].map(source), ["/work/x", "/y"]);
}

/// The cluster expands Swarm's templates later, for each task.
#[test]
fn templates_are_not_expanded() {
    let (app, _) = load_with_warnings(
        "services:
  app: {image: a, hostname: 'db-{{.Task.Slot}}', environment: {NODE: '{{.Node.Hostname}}'}, volumes: ['data:/data']}
volumes: {data: {name: 'data-{{.Task.Slot}}'}}",
    );
    assert_eq!(app.container.hostname.as_deref(), Some("db-{{.Task.Slot}}"));
    assert_eq!(app.container.environment["NODE"], "{{.Node.Hostname}}");
}

#[test]
fn utf_16_files_are_loaded() {
    let text = "services: {app: {image: a, hostname: e}}";
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [[b"\xff\xfe", little.as_slice()].concat(), [b"\xef\xbb\xbf", text.as_bytes()].concat()] {
        let loaded = load(&create_input(&["compose.yaml"]), &Files::from_bytes(&bytes)).unwrap();
        assert_eq!(loaded.project.services["app"].container.hostname.as_deref(), Some("e"));
    }
}

#[test]
fn yaml_documents_merge_like_files() {
    let project = load_project(
        "services: {app: {image: a, command: x}}\n---\n# nothing\n---\nservices: {app: {image: b}}\n",
    );
    let app = &project.services["app"];
    assert_eq!(
        (app.container.image.as_str(), app.container.command.as_ref().unwrap()[0].as_str()),
        ("b", "x")
    );
}

/// Checks that messages name the position, the cause and the next step.
#[test]
fn errors_contain_line_cause_and_next_step() {
    let cases: [(&str, &[&str]); 13] = [
        // Duplicate merge key.
        (
            "x-db: &db\n  A: 1\nx-log: &log\n  B: 1\nservices:\n  app:\n    image: a\n    environment:\n      <<: *db\n      <<: *log\n",
            &["compose.yaml:10:7:", "duplicate key \"<<\", first used in line 9", "<<: [*db, *log]"],
        ),
        // List inside a list.
        (
            "x-volumes: &shared\n  - data:/data\nservices:\n  app:\n    image: a\n    volumes:\n      - *shared\nvolumes:\n  data:\n",
            &["compose.yaml:7:9:", "is a list inside a list", "write out the entries"],
        ),
        (
            "services:\n  app:\n    image: a\n    volumes: ['C:\\Users\\me\\data:/data']\n",
            &["compose.yaml:4:15:", "a Windows path, but nodes run Linux", "use a volume"],
        ),
        (
            "services:\n  app:\n    image: a\n    environment:\n      - \"KEY: value\"\n",
            &["compose.yaml:5:9:", "KEY=VALUE", "write KEY=value"],
        ),
        (
            "services:\n  app:\n    image: a\n    command: |\n      echo one\n      echo ${two three}\n",
            &["compose.yaml:6:12:", "malformed expression after ${two", "echo ${two three}"],
        ),
        (
            "services:\n  app:\n    image: a\n    command: >-\n      echo ${A B}\n      echo\n      ${A C}\n",
            &["compose.yaml:5:12:"],
        ),
        ("services: {app: {image: “nginx”}}", &["typographic quotes", "write nginx"]),
        (
            "web:\n  image: a\ndb:\n  build: .\n",
            &["compose.yaml:1:1:", "\"web\" is at the top level", "write services: before the services"],
        ),
        (
            "jobs:\n  dump:\n    image: a\n    triggers: {schedule: [{cron: '0 3 * * *'}]}\nservices: {app: {image: a}}\n",
            &["compose.yaml:1:1:", "the key \"jobs\" is not supported", "deploy.x-wharf-schedule"],
        ),
        (
            "services:\n  app:\n    image: a\n    labels:\n      - users=me:$apr1$x$y\n",
            &["compose.yaml:5:", "a password hash", "write $$ for each dollar sign"],
        ),
        (
            "services: {app: {image: a, network_mode: front}}",
            &["\"front\" is not a network mode", "write networks: [front]"],
        ),
        (
            "services: {app: {image: a, volumes_from: ['container:x']}}",
            &["containers cannot be referenced by name"],
        ),
        ("services: {app: {image: '${TAG_OF_NOTHING}'}}", &["services.app.image: must not be empty"]),
    ];
    for (text, parts) in cases {
        assert_contains(&load_diagnostics(text), parts);
    }
}

#[test]
fn invalid_secret_causes_only_one_error() {
    for section in ["secrets", "configs"] {
        let text = format!(
            "services:\n  app: {{image: a, {section}: [token]}}\n{section}:\n  token: {{environment: API_TOKEN}}\n"
        );
        let found = load_diagnostics(&text);
        assert_contains(&found, &["compose.yaml:4:", "the variable \"API_TOKEN\" is not set"]);
        assert_eq!(found.matches("error:").count(), 1, "{found}");
    }
}

#[test]
fn health_check_shell_runs_one_line() {
    let (app, warnings) = load_with_warnings(
        "services: {app: {image: a, healthcheck: {test: [CMD-SHELL, curl, -f, localhost]}}}",
    );
    assert_eq!(app.healthcheck.unwrap().test, HealthTest::Shell("curl".into()));
    assert_contains(&warnings, &["the shell runs only the first entry", "join them into one entry"]);
}

#[test]
fn env_files_are_checked() {
    let compose = "services: {app: {image: a, env_file: app.env}}";
    let load_with_env_file =
        |text: &str| load_all(&Files::new([("compose.yaml", compose), ("app.env", text)]), &["compose.yaml"]);
    // Name that ends at a colon.
    let loaded = load_with_env_file("ConnectionStrings:Main=Host=db;Port=5432\n").unwrap();
    assert_eq!(
        loaded.project.services["app"].container.environment["ConnectionStrings"],
        "Main=Host=db;Port=5432"
    );
    assert_contains(
        &loaded.warnings[0].to_string(),
        &["app.env:1:", "ConnectionStrings: the name ends at the colon"],
    );
    // Value that is larger than the kernel allows.
    let long = format!("SMALL=1\nTRUSTSTORE={}\n", "x".repeat(140_000));
    assert_contains(
        &load_with_env_file(&long).unwrap_err(),
        &["\"TRUSTSTORE\" has 140000 bytes", "put it into a config or a secret"],
    );
    // Hash that would be changed by interpolation.
    let cut = load_with_env_file("A=1\nHASH=$2y$10$abcdef\n").unwrap_err();
    assert_contains(&cut, &["app.env:2:", "a password hash", "single quotes"]);
}

#[test]
fn later_mounts_replace_earlier_ones() {
    let (app, warnings) =
        load_with_warnings("services: {app: {image: a, volumes: ['./a:/x/', './b:/x', './c:/y/../z']}}");
    let mounts: Vec<_> = app.volumes.iter().map(|mount| mount.target.as_str()).collect();
    assert_eq!(mounts, ["/x", "/z"]);
    assert!(
        matches!(&app.volumes[0].kind, MountKind::Bind { source, .. } if Path::new(source) == Path::new("/work/b"))
    );
    assert_contains(&warnings, &["replaces an earlier entry"]);
}
