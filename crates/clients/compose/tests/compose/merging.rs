//! Tests of merging: several files, `extends`, `include`, variables and env files. The files are in `/work`,
//! and the environment contains only `HOME`.

use std::path::Path;

use crate::common::{Files, create_input, load_all, load_project};
use wharf_compose::{Deploy, MountKind, NetworkMode, load, to_yaml};
use wharf_model::{HealthTest, RestartCondition};

const BASE: &str = r#"
name: shop
services:
  web:
    image: nginx
    command: [a, b]
    environment: [A=1, B=1]
    labels: {x: "1"}
    ports: ["80:80", "443:443"]
    volumes: [data:/data, ./conf:/conf]
    cap_add: [NET_ADMIN]
    logging: {driver: json-file, options: {max-size: 10m}}
    healthcheck: {test: one, interval: 5s}
    deploy:
      replicas: 2
      placement: {constraints: [node.labels.a==1]}
      resources: {limits: {memory: 64m, cpus: 1}}
volumes: {data: {}}
"#;

/// Merges a file over [`BASE`], and returns the service `web`.
fn load_web_with_override(text: &str) -> wharf_compose::Service {
    let files = Files::new([("compose.yaml", BASE), ("over.yaml", text)]);
    let loaded = load_all(&files, &["compose.yaml", "over.yaml"]).unwrap_or_else(|error| panic!("{error}"));
    loaded.project.services["web"].clone()
}

#[test]
fn later_files_have_precedence() {
    let web = load_web_with_override(
        r#"
services:
  web:
    image: caddy
    command: c
    environment: {B: 2, C: 3}
    labels: [y=2]
    ports: ["8080:80", "80:80"]
    volumes: ["./other:/conf:ro", more:/more]
    cap_add: [NET_ADMIN, SYS_TIME]
    logging: {options: {max-file: 2}}
    healthcheck: {test: two}
    deploy:
      replicas: 3
      placement: {constraints: [node.labels.b==2, node.labels.a==1]}
      resources: {limits: {memory: 128m}}
volumes: {more: {}}
"#,
    );
    assert_eq!(web.container.image, "caddy");
    assert_eq!(web.container.command.unwrap(), ["c"]);
    let environment: Vec<_> = web.container.environment.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(environment, ["A=1", "B=2", "C=3"]);
    assert_eq!(web.container.labels.len(), 2);
    let ports: Vec<_> = web.ports.iter().map(|port| (port.published.unwrap(), port.target)).collect();
    // The later `80:80` replaces the earlier one, so it comes last.
    assert_eq!(ports, [(443.into(), 443), (8080.into(), 80), (80.into(), 80)]);
    let targets: Vec<_> = web.volumes.iter().map(|mount| (mount.target.as_str(), mount.read_only)).collect();
    assert_eq!(targets, [("/data", false), ("/conf", true), ("/more", false)]);
    assert_eq!(web.container.cap_add, ["NET_ADMIN", "SYS_TIME"]);
    let logging = web.logging.unwrap();
    assert_eq!((logging.max_size, logging.max_file), (Some(10 << 20), Some(2)));
    let check = web.healthcheck.unwrap();
    assert_eq!(check.test, HealthTest::Shell("two".into()));
    assert_eq!(check.interval.unwrap().as_secs(), 5);
    assert_eq!(web.deploy.replicas, Some(3));
    let constraints: Vec<_> = web.deploy.placement.constraints.iter().map(ToString::to_string).collect();
    assert_eq!(constraints, ["node.labels.a==1", "node.labels.b==2"]);
    let limits = web.deploy.resources.limits;
    assert_eq!((limits.memory, limits.nano_cpus), (128 << 20, 1_000_000_000));
}

#[test]
fn different_log_driver_replaces_the_options() {
    let web = load_web_with_override("services: {web: {logging: {driver: local}}}");
    assert_eq!(web.logging.unwrap().max_size, None);
}

#[test]
fn reset_removes_and_override_replaces() {
    let web = load_web_with_override(
        r#"
services:
  web:
    command: !reset null
    ports: !override ["1:1"]
    environment: {A: !reset null}
    deploy: !reset {}
    healthcheck: !override {test: NONE}
"#,
    );
    assert_eq!(web.container.command, None);
    assert_eq!(web.ports.len(), 1);
    assert_eq!(web.container.environment.keys().collect::<Vec<_>>(), ["B"]);
    // Without `deploy`, the service also gets the restart policy of a file for Docker Compose.
    assert_eq!(Deploy { restart_policy: None, ..web.deploy }, Deploy::default());
    let check = web.healthcheck.unwrap();
    assert_eq!((check.test, check.interval), (HealthTest::Disabled, None));
}

#[test]
fn reset_removes_a_service() {
    let files = Files::new([
        ("a.yaml", "name: x\nservices: {a: {image: a}, b: {image: b}}"),
        ("b.yaml", "services: {a: !reset null}"),
    ]);
    let project = load_all(&files, &["a.yaml", "b.yaml"]).unwrap().project;
    assert_eq!(project.services.keys().collect::<Vec<_>>(), ["b"]);
}

#[test]
fn services_can_extend_services_in_other_files() {
    // Nothing extends the service `unrelated`, so its missing variable causes no error.
    let files = Files::new([
        (
            "compose.yaml",
            r#"
name: x
services:
  base: {image: one, environment: {A: 1, B: 1}, volumes: [./d:/d]}
  web:
    extends: base
    environment: {B: 2}
  far:
    extends: {service: job, file: common/base.yaml}
    command: own
"#,
        ),
        (
            "common/base.yaml",
            r#"
services:
  unrelated: {build: ., privileged: true, image: "${NOT_ASKED_FOR:?}"}
  root: {image: two, volumes: ["./here:/here"], restart: "no"}
  job: {extends: {service: root}, command: theirs, labels: [a=b]}
"#,
        ),
    ]);
    let project = load_all(&files, &["compose.yaml"]).unwrap_or_else(|error| panic!("{error}")).project;
    let web = &project.services["web"];
    assert_eq!(
        (
            web.container.image.as_str(),
            web.container.environment["A"].as_str(),
            web.container.environment["B"].as_str()
        ),
        ("one", "1", "2")
    );
    assert_eq!(project.services["base"].container.environment["B"], "1");
    let far = &project.services["far"];
    assert_eq!(
        (far.container.image.as_str(), far.container.command.as_ref().unwrap()[0].as_str()),
        ("two", "own")
    );
    assert_eq!(far.container.labels["a"], "b");
    assert_eq!(far.deploy.restart_policy.unwrap().condition, RestartCondition::None);
    let source = |service: &str| match &project.services[service].volumes[0].kind {
        MountKind::Bind { source, .. } => source.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(source("far"), "/work/common/here");
    assert_eq!(source("web"), "/work/d");
}

#[test]
fn cyclic_extends_across_files_is_rejected() {
    let files = Files::new([
        ("compose.yaml", "name: x\nservices: {a: {extends: {service: b, file: b.yaml}}}"),
        ("b.yaml", "services: {b: {extends: {service: a, file: compose.yaml}}}"),
    ]);
    let error = load_all(&files, &["compose.yaml"]).unwrap_err();
    assert!(error.contains("extends forms a cycle: a -> b -> a"), "{error}");
}

#[test]
fn included_projects_use_their_directory_and_variables() {
    let files = Files::new([
        (
            "compose.yaml",
            r#"
name: main
include:
  - db/compose.yaml
  - path: [cache/a.yaml, cache/b.yaml]
    project_directory: cache/dir
    env_file: cache/vars
services:
  web: {image: "web:${TAG:-none}", extends: {service: proxy}}
  proxy2: {image: x, extends: postgres}
"#,
        ),
        (".env", "SHARED=outer\n"),
        ("db/.env", "TAG=16\nSHARED=inner\n"),
        (
            "db/compose.yaml",
            r#"
name: not-this-one
services:
  postgres: {image: "postgres:${TAG}", volumes: ["./init:/init", "pg:/data"], environment: {S: "${SHARED}"}}
  proxy: {image: proxy, labels: [l=1]}
volumes: {pg: {}}
"#,
        ),
        ("cache/vars", "SIZE=64m\n"),
        ("cache/a.yaml", "services: {redis: {image: redis, volumes: ['./r:/r']}}"),
        ("cache/b.yaml", "services: {redis: {mem_limit: '${SIZE}'}}"),
    ]);
    let project = load_all(&files, &["compose.yaml"]).unwrap_or_else(|error| panic!("{error}")).project;
    assert_eq!(project.name, "main");
    // Variables of the including project have precedence over the variables of the included one, such as
    // `SHARED` here.
    let postgres = &project.services["postgres"];
    assert_eq!(
        (postgres.container.image.as_str(), postgres.container.environment["S"].as_str()),
        ("postgres:16", "outer")
    );
    let text = to_yaml(&project).unwrap();
    assert!(text.contains("source: /work/db/init"), "{text}");
    assert!(text.contains("source: /work/cache/dir/r"), "{text}");
    assert!(text.contains("name: main_pg"), "{text}");
    let redis = &project.services["redis"];
    assert_eq!(redis.deploy.resources.limits.memory, 64 << 20);
    assert_eq!(project.services["web"].container.labels["l"], "1");
    // The variables of an included project do not apply outside it.
    assert_eq!(project.services["web"].container.image, "web:none");
}

#[test]
fn included_duplicates_must_be_equal() {
    let shared = "services: {db: {image: postgres}}";
    let both = "name: x\ninclude: [a.yaml, b.yaml]\nservices: {web: {image: web}}";
    let same = Files::new([("compose.yaml", both), ("a.yaml", shared), ("b.yaml", shared)]);
    assert_eq!(load_all(&same, &["compose.yaml"]).unwrap().project.services.len(), 2);
    let other = "services: {db: {image: mysql}}";
    let differ = Files::new([("compose.yaml", both), ("a.yaml", shared), ("b.yaml", other)]);
    let error = load_all(&differ, &["compose.yaml"]).unwrap_err();
    assert!(error.contains("services.db is defined differently here and in an included file"), "{error}");
}

#[test]
fn cyclic_and_excessive_includes_are_rejected() {
    let files = Files::new([
        ("compose.yaml", "name: x\ninclude: [a.yaml]"),
        ("a.yaml", "include: [b.yaml]"),
        ("b.yaml", "include: [a.yaml]"),
    ]);
    let error = load_all(&files, &["compose.yaml"]).unwrap_err();
    assert!(error.contains("include forms a cycle: compose.yaml -> a.yaml -> b.yaml -> a.yaml"), "{error}");
    // Each file includes the next one ten times, which would lead to 10^12 files without a limit.
    let wide: Vec<(String, String)> = (0..12)
        .map(|n| {
            (format!("/work/{n}.yaml"), format!("include: [{}]", format!("{}.yaml, ", n + 1).repeat(10)))
        })
        .collect();
    let source = |path: &Path| {
        let found = wide.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| text.clone().into_bytes()).ok_or_else(|| std::io::ErrorKind::NotFound.into())
    };
    let error = load(&create_input(&["0.yaml"]), &source).unwrap_err().to_string();
    assert!(error.contains("the project has too many files"), "{error}");
}

#[test]
fn environment_has_precedence_over_env_files() {
    let files = Files::new([
        (
            "compose.yaml",
            r#"
name: x
services:
  a:
    image: a
    env_file: [one.env, {path: two.env}, {path: absent.env, required: false}, {path: raw.env, format: raw}]
    environment: [C=own, HOME, NOWHERE, D]
"#,
        ),
        ("one.env", "A=1\nB=1\nC=1\nD=file\n"),
        ("two.env", "B='2 # $x'\nE=${A:-unset}\n"),
        ("raw.env", "R='${x}'\n"),
    ]);
    let loaded = load_all(&files, &["compose.yaml"]).unwrap_or_else(|error| panic!("{error}"));
    let environment = &loaded.project.services["a"].container.environment;
    let pairs: Vec<_> = environment.iter().map(|(k, v)| format!("{k}={v}")).collect();
    // `HOME` and `D` have no value in `environment`. `HOME` gets it from the process environment, and `D`
    // from `one.env`.
    assert_eq!(pairs, ["A=1", "B=2 # $x", "C=own", "D=file", "E=unset", "HOME=/home/me", "R='${x}'"]);
    let warnings: Vec<_> = loaded.warnings.iter().map(|warning| warning.message.as_str()).collect();
    assert_eq!(
        warnings,
        ["services.a.environment.NOWHERE: is ignored because it has no value here or in the environment"]
    );
}

#[test]
fn environment_has_precedence_over_dotenv() {
    let files = Files::new([
        ("compose.yaml", "services: {a: {image: '${A}-${B}-${C:-c}', hostname: '${COMPOSE_PROJECT_NAME}'}}"),
        (".env", "A=file\nB=file\n"),
        ("other.env", "C=other\n"),
    ]);
    let mut input = create_input(&["compose.yaml"]);
    input.environment.insert("A".into(), "outside".into());
    let service =
        |input: &wharf_compose::LoadInput| load(input, &files).unwrap().project.services["a"].clone();
    assert_eq!(service(&input).container.image, "outside-file-c");
    assert_eq!(service(&input).container.hostname.clone().unwrap(), "work");
    // The given file replaces `.env`, so `B` has no value.
    input.env_files = Some(vec!["other.env".into()]);
    assert_eq!(service(&input).container.image, "outside--other");
    input.env_files = Some(vec!["gone.env".into()]);
    assert!(load(&input, &files).unwrap_err().to_string().contains("cannot read \"gone.env\""));
}

#[test]
fn project_name_sources_have_precedence() {
    let named = Files::new([("My App/compose.yaml", "name: '${N:-file}'\nservices: {a: {image: a}}")]);
    let unnamed = Files::new([("My App/compose.yaml", "services: {a: {image: a}}")]);
    let mut input = create_input(&["My App/compose.yaml"]);
    let name = |input: &wharf_compose::LoadInput, files: &Files| load(input, files).map(|l| l.project.name);
    assert_eq!(name(&input, &unnamed).unwrap(), "myapp");
    assert_eq!(name(&input, &named).unwrap(), "file");
    input.environment.insert("COMPOSE_PROJECT_NAME".into(), "outside".into());
    assert_eq!(name(&input, &named).unwrap(), "outside");
    input.project_name = Some("given".into());
    assert_eq!(name(&input, &named).unwrap(), "given");
    input.project_name = Some("Not Legal".into());
    assert!(
        name(&input, &named).unwrap_err().to_string().contains("\"Not Legal\" is not a valid project name")
    );
}

#[test]
fn names_from_the_directory_have_the_same_limit_as_given_ones() {
    let load_in = |directory: &str, text: &str| {
        let path = format!("{directory}/compose.yaml");
        load(&create_input(&[&path]), &Files::new([(path.as_str(), text)]))
            .map(|loaded| loaded.project.name)
            .map_err(|error| error.to_string())
    };
    let services = "services: {a: {image: a}}";
    let longest = "a".repeat(63);
    let too_long = "a".repeat(64);
    assert_eq!(load_in(&longest, services).unwrap(), longest);
    let error = load_in(&too_long, services).unwrap_err();
    assert!(error.contains(&too_long) && error.contains("add name: to the file"), "{error}");
    assert_eq!(load_in(&too_long, &format!("name: short\n{services}")).unwrap(), "short");

    // The names of secrets and configs start with the name of the project.
    let secret = |key: &str| format!("{services}\nsecrets: {{{key}: {{content: x}}}}");
    load_in(&"a".repeat(40), &secret(&"b".repeat(22))).unwrap();
    let error = load_in(&"a".repeat(40), &secret(&"b".repeat(23))).unwrap_err();
    assert!(error.contains("longer than 63 characters") && error.contains("key name"), "{error}");
}

#[test]
fn typed_values_can_use_variables() {
    let project = load_project(
        "name: x\nservices: {a: {image: a, init: '${I:-true}', ports: ['${P:-8080}:80'], deploy: {replicas: '${R:-3}'}}}",
    );
    let a = &project.services["a"];
    assert_eq!(
        (a.container.init, a.ports[0].published, a.deploy.replicas),
        (true, Some(8080.into()), Some(3))
    );
}

#[test]
fn unused_default_network_is_omitted() {
    let project = load_project(
        "name: x\nservices: {a: {image: a, network_mode: host}, b: {image: b, network_mode: none}}",
    );
    assert!(project.networks.is_empty());
    assert_eq!(project.services["a"].network, NetworkMode::Host);
}

#[test]
fn networks_merge_in_all_forms() {
    let base = "name: x\nnetworks: {a: {internal: true}, b: }\nservices: {web: {image: a, networks: [a]}}";
    let over = "networks: {a: {attachable: true}}\nservices: {web: {networks: {a: {aliases: [w]}, b: {priority: 2}}}}";
    let files = Files::new([("compose.yaml", base), ("over.yaml", over)]);
    let project = load_all(&files, &["compose.yaml", "over.yaml"]).unwrap().project;
    let NetworkMode::Networks(networks) = &project.services["web"].network else { panic!("it has networks") };
    assert_eq!((&networks["a"].aliases[..], networks["b"].priority), (&["w".to_owned()][..], 2));
    assert!(project.networks["a"].internal && project.networks["a"].attachable);
    assert_eq!(project.networks["b"].name, "x_b");
}

#[test]
fn standard_input_can_be_loaded() {
    let source = |path: &Path| match path.to_str() {
        Some("-") => Ok(b"services: {a: {image: a, volumes: ['./x:/x']}}".to_vec()),
        _ => Err(std::io::ErrorKind::NotFound.into()),
    };
    let project = load(&create_input(&["-"]), &source).unwrap().project;
    assert_eq!(project.name, "work");
    assert!(to_yaml(&project).unwrap().contains("source: /work/x"));
}

#[test]
fn only_foreign_extension_keys_are_ignored() {
    let project = load_project(
        "name: x\nx-a: ${NOT_READ:?}\nservices: {a: {image: a, x-b: 1, deploy: {x-c: [], placement: {x-wharf-strategy: binpack}}}}",
    );
    assert_eq!(project.services["a"].deploy.placement.strategy, wharf_model::Strategy::Binpack);
}

#[test]
fn a_preview_shortens_the_names_of_its_secrets() {
    let text = format!(
        "name: store-preview-renovate-applicatife7b3ae5
services: {{web: {{image: a, secrets: [short, {0}1, {0}2]}}}}
secrets: {{short: {{content: a}}, {0}1: {{content: a}}, {0}2: {{content: a}}}}",
        "postgres_admin_password"
    );
    let project = load_project(&text);
    let names: Vec<&str> = project.secrets.values().map(|secret| secret.name.as_str()).collect();
    assert!(names.contains(&"store-preview-renovate-applicatife7b3ae5_short"), "{names:?}");
    assert!(names.iter().all(|name| name.len() <= 63) && names.windows(2).all(|pair| pair[0] != pair[1]));
}

#[test]
fn an_empty_list_in_an_include_is_an_error() {
    for (key, include) in [("path", "{path: []}"), ("env_file", "{path: db.yaml, env_file: []}")] {
        let text = format!("include: [{include}]\nservices: {{web: {{image: web}}}}");
        let files = Files::new([("compose.yaml", text.as_str()), ("db.yaml", "services: {db: {image: db}}")]);
        let errors = load_all(&files, &["compose.yaml"]).expect_err("the include is not dropped silently");
        assert!(errors.contains(&format!(".{key}: the list is empty")), "{errors}");
    }
}
