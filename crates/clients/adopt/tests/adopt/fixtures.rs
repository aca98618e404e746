//! Answers of Docker 26, reduced to the fields that matter and the defaults that it fills in.

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use wharf_adopt::{COMPOSE_FILE, Choices, Content, Files, Host, Plan, Stack, Survey, api};
use wharf_compose::LoadInput;

/// Adds the fields of `extra`. Objects are merged, and other values replaced.
pub fn merge(base: &mut Value, extra: Value) {
    match extra {
        Value::Object(fields) if base.is_object() => {
            for (key, value) in fields {
                merge(&mut base[key.as_str()], value);
            }
        }
        other => *base = other,
    }
}

#[track_caller]
pub fn read<T: DeserializeOwned>(answer: Value) -> T {
    api::read(answer).expect("the answer is valid")
}

/// Returns a running container that has only the required keys, and `extra`.
pub fn bare_container(name: &str, extra: Value) -> Value {
    let mut container = json!({
        "Id": name, "Name": format!("/{name}"), "Created": "2026-01-01T00:00:00Z", "Image": "sha256:0123456789abcdef",
        "State": {"Running": true, "Paused": false, "Restarting": false, "ExitCode": 0},
        "Config": {}, "HostConfig": {}, "Mounts": [], "NetworkSettings": {"Networks": {}}
    });
    merge(&mut container, extra);
    container
}

fn image_config() -> Value {
    json!({
        "Env": ["PATH=/bin", "PG_VERSION=17"], "Entrypoint": ["/entry"], "Cmd": ["serve"], "User": "app",
        "WorkingDir": "/app", "StopSignal": "SIGINT", "Labels": {"vendor": "x"}, "ExposedPorts": {"80/tcp": {}},
        "Healthcheck": {"Test": ["CMD", "/check"], "Interval": 5_000_000_000_u64}
    })
}

/// Returns a running container of Compose in its project's default network. Its id is its name.
pub fn container(project: &str, service: &str, extra: Value) -> Value {
    let name = format!("{project}-{service}-1");
    let network = format!("{project}_default");
    let defaults = json!({
        "Config": image_config(),
        "HostConfig": {
            "NetworkMode": network, "RestartPolicy": {"Name": "always", "MaximumRetryCount": 0},
            "LogConfig": {"Type": "json-file", "Config": {}}, "ShmSize": 67_108_864, "Runtime": "runc",
            "IpcMode": "private", "CgroupnsMode": "private", "ConsoleSize": [0, 0], "Memory": 0,
            "MaskedPaths": ["/proc/kcore"], "MemorySwappiness": null, "OomKillDisable": false
        }
    });
    let mut container = bare_container(&name, defaults);
    container["NetworkSettings"]["Networks"][network.as_str()] =
        json!({"Aliases": [name, service, "0123456789ab"]});
    let labels = json!({
        "com.docker.compose.project": project, "com.docker.compose.service": service,
        "com.docker.compose.container-number": "1", "com.docker.compose.oneoff": "False",
        "com.docker.compose.project.working_dir": format!("/srv/{project}"),
        "com.docker.compose.project.config_files": format!("/srv/{project}/compose.yaml")
    });
    merge(&mut container["Config"], json!({"Image": "app:1", "Hostname": "0123456789ab", "Labels": labels}));
    merge(&mut container, extra);
    container
}

pub fn volume_mount(name: &str, target: &str) -> Value {
    json!({"Type": "volume", "Name": name, "Source": "", "Destination": target, "RW": true})
}

pub fn bind_mount(source: &str, target: &str) -> Value {
    json!({"Type": "bind", "Source": source, "Destination": target, "RW": true, "Propagation": "rprivate"})
}

/// Returns a host with the networks and volumes of the containers. `PROJECT_KEY` belongs to that project.
pub fn host(containers: Vec<Value>) -> Host {
    let describe = |name: &str, kind: &str, driver: &str| {
        let mut object = json!({
            "Id": name, "Name": name, "Driver": driver, "Scope": "local", "Internal": false, "Mountpoint": "",
            "Labels": {}, "Options": null
        });
        if let Some((project, key)) = name.split_once('_') {
            object["Labels"]["com.docker.compose.project"] = project.into();
            object["Labels"][format!("com.docker.compose.{kind}")] = key.into();
        }
        object
    };
    let mut networks = Vec::new();
    let mut volumes = Vec::new();
    for container in &containers {
        let names = container["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        networks.extend(names.map(|(name, _)| read::<api::Network>(describe(name, "network", "bridge"))));
        let mounts = container["Mounts"].as_array().into_iter().flatten();
        volumes.extend(
            mounts
                .filter_map(|mount| mount["Name"].as_str())
                .map(|name| read::<api::Volume>(describe(name, "volume", "local"))),
        );
    }
    Host {
        node: "a1".to_owned(),
        info: read(json!({"CgroupVersion": "2", "DockerRootDir": "/var/lib/docker", "Name": "machine"})),
        images: vec![read(
            json!({"Id": "sha256:0123456789abcdef", "RepoTags": ["app:1"], "Config": image_config()}),
        )],
        containers: containers.into_iter().map(read).collect(),
        networks,
        volumes,
        ..Host::default()
    }
}

pub fn add_file(host: &mut Host, path: &str, text: &str) {
    host.files.insert(path.into(), Some(Content(text.as_bytes().to_vec())));
}

pub fn plan_named(host: &Host, projects: &[&str]) -> Plan {
    let survey = Survey { hosts: vec![host.clone()], cluster_nodes: 1, ..Survey::default() };
    let projects = projects.iter().copied().map(str::to_owned).collect();
    wharf_adopt::plan(&survey, &Choices { projects, ..Choices::default() })
}

/// Plans a host that has one project.
pub fn plan_stack(host: &Host) -> Stack {
    let plan = plan_named(host, &[]);
    assert!(plan.refusals.is_empty() && plan.groups.len() == 1, "{plan}");
    plan.groups[0].stacks[0].clone()
}

/// Returns the written project as `wharf config` shows it.
pub fn load_written(stack: &Stack) -> Value {
    let Files::Written(files) = &stack.files else { panic!("no file is written: {stack:?}") };
    let read = |path: &Path| -> io::Result<Vec<u8>> {
        let name = path.to_string_lossy();
        let content = files.get(name.trim_start_matches("/new/"));
        content.map(|content| content.0.clone()).ok_or_else(|| io::ErrorKind::NotFound.into())
    };
    let input =
        LoadInput { files: vec![COMPOSE_FILE.into()], working_dir: "/new".into(), ..LoadInput::default() };
    let loaded = wharf_compose::load(&input, &read).expect("load the written file");
    serde_json::from_str(&wharf_compose::to_json(&loaded.project).expect("print it")).expect("parse it")
}

#[track_caller]
pub fn assert_mentions(lines: &[String], part: &str) {
    assert!(lines.iter().any(|line| line.contains(part)), "{part:?} is not in {lines:#?}");
}
