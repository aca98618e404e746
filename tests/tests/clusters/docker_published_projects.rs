//! Runs published Compose projects with Docker Compose on a node. Busybox replaces their images and programs.
//! All other settings are used.

use crate::published_compose_files::{copy_files, replace_programs};
use serde_json::Value;
use std::path::Path;
use wharf_tests::{Cluster, Options, import_busybox};

/// Names of files in `crates/clients/compose/tests/good` with several services.
const PROJECTS: [&str; 14] = [
    "airflow",
    "elk",
    "gitea",
    "gitlab",
    "immich",
    "keycloak",
    "mastodon",
    "minio",
    "nextcloud",
    "paperless",
    "plausible",
    "traefik",
    "vaultwarden",
    "wordpress",
];

#[test]
fn published_projects_run() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    // `"1"` is the tag of the image.
    let image = import_busybox(&cluster, "1");
    let docker = cluster.docker_on_node(0);
    let directory = cluster.path("published");
    copy_files(Path::new(&directory));
    for name in PROJECTS {
        println!("{name}");
        let file = format!("{directory}/{name}.yaml");
        let printed = docker.run_ok(&["compose", "-p", name, "-f", &file, "config", "--format", "json"]);
        let mut project: Value = serde_json::from_str(&printed).expect("the output is valid JSON");
        let services = project["services"].as_object_mut().expect("the project has services");
        replace_programs(services, &image, Path::new(&directory));
        let count: u64 = services.values_mut().map(prepare_replicas).sum();
        let file = cluster.write_file("project.json", &project.to_string());
        let compose = |args: &[&str]| docker.run_ok(&[&["compose", "-p", name, "-f", &file], args].concat());
        compose(&["up", "-d"]);
        let containers = compose(&["ps", "-aq"]);
        assert_eq!(containers.lines().count() as u64, count);
        compose(&["up", "-d"]);
        assert_eq!(compose(&["ps", "-aq"]), containers, "nothing has changed, so nothing is recreated");
        compose(&["down", "-v", "-t", "1"]);
        assert_eq!(docker.run_ok(&["ps", "-aq"]), "");
    }
}

/// Lets each replica of a service choose a host port of its own, because all run on the same node. Returns
/// the number of replicas.
fn prepare_replicas(service: &mut Value) -> u64 {
    let replicas = service["deploy"]["replicas"].as_u64().unwrap_or(1);
    if replicas <= 1 {
        return replicas;
    }
    let ports = service.get_mut("ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten() {
        let published = port["published"].as_str().and_then(|number| number.parse::<u64>().ok());
        let first = published.expect("a replicated service publishes fixed ports");
        port["published"] = format!("{first}-{}", first + replicas - 1).into();
    }
    replicas
}
