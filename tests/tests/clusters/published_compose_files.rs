//! Runs published Compose files on a cluster. Busybox replaces their images and programs, and passes their
//! health checks. All other settings are used.

use serde_json::{Map, Value, json};
use std::{collections::BTreeSet, fs, path::Path};
use wharf_tests::{Cluster, Options, import_busybox};

/// Names of the files in `crates/clients/compose/tests/good`.
const COMPOSE_FILES: [&str; 24] = [
    "airflow",
    "build",
    "elk",
    "gitea",
    "gitlab",
    "home-assistant",
    "immich",
    "jellyfin",
    "jobs",
    "kafka",
    "keycloak",
    "mastodon",
    "minio",
    "monitoring",
    "nextcloud",
    "paperless",
    "pihole",
    "plausible",
    "rabbitmq",
    "redis-cluster",
    "traefik",
    "vaultwarden",
    "voting-app",
    "wordpress",
];

/// Keys that are removed, because they depend on the image's programs and users or on the hardware.
const REMOVED_KEYS: [&str; 7] =
    ["build", "command", "platform", "devices", "runtime", "ulimits", "group_add"];

#[test]
fn published_compose_files_run() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::default() });
    // The image's tag has no meaning here.
    let image = import_busybox(&cluster, "1");
    // `voting-app` has a service that needs a node with this label.
    cluster.run_ok(&["node", "label", "a1", "storage=ssd"]);
    let directory = cluster.path("published");
    let directory = Path::new(&directory);
    copy_files(directory);
    for name in COMPOSE_FILES {
        let file = directory.join(format!("{name}.yaml")).display().to_string();
        let printed = cluster.run_ok(&["config", "-p", name, "-f", &file, "-o", "json"]);
        let mut project: Value = serde_json::from_str(&printed).expect("the output is valid JSON");
        let services = project["services"].as_object_mut().expect("the project has services");
        replace_programs(services, &image, directory);
        // Each stack has its own name, because volumes remain after its removal and would restrict the
        // placement of the next stack.
        println!("{name}");
        cluster.run_ok(&[
            "apply",
            "--yes",
            "--timeout",
            "150s",
            "-f",
            &cluster.write_file("stack.json", &project.to_string()),
        ]);
        cluster.run_ok(&["rm", "stack", name, "--yes"]);
    }
}

/// Copies the Compose files to a new directory, and creates the secrets that they use.
pub(super) fn copy_files(directory: &Path) {
    fs::create_dir(directory).expect("create a directory");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/clients/compose/tests/good");
    for entry in fs::read_dir(fixtures)
        .expect("list the Compose files")
        .flatten()
        .filter(|entry| entry.path().is_file())
    {
        fs::copy(entry.path(), directory.join(entry.file_name())).expect("copy a file");
    }
    for secret in ["npm-token", "sentry-token", "db-password"] {
        fs::write(directory.join(secret), "secret").expect("write a file");
    }
}

/// Replaces the images and programs of all services with busybox. Changes settings that need the original
/// image or machine: names of users, reserved resources, and directories that this machine does not have.
pub(super) fn replace_programs(services: &mut Map<String, Value>, image: &str, directory: &Path) {
    let dependencies = services.values().filter_map(|service| service["depends_on"].as_object()).flatten();
    let jobs =
        dependencies.filter(|(_, dependency)| dependency["condition"] == "service_completed_successfully");
    let jobs: BTreeSet<String> = jobs.map(|(name, _)| name.clone()).collect();
    for (name, service) in services {
        let is_job = service["deploy"]["mode"].as_str().is_some_and(|mode| mode.ends_with("-job"));
        let has_check = service["healthcheck"]["test"].as_array().is_some_and(|test| test[0] != "NONE");
        let has_user_name =
            service["user"].as_str().is_some_and(|user| !user.starts_with(|c: char| c.is_ascii_digit()));
        let service = service.as_object_mut().expect("a service is a mapping");
        service.retain(|key, _| !REMOVED_KEYS.contains(&key.as_str()));
        let must_complete = is_job || jobs.contains(name);
        service.insert("image".into(), image.into());
        service.insert(
            "entrypoint".into(),
            if must_complete { json!(["true"]) } else { json!(["sleep", "100000"]) },
        );
        service.insert("init".into(), true.into());
        service.insert("stop_grace_period".into(), "1s".into());
        if has_check {
            let check = json!({"test": ["CMD", "true"], "interval": "1s", "start_interval": "100ms", "start_period": "5s"});
            service.insert("healthcheck".into(), check);
        }
        if has_user_name {
            service.insert("user".into(), "nobody".into());
        }
        if let Some(resources) =
            service.get_mut("deploy").and_then(|deploy| deploy["resources"].as_object_mut())
        {
            resources.remove("reservations");
        }
        for mount in service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
            let is_missing = |source: &str| Path::new(source).is_absolute() && !Path::new(source).exists();
            if mount["type"] == "bind" && mount["source"].as_str().is_some_and(is_missing) {
                mount["source"] = json!(directory);
            }
        }
    }
}
