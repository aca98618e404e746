//! Users with roles on a real cluster: every call with every role, what they see, their containers' sockets,
//! and their removal.

#![allow(clippy::unwrap_used, reason = "the whole file is a test; clippy only sees that of test functions")]

mod docker;
mod grpc;
mod leaks;
mod removal;
mod strangers;
mod table;

use std::{
    fs::File,
    io::Write,
    process::{Child, Command, Stdio},
    time::Instant,
};
use wharf_tests::{Cluster, Docker, Options, import_busybox, import_program, wait_for};

const PASSWORD: &str = "correct-horse";

fn add_user(cluster: &Cluster, name: &str, roles: &[&str]) {
    let file = cluster.path(&format!("{name}.json"));
    let roles = roles.iter().flat_map(|role| ["--role", role]);
    cluster
        .run_ok(&["user", "add", name, "--context-file", &file].into_iter().chain(roles).collect::<Vec<_>>());
    cluster.run_ok(&["context", "add", &file, "--name", name]);
}

fn run_as(cluster: &Cluster, user: &str, args: &[&str]) -> String {
    cluster.run_ok(&[&["--context", user], args].concat())
}

fn fail_as(cluster: &Cluster, user: &str, args: &[&str]) -> String {
    cluster.run_err(&[&["--context", user], args].concat()).1
}

/// Splits a command line without quotes.
fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn each_user_has_exactly_the_rights_of_the_roles() {
    let cluster = Cluster::start_with(Options { controllers: 2, agents: 1, ..Options::default() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache", "--default"]);
    let (image, _files) = import_program(&cluster, "request", "1");
    cluster.run_ok(&["group", "add", "shop", "--role", "deploy:shop"]);
    for (name, roles) in [
        ("none", &[][..]),
        ("other", &["deploy:shop2"]),
        ("view", &["view:shop"]),
        ("operate", &["operate:sh*"]),
        ("deploy", &[]),
    ] {
        add_user(&cluster, name, roles);
    }
    cluster.run_ok(&["user", "set", "deploy", "--add-group", "shop"]);
    let sleeper = format!(
        "image: {image}, entrypoint: [sleep, 1h], stop_signal: SIGKILL, environment: {{PASSWORD: {PASSWORD}}}"
    );
    let stack = format!(
        "name: shop\nservices:\n  web: {{{sleeper}, volumes: ['grpc:/data']}}\n  spare: {{{sleeper}}}\n  idle: {{{sleeper}, scale: 0}}\nvolumes: {{grpc: }}\n"
    );
    run_as(&cluster, "deploy", &["apply", "--yes", "-f", &cluster.write_file("shop.yaml", &stack)]);
    let docker = cluster.docker_as("deploy");
    for name in ["docker", "grpc"] {
        docker.run_ok(&split(&format!(
            "run -di --name {name} --stop-signal KILL -e PASSWORD={PASSWORD} --entrypoint sleep {image} 1h"
        )));
    }
    let file = cluster.write_file("content", PASSWORD);
    docker.run_ok(&split(&format!("service create -d --name shop_docker -l com.docker.stack.namespace=shop -e PASSWORD={PASSWORD} -e A=1 --stop-signal KILL --entrypoint sleep {image} 1h")));
    for line in [
        "network create shop_docker",
        "volume create shop_docker",
        &format!("secret create shop_docker {file}"),
        &format!("config create shop_docker {file}"),
    ] {
        docker.run_ok(&split(line));
    }
    cluster.wait_for_running("shop/docker", 1, 60);

    check_visibility(&cluster);
    let (_, taken) = cluster.docker_as("other").run_err(&["secret", "create", "shop_docker", &file]);
    assert!(!taken.contains("stack shop") && !taken.contains("deploy:shop"), "{taken}");
    grpc::ask_about_data(&cluster);
    grpc::send_signal_as_viewer(&cluster);
    docker.run_ok(&split("exec grpc true"));
    check_sockets(&cluster, &docker, &image);
    check_quota(&cluster);
    leaks::check_password_labels(&cluster, &image);
    leaks::check_commands(&cluster, &image);
    leaks::check_quoted_lines(&cluster, &image);
    leaks::check_image_labels(&cluster, &image);
    leaks::check_reused_name(&cluster, &image);
    grpc::repeat_write_as_viewer(&cluster, &image);
    check_removal(&cluster);
    // Viewers may save only an image that no service runs.
    let unused = import_busybox(&cluster, "1");
    let differences =
        [docker::compare_routes(&cluster, &image, &unused), grpc::compare_calls(&cluster, &image, &unused)]
            .concat();
    assert!(differences.is_empty(), "differences from docs/roles.md:\n{}", differences.join("\n"));
}

fn check_visibility(cluster: &Cluster) {
    // The node then has its own copy of the settings.
    cluster.docker_as("deploy").run_ok(&split("update --cpu-shares 256 docker"));
    let read_all = |user: &str| {
        let kinds = ["stacks", "services", "tasks", "events", "secrets", "configs", "volumes", "networks"];
        kinds.map(|kind| run_as(cluster, user, &["get", kind, "-o", "json"])).concat()
    };
    let others = read_all("other") + &cluster.docker_as("other").run_ok(&["ps", "-a"]);
    assert!(!others.contains("shop") && !others.contains("grpc"), "{others}");
    let inspect = |user: &str| {
        cluster.docker_as(user).run_ok(&["inspect", "docker"])
            + &cluster.docker_as(user).run_ok(&split("service inspect shop_docker"))
    };
    let viewed = read_all("view") + &inspect("view");
    assert!(
        viewed.contains("run/grpc") && viewed.contains("PASSWORD=*") && !viewed.contains(PASSWORD),
        "{viewed}"
    );
    assert!(
        !cluster.docker_as("view").run_ok(&split("config inspect --pretty shop_docker")).contains(PASSWORD)
    );
    assert_eq!(inspect("operate").matches(PASSWORD).count(), 2);
    assert!(
        !cluster
            .docker_as("view")
            .run(&split("swarm join-token -q worker"))
            .stdout
            .iter()
            .any(u8::is_ascii_alphanumeric)
    );
    assert_eq!(run_as(cluster, "operate", &split("auth can-i exec shop")), "yes\n");
    assert_eq!(fail_as(cluster, "operate", &split("auth can-i deploy shop")), "no\n");
    cluster.docker_as("operate").run_ok(&split("service scale -d shop_idle=0"));
    cluster.docker_as("operate").run_ok(&split("service update -d --force shop_idle"));
}

/// Containers have the rights of their creator, unless a label reduces them.
fn check_sockets(cluster: &Cluster, user: &Docker<'_>, image: &str) {
    let admin = cluster.docker();
    let socket = "-v /var/run/docker.sock:/var/run/docker.sock --stop-signal KILL --entrypoint sleep";
    admin.run_ok(&split(&format!("run -d --name full -l wharf.stack=shop {socket} {image} 1h")));
    admin.run_ok(&split(&format!("run -d --name proxy -l wharf.role=view {socket} {image} 1h")));
    user.run_ok(&split(&format!("run -d --name runner {socket} {image} 1h")));
    let request =
        |container: &str, args: &str| admin.run_ok(&split(&format!("exec {container} request {args}")));
    let list = |container: &str| request(container, "GET /containers/json");
    assert!(
        list("proxy").contains("/proxy")
            && list("runner").contains("/runner")
            && !list("runner").contains("/proxy")
    );
    let create = |container: &str, is_privileged: bool| {
        let body =
            format!(r#"{{"Image":"{image}","Cmd":["true"],"HostConfig":{{"Privileged":{is_privileged}}}}}"#);
        request(container, &format!("POST /containers/create {body}"))
    };
    assert!(create("proxy", false).contains("you have view:*"));
    assert!(create("runner", true).contains("wharf permit add shop privileged"));
    assert!(create("runner", false).contains("\"Id\"") && create("full", true).contains("\"Id\""));
    // The admin's container is in the user's stack, but entering it would make the user an admin.
    assert!(user.run_err(&split("exec full true")).1.contains("it has admin through Docker's socket"));
    assert!(
        user.run_err(&split(&format!("run --pid container:full {image}")))
            .1
            .contains("it has admin through Docker's socket")
    );
    assert!(user.run_err(&split("exec --privileged runner true")).1.contains("needs privileged"));
    cluster.run_ok(&split("permit add shop privileged"));
    user.run_ok(&split("exec --privileged runner true"));
    admin.run_ok(&split("rm -f full proxy runner"));
}

/// Of several requests at one moment, only the requests that fit are accepted.
fn check_quota(cluster: &Cluster) {
    let warnings =
        String::from_utf8(cluster.run(&split("quota set team --stacks shop --memory 1g --tasks 0")).stderr)
            .unwrap();
    assert!(
        warnings.contains("shop/web cannot be updated or scaled up until it has a limit for memory"),
        "{warnings}"
    );
    assert!(
        warnings.lines().any(|line| line.contains("--tasks is 0") && line.contains("shop/web")),
        "{warnings}"
    );
    assert!(cluster.run_ok(&split("quota describe team")).contains("no limit"));
    cluster.run_ok(&split("quota set team --stacks shop2 --memory none --tasks 2"));
    let image = cluster.tasks("shop/web").remove(0).image;
    let docker = cluster.docker_as("other");
    let start = |_| {
        docker
            .command(&["create", &image, "true"])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let requests: Vec<Child> = (0..5).map(start).collect();
    let errors = requests
        .into_iter()
        .map(|request| String::from_utf8(request.wait_with_output().unwrap().stderr).unwrap());
    assert_eq!(errors.filter(|error| error.contains("quota team limits tasks to 2")).count(), 3);
    assert!(run_as(cluster, "other", &split("quota ls")).contains("2/2"));
    assert!(!run_as(cluster, "view", &split("quota ls")).contains("team"));
    cluster.run_ok(&split("quota rm team"));
}

/// The streams of a removed user end, at a follower too, and a new user of this name does not accept the old
/// certificate.
fn check_removal(cluster: &Cluster) {
    add_user(cluster, "ann", &["operate:shop"]);
    let follower = cluster.controller_addresses().remove(1 - cluster.leader());
    let wharf = |line: &str| {
        cluster.client_command(&[&["--context", "ann", "--controller", &follower], &split(line)[..]].concat())
    };
    let docker = cluster.docker_as("ann");
    cluster.run_ok(&["exec", "shop/web", "--", "sh", "-c", "echo web >/proc/1/fd/1"]);
    let commands = [
        wharf("logs -f shop/web"),
        wharf("get tasks -w"),
        wharf("exec -i shop/web -- cat"),
        docker.command(&split("exec -i docker cat")),
    ];
    let start = |(index, mut command): (usize, Command)| {
        let log = cluster.path(&format!("stream{index}"));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(File::create(&log).unwrap())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        child.stdin.as_mut().unwrap().write_all(b"web\n").unwrap();
        wait_for("the stream is open", 60, || {
            std::fs::read_to_string(&log).unwrap().contains("web").then_some(())
        });
        child
    };
    let mut streams: Vec<Child> = commands.into_iter().enumerate().map(start).collect();
    cluster.run_ok(&split("user rm ann"));
    let removed = Instant::now();
    wait_for("all streams end", 60, || {
        streams.iter_mut().all(|child| child.try_wait().unwrap().is_some()).then_some(())
    });
    println!("the streams ended {:?} after the removal", removed.elapsed());
    cluster.run_ok(&split("user add ann --role admin"));
    assert!(fail_as(cluster, "ann", &split("get nodes")).contains("was removed"));
    assert!(docker.run_err(&["ps"]).1.contains("was removed"));
}
