//! A project of Docker Compose, at the Docker endpoint of a single node, at the endpoints of several nodes,
//! and at the endpoint of the cluster. The cluster of the first test is also used to compare answers with the
//! answers of Docker.

mod answers;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};
use wharf_tests::{Cluster, Docker, Host, Options, import_busybox, wait_until};

/// Files of a project.
struct Project<'a> {
    docker: &'a Docker<'a>,
    directory: PathBuf,
}

impl<'a> Project<'a> {
    /// Writes a project with a built service that waits until its database is healthy.
    fn create(cluster: &Cluster, docker: &'a Docker<'a>, image: &str) -> Self {
        let directory = PathBuf::from(cluster.path("shop"));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(directory.join("web")).expect("a directory can be created");
        let project = Project { docker, directory };
        project.write("web/Dockerfile", &format!("FROM {image}\nCOPY page /www/page\n"));
        project.write("web/page", "welcome\n");
        project.write_settings(image, "blue");
        project
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.directory.join(name), content).expect("a file can be written");
    }

    fn write_settings(&self, image: &str, colour: &str) {
        let file = format!(
            "
services:
  web:
    build: web
    command: [httpd, -f, -p, '80', -h, /www]
    environment: [COLOUR={colour}]
    ports: ['8080:80']
    depends_on:
      db: {{condition: service_healthy}}
    configs: [greeting]
    init: true
  db:
    image: {image}
    command: sh -c 'echo ready; echo 7 >/data/number; exec httpd -f -p 80 -h /data'
    volumes: ['data:/data']
    init: true
    healthcheck: {{test: [CMD, test, -e, /data/number], interval: 1s, start_period: 5s}}
volumes:
  data:
configs:
  greeting: {{content: good morning}}
"
        );
        self.write("compose.yaml", &file);
    }

    /// Runs a command of Compose and returns its output.
    fn run(&self, args: &[&str]) -> String {
        let directory = self.directory.to_str().expect("temporary paths are UTF-8");
        self.docker.run_ok(&[&["compose", "--project-directory", directory], args].concat())
    }

    /// Returns the ids of the running containers by their names.
    fn containers(&self) -> BTreeMap<String, String> {
        let listed = self.docker.run_ok(&["ps", "--no-trunc", "--format", "{{.Names}} {{.ID}}"]);
        let words = listed.lines().filter_map(|line| line.split_once(' '));
        words.map(|(name, id)| (name.to_owned(), id.to_owned())).collect()
    }
}

/// Uses all common commands of Compose. `fetch` returns the page that the published port serves.
fn use_project(cluster: &Cluster, docker: &Docker, image: &str, fetch: impl Fn() -> String) {
    let project = Project::create(cluster, docker, image);
    project.run(&["up", "-d", "--build"]);
    wait_until("the published port responds", 20, &fetch, |page| page == "welcome\n");
    let first = project.containers();
    assert_eq!(first.keys().collect::<Vec<_>>(), ["shop-db-1", "shop-web-1"]);
    assert_eq!(project.run(&["ps", "--services", "--filter", "status=running"]).lines().count(), 2);
    assert_eq!(project.run(&["exec", "-T", "web", "wget", "-qO-", "http://db/number"]), "7");
    assert_eq!(project.run(&["exec", "-T", "web", "cat", "/greeting"]), "good morning");

    // Nothing has changed, so nothing is recreated.
    project.run(&["up", "-d"]);
    assert_eq!(project.containers(), first);
    // Only the changed service is recreated.
    project.write_settings(image, "green");
    project.run(&["up", "-d"]);
    let second = project.containers();
    assert_eq!((second.len(), &second["shop-db-1"]), (2, &first["shop-db-1"]));
    assert_ne!(second["shop-web-1"], first["shop-web-1"]);
    assert_eq!(project.run(&["exec", "-T", "web", "sh", "-c", "echo $COLOUR"]), "green");
    wait_until("the port responds after the update", 20, &fetch, |page| page == "welcome\n");

    project.run(&["up", "-d", "--scale", "db=2", "--no-recreate"]);
    assert_eq!(project.containers().len(), 3);
    assert_eq!(project.run(&["run", "--rm", "-T", "db", "cat", "/data/number"]), "7");
    project.run(&["cp", "web:/www/page", project.directory.join("copy").to_str().expect("paths are UTF-8")]);
    assert_eq!(fs::read_to_string(project.directory.join("copy")).expect("the file was copied"), "welcome\n");
    project.run(&["restart", "-t", "1", "web"]);
    project.run(&["stop", "-t", "1"]);
    assert!(project.containers().is_empty());
    project.run(&["start"]);
    assert_eq!(project.containers().len(), 3);
    let logs = project.run(&["logs", "--no-color", "db"]);
    assert!(logs.lines().any(|line| line.starts_with("db-1") && line.ends_with("| ready")), "{logs}");

    project.run(&["down", "-t", "1", "-v", "--rmi", "local"]);
    assert_eq!(docker.run_ok(&["ps", "-aq"]), "");
    assert_eq!(docker.run_ok(&["volume", "ls", "-q"]), "");
    assert!(!docker.run_ok(&["network", "ls", "--format", "{{.Name}}"]).contains("shop"));
}

/// Returns the page that port 8080 of a machine serves, or an empty text.
fn fetch(from: &Host, address: &str) -> String {
    let url = format!("http://{address}:8080/page");
    let output =
        from.command("curl").args(["-sf", "--max-time", "3", &url]).output().expect("curl can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_project_runs_on_a_node() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    // `"1"` is the tag of the image.
    let image = import_busybox(&cluster, "1");
    let docker = cluster.docker_on_node(0);
    answers::check_answers(&docker, &image);
    use_project(&cluster, &docker, &image, || fetch(cluster.agent_host(0), "127.0.0.1"));
}

#[test]
fn a_project_runs_on_the_cluster() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::default() });
    // The cluster's endpoint stores images in this registry, so that every node can run them.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    let docker = cluster.docker();
    // Every node publishes the port, wherever the containers run.
    let last_node = cluster.agent_host(2).address.clone();
    use_project(&cluster, &docker, &image, || fetch(cluster.client_host(), &last_node));
}

#[test]
fn a_project_runs_with_the_newest_clients() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    let docker = cluster.docker().with_newest_clients();
    // conda-forge's build of Compose 5 does not know its version.
    assert!(!docker.run_ok(&["compose", "version", "--short"]).starts_with("2."));
    assert!(docker.run_ok(&["--version"]).contains("version 29."));
    use_project(&cluster, &docker, &image, || fetch(cluster.client_host(), &cluster.agent_host(0).address));
}

/// Project whose containers are also in a network of the cluster. The database has the name of its node in
/// its volume.
const SHARED_PROJECT: &str = "
services:
  web:
    image: IMAGE
    command: sleep 1000
    init: true
    networks: [default, lab]
  db:
    image: IMAGE
    command: sh -c 'echo $$WHARF_NODE >>/data/nodes; exec httpd -f -p 80 -h /data'
    init: true
    volumes: ['data:/data']
    networks: [default, lab]
volumes:
  data:
networks:
  lab: {external: true}
  default:
    ipam: {config: [{subnet: 172.28.0.0/16}]}
";

#[test]
fn the_same_project_runs_separately_on_several_nodes() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    cluster.run_ok(&["network", "create", "--attachable", "lab"]);
    let dockers = [0, 1].map(|agent| cluster.docker_on_node(agent));
    let file = cluster.write_file("shop.yaml", &SHARED_PROJECT.replace("IMAGE", &image));
    let compose = |docker: &Docker, args: &[&str]| {
        docker.run_ok(&[&["compose", "-p", "shop", "-f", &file], args].concat())
    };
    for docker in &dockers {
        docker.run_ok(&["pull", "-q", &image]);
        compose(docker, &["up", "-d"]);
    }
    let mut nodes = Vec::new();
    for docker in &dockers {
        let ids = docker.run_ok(&["ps", "-q"]);
        // Nothing is recreated.
        compose(docker, &["up", "-d"]);
        assert_eq!(docker.run_ok(&["ps", "-q"]), ids);
        let names = docker.run_ok(&["ps", "--format", "{{.Names}}"]);
        assert_eq!(names.lines().collect::<BTreeSet<_>>(), ["shop-db-1", "shop-web-1"].into());
        assert_eq!(docker.run_ok(&["volume", "ls", "-q"]), "shop_data");
        let networks = docker.run_ok(&["network", "ls", "--format", "{{.Name}}"]);
        let own = networks.lines().filter(|name| !["bridge", "host", "none"].contains(name));
        assert_eq!(own.collect::<BTreeSet<_>>(), ["lab", "shop_default"].into());
        // All containers are in `lab`, but each finds the containers of its own node.
        let read = || docker.run_ok(&["exec", "shop-web-1", "wget", "-qO-", "http://db/nodes"]);
        let node = read();
        assert_eq!((node.lines().count(), read()), (1, node.clone()));
        nodes.push(node);
    }
    assert_ne!(nodes[0], nodes[1]);
    // In the cluster, the names contain the node.
    let services = cluster.run_ok(&["get", "services", "-o", "name"]);
    for node in &nodes {
        assert!(services.contains(&format!("run/shop-db-1@{node}")), "{services}");
        let logs = cluster.run_ok(&["exec", &format!("run/shop-db-1@{node}"), "cat", "/data/nodes"]);
        assert_eq!(logs.trim_end(), node);
    }

    // The name of the project stands for all its containers.
    cluster.run_ok(&["pause", "shop"]);
    for docker in &dockers {
        let states =
            || docker.run_ok(&["inspect", "--format", "{{.State.Paused}}", "shop-web-1", "shop-db-1"]);
        wait_until("both containers are paused", 60, states, |states| states == "true\ntrue");
    }
    cluster.run_ok(&["unpause", "shop"]);

    dockers[1].run_ok(&["rename", "shop-web-1", "web"]);
    dockers[1].run_ok(&["rename", "web", "shop-web-1"]);
    compose(&dockers[0], &["down", "-v", "-t", "1"]);
    assert_eq!(dockers[0].run_ok(&["volume", "ls", "-q"]), "");
    assert_eq!(dockers[1].run_ok(&["exec", "shop-web-1", "wget", "-qO-", "http://db/nodes"]), nodes[1]);
    // A project whose volume was moved away gets an error, and no empty volume.
    compose(&dockers[1], &["down", "-t", "1"]);
    let volume = format!("shop_data@{}", nodes[1]);
    cluster.run_ok(&["volume", "move", &volume, "--to", &nodes[0]]);
    let (_, error) = dockers[1].run_err(&["compose", "-p", "shop", "-f", &file, "up", "-d"]);
    assert!(error.contains(&volume), "{error}");
    // Users of its new node see whose volume it is.
    assert_eq!(dockers[0].run_ok(&["volume", "ls", "-q"]), volume);
}
