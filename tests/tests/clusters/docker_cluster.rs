//! Sessions of users with `docker` at the endpoint of the cluster, which controllers serve.

use std::{collections::BTreeSet, fs, path::Path, thread};
use wharf_tests::{Cluster, Docker, Host, Options, import_busybox, wait_for, wait_until};

fn start_cluster(controllers: u8) -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers, ..Options::default() });
    // Images that clients of Docker build are stored there, for all nodes.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    // `"1"` is the tag of the image, and the content of its file `/etc/version`.
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

fn fetch(from: &Host, url: &str) -> String {
    let output = from.command("curl").args(["-s", "--max-time", "3", url]).output().expect("curl can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the names of the nodes on which the running containers are.
fn nodes(docker: &Docker) -> BTreeSet<String> {
    let listed = docker.run_ok(&["ps", "--format", "{{.Label \"wharf.node\"}}"]);
    listed.lines().map(str::to_owned).collect()
}

#[test]
fn containers_are_placed_on_the_cluster_and_reachable_through_every_node() {
    let (cluster, image) = start_cluster(1);
    let docker = cluster.docker();
    assert_eq!(docker.run_ok(&["run", "--rm", &image, "echo", "hello"]), "hello");
    let server = ["httpd", "-f", "-p", "80", "-h", "/etc"];
    docker.run_ok(&[&["run", "-d", "--name", "web", "-p", "8080:80", &image][..], &server].concat());
    for agent in 0..3 {
        let url = format!("http://{}:8080/version", cluster.agent_host(agent).address);
        wait_until(
            "every node publishes the port",
            20,
            || fetch(cluster.client_host(), &url),
            |page| page == "1\n",
        );
    }
    // Containers of different nodes share a network, and are spread over the nodes.
    docker.run_ok(&["network", "create", "back"]);
    for name in ["one", "two", "three"] {
        docker.run_ok(&["run", "-d", "--name", name, "--network", "back", &image, "sleep", "1000"]);
    }
    assert_eq!(nodes(&docker).len(), 3);
    docker.run_ok(&["exec", "one", "ping", "-c", "1", "two"]);
    // Users choose a node with the variable `constraint:node`. A container that shares the network of another
    // container runs on the same node.
    let chosen = ["run", "-d", "--name", "chosen", "-e", "constraint:node==a2", &image, "sleep", "1000"];
    docker.run_ok(&chosen);
    docker.run_ok(&[
        "run",
        "-d",
        "--name",
        "beside",
        "--network",
        "container:chosen",
        &image,
        "sleep",
        "1000",
    ]);
    let node = |name: &str| docker.run_ok(&["inspect", "-f", "{{.Node.Name}}", name]);
    assert_eq!((node("chosen"), node("beside")), ("a2".to_owned(), "a2".to_owned()));

    // An image that was built at this endpoint runs on every node.
    let context = cluster.path("context");
    fs::create_dir(&context).expect("a directory can be created");
    fs::write(format!("{context}/Dockerfile"), format!("FROM {image}\nRUN echo built >/built\n"))
        .expect("a file can be written");
    docker.run_ok(&["build", "-t", "app:1", &context]);
    for node in ["a1", "a2", "a3"] {
        let constraint = format!("constraint:node=={node}");
        assert_eq!(docker.run_ok(&["run", "--rm", "-e", &constraint, "app:1", "cat", "/built"]), "built");
    }

    // The node's own endpoint shows the containers that are there.
    let on_node = cluster.docker_on_node(1);
    assert_eq!(on_node.run_ok(&["exec", "chosen", "cat", "/etc/version"]), "1");
    docker.run_ok(&["rm", "-f", "web", "one", "two", "three", "beside", "chosen"]);
    docker.run_ok(&["network", "rm", "back"]);
    assert_eq!(on_node.run_ok(&["ps", "-aq"]), "");
}

#[test]
fn a_container_with_the_socket_gets_the_endpoint_that_created_it() {
    let (cluster, image) = start_cluster(1);
    let clients =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/docker-clients/cli-plugins/docker-compose");
    let compose = fs::canonicalize(clients).expect("Compose is installed");
    let program = format!("{}:/bin/docker-compose:ro", compose.display());
    let list = |docker: &Docker| {
        let mounts = ["run", "--rm", "-v", "/var/run/docker.sock:/var/run/docker.sock", "-v", &program];
        docker.run_ok(&[&mounts[..], &[&image, "docker-compose", "ls", "-q"]].concat())
    };
    let everywhere = cluster.docker();
    let on_node = cluster.docker_on_node(0);
    // Compose recognizes its containers by two labels.
    let run = |docker: &Docker, project: &str, constraint: &str| {
        let label = format!("com.docker.compose.project={project}");
        let labels = ["run", "-d", "-l", &label, "-l", "com.docker.compose.config-hash=1", "-e", constraint];
        docker.run_ok(&[&labels[..], &[&image, "sleep", "1000"]].concat())
    };
    // At the endpoint of a node, no constraint is needed. `A=1` is an ordinary variable.
    run(&on_node, "local", "A=1");
    for node in ["a2", "a3"] {
        run(&everywhere, &format!("on-{node}"), &format!("constraint:node=={node}"));
    }
    assert_eq!(list(&on_node), "local");
    let mut all: Vec<String> = list(&everywhere).lines().map(str::to_owned).collect();
    all.sort();
    assert_eq!(all, ["local@a1", "on-a2", "on-a3"]);
}

#[test]
fn streams_are_complete_over_a_slow_link() {
    const SIZE: usize = 1_000_000;
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_slow_link() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    let docker = cluster.docker();
    let write = format!("yes 123456789 | head -c {SIZE}");
    docker.run_ok(&["run", "-d", "--name", "idle", &image, "sleep", "1d"]);
    docker.run_ok(&["create", "--name", "once", &image, "sh", "-c", &write]);
    docker.run_ok(&["exec", "idle", "sh", "-c", &format!("{write} >/file")]);
    let commands = [
        docker.command(&["exec", "idle", "cat", "/file"]),
        docker.command(&["exec", "-i", "idle", "cat", "/file"]),
        docker.command(&["run", "--rm", &image, "sh", "-c", &write]),
        docker.command(&["run", "--rm", "-i", &image, "sh", "-c", &write]),
        docker.command(&["start", "-a", "once"]),
        docker.command(&["logs", "once"]),
        docker.command(&["logs", "-f", "once"]),
        cluster.client_command(&["exec", "run/idle", "cat", "/file"]),
        cluster.client_command(&["exec", "-i", "run/idle", "cat", "/file"]),
        cluster.client_command(&["run", "--rm", &image, "sh", "-c", &write]),
    ];
    for mut command in commands {
        // With `-i`, input still arrives when the program has ended.
        let endless = fs::File::open("/dev/zero").expect("the device exists");
        let output = command.stdin(endless).output().expect("nsenter can be run");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), output.stdout.len()), (Some(0), SIZE), "{command:?}: {errors}");
    }
    let content = "123456789\n".repeat(SIZE / 10);
    assert!(docker.run_ok(&["cp", "idle:/file", "-"]).contains(&content));

    // The file passes each stream of archives, and is still whole at the end.
    let (exported, saved, copied) =
        (cluster.path("idle.tar"), cluster.path("image.tar"), cluster.path("file"));
    docker.run_ok(&["export", "-o", &exported, "idle"]);
    docker.run_ok(&["import", &exported, "far:1"]);
    docker.run_ok(&["save", "-o", &saved, "far:1"]);
    docker.run_ok(&["rmi", "far:1"]);
    docker.run_ok(&["load", "-i", &saved]);
    docker.run_ok(&["run", "-d", "--name", "loaded", "far:1", "sleep", "1d"]);
    cluster.run_ok(&["cp", "run/loaded:/file", &copied]);
    docker.run_ok(&["cp", &copied, "idle:/again"]);
    assert!(cluster.run_ok(&["exec", "run/idle", "cat", "/again"]) == content);
}

#[test]
fn the_cluster_appears_as_a_swarm() {
    let (cluster, image) = start_cluster(1);
    let docker = cluster.docker();
    let hosts = docker.run_ok(&["node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.Availability}}"]);
    assert!(hosts.contains("a1 Ready Active"), "{hosts}");
    let server = ["httpd", "-f", "-p", "80", "-h", "/etc"];
    let options = ["service", "create", "--name", "web", "--replicas", "2", "-p", "8080:80", &image];
    docker.run_ok(&[&options[..], &server].concat());
    assert_eq!(docker.run_ok(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]), "web 2/2");
    docker.run_ok(&["service", "update", "--env-add", "COLOUR=red", "--replicas", "3", "web"]);
    let tasks = docker.run_ok(&[
        "service",
        "ps",
        "-f",
        "desired-state=running",
        "--format",
        "{{.CurrentState}}",
        "web",
    ]);
    assert!(tasks.lines().count() == 3 && tasks.lines().all(|state| state.starts_with("Running")), "{tasks}");
    assert!(cluster.run_ok(&["get", "services"]).contains("docker/web"));
    docker.run_ok(&["service", "rm", "web"]);

    // Deploy a stack whose tasks print a secret.
    let secret = cluster.write_file("secret", "open sesame\n");
    docker.run_ok(&["secret", "create", "password", &secret]);
    let stack = format!(
        "version: '3.8'
services:
  web:
    image: {image}
    command: sh -c 'cat /run/secrets/password; exec sleep 1000'
    secrets: [password]
    deploy: {{replicas: 2}}
secrets:
  password: {{external: true}}
"
    );
    let file = cluster.write_file("stack.yaml", &stack);
    docker.run_ok(&["stack", "deploy", "-c", &file, "shop"]);
    wait_until(
        "both tasks run",
        30,
        || docker.run_ok(&["stack", "services", "--format", "{{.Name}} {{.Replicas}}", "shop"]),
        |services| services == "shop_web 2/2",
    );
    wait_for("the tasks have read the secret", 20, || {
        (docker.run_ok(&["service", "logs", "--raw", "shop_web"]).matches("open sesame").count() == 2)
            .then_some(())
    });
    assert!(cluster.run_ok(&["get", "services"]).contains("shop/web"));
    docker.run_ok(&["stack", "rm", "shop"]);
    docker.run_ok(&["secret", "rm", "password"]);
}

#[test]
fn only_admins_can_use_the_port() {
    let (cluster, _) = start_cluster(1);
    // Port of the Docker Engine API at the first controller.
    let url = "https://10.88.0.11:2376/info";
    let ask = |options: &[&str]| {
        let mut command = cluster.client_host().command("curl");
        let output = command.args(["-sk", "--max-time", "5"]).args(options).arg(url).output();
        String::from_utf8_lossy(&output.expect("curl can be run").stdout).into_owned()
    };
    let refused = |answer: &str| answer.contains("needs the certificate of an admin");
    assert!(refused(&ask(&[])));
    let (_, data_dir) = cluster.agent_dirs(0);
    let identity = data_dir.join("identity");
    let file = |name: &str| identity.join(name).display().to_string();
    let agent = ask(&["--cert", &file("cert.pem"), "--key", &file("key.pem")]);
    assert!(refused(&agent), "{agent}");
    assert!(
        cluster.docker().run_ok(&["info", "--format", "{{.Swarm.ControlAvailable}}"]).starts_with("true")
    );
}

#[test]
fn containers_start_once_while_the_leader_fails() {
    let (mut cluster, image) = start_cluster(3);
    let docker = cluster.docker();
    docker.run_ok(&["run", "--rm", &image, "true"]);
    // `docker` is connected to the first controller, so another controller has to lead.
    cluster.run_ok(&["controller", "transfer-leader", "c2"]);
    wait_until("the second controller leads", 20, || cluster.leader(), |leader| *leader == 1);
    let names: Vec<String> = (0..12).map(|number| format!("job-{number}")).collect();
    let commands: Vec<_> = names
        .iter()
        .map(|name| {
            docker.command(&["run", "-d", "--name", name, &image, "sh", "-c", "echo once; exec sleep 1000"])
        })
        .collect();
    let clients: Vec<_> = commands
        .into_iter()
        .map(|mut command| thread::spawn(move || command.output().expect("nsenter can be run")))
        .collect();
    cluster.kill_controller(1);
    for client in clients {
        let output = client.join().expect("a client does not panic");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let docker = cluster.docker();
    let running = docker.run_ok(&["ps", "--format", "{{.Names}}"]);
    assert_eq!(running.lines().map(str::to_owned).collect::<BTreeSet<_>>(), names.iter().cloned().collect());
    for name in &names {
        assert_eq!(docker.run_ok(&["logs", name]), "once");
    }
}
