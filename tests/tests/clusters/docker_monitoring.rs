//! Tests the parts of Docker's API that monitoring programs read: events, usage, and paths on the node. Each
//! test uses the node's socket and the cluster's endpoint.

use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::Stdio,
};
use wharf_tests::{Cluster, Docker, Options, import_busybox, wait_until};

fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

/// Returns the past events that a filter selects, one for each line.
fn read_events(docker: &Docker, filter: &str, format: &str) -> String {
    docker.run_ok(&["events", "--since", "0", "--until", "0s", "--filter", filter, "--format", format])
}

#[test]
fn events_and_paths_are_those_of_docker() {
    let (cluster, image) = start_cluster();
    for (docker, name) in [(cluster.docker_on_node(0), "local"), (cluster.docker(), "shared")] {
        check_paths(&docker, &image, name);
        check_events(&docker, &image, name);
    }
}

fn check_paths(docker: &Docker, image: &str, name: &str) {
    let container = format!("paths-{name}");
    let volume = format!("{name}-data");
    let script = "echo hello; touch /data/mark /scratch/mark; exec sleep 1000";
    let mounts = ["-v", &format!("{volume}:/data"), "-v", "/scratch"];
    docker.run_ok(
        &[&["run", "-d", "--rm", "--name", &container], &mounts[..], &[image, "sh", "-c", script]].concat(),
    );
    let inspect = |field: &str| docker.run_ok(&["inspect", "-f", field, &container]);
    let read = |field: &str| fs::read_to_string(inspect(field)).unwrap_or_default();
    wait_until(
        "the log has Docker's format",
        30,
        || read("{{.LogPath}}"),
        |log| log.contains(r#""log":"hello\n""#),
    );
    assert_eq!(inspect("{{.HostConfig.LogConfig.Type}}"), "json-file");
    assert_eq!(read("{{.HostnamePath}}").trim(), inspect("{{.Config.Hostname}}"));
    assert_eq!(read("{{.HostsPath}}").trim_end(), docker.run_ok(&["exec", &container, "cat", "/etc/hosts"]));
    assert!(Path::new(&inspect("{{.ResolvConfPath}}")).is_file());
    let mountpoint = docker.run_ok(&["volume", "inspect", "-f", "{{.Mountpoint}}", &volume]);
    let sources = inspect("{{range .Mounts}}{{println .Source}}{{end}}");
    assert!(sources.lines().count() == 2 && sources.lines().any(|source| source == mountpoint), "{sources}");
    for source in sources.lines() {
        wait_until(source, 30, || Path::new(source).join("mark").exists(), |exists| *exists);
    }
    docker.run_ok(&["rm", "-f", &container]);
}

fn check_events(docker: &Docker, image: &str, name: &str) {
    let container = format!("{name}-1");
    let network = format!("{name}-net");
    docker.run_ok(&["network", "create", &network]);
    let id = docker.run_ok(&["run", "-d", "--init", "--name", &container, image, "sleep", "1000"]);
    let connections = || {
        let format = "{{.Actor.Attributes.container}} {{.Action}} {{.Actor.Attributes.name}}";
        let events = read_events(docker, "type=network", format);
        events.lines().filter_map(|line| line.strip_prefix(&id)).collect::<Vec<_>>().join(",")
    };
    let mut expected = " connect bridge".to_owned();
    wait_until("the container joins the default network", 30, connections, |seen| *seen == expected);
    docker.run_ok(&["network", "connect", &network, &container]);
    for _ in 0..2 {
        docker.run_ok(&["restart", &container]);
    }
    docker.run_ok(&["stop", &container]);
    expected =
        format!(", disconnect {network}, connect {network}").repeat(2) + &format!(", disconnect {network}");
    wait_until("each start and exit is an event of the network", 30, connections, |seen| {
        seen.ends_with(&expected)
    });
    docker.run_ok(&["rm", &container]);
    // The filter has only the beginning of the name.
    let actions = || read_events(docker, &format!("container={name}"), "{{.Action}}").replace('\n', " ");
    let expected = format!("create start {}kill die stop destroy", "kill die stop start restart ".repeat(2));
    wait_until("the events have Docker's order", 30, actions, |seen| *seen == expected);
}

#[test]
fn usage_is_reported_across_restarts_and_commands_have_a_process_id() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    let socket = cluster.agent_dirs(0).0.join("docker.sock");
    let request = |path: &str| {
        let mut curl = cluster.agent_host(0).command("curl");
        curl.args(["-sN", "--max-time", "120", "--unix-socket"])
            .arg(&socket)
            .arg(format!("http://localhost/{path}"));
        curl
    };
    // The limit is reached in every period.
    docker.run_ok(&[
        "run",
        "-d",
        "--name",
        "busy",
        "--cpus",
        "0.05",
        &image,
        "sh",
        "-c",
        "while :; do :; done",
    ]);
    let mut stream =
        request("containers/busy/stats").stdout(Stdio::piped()).spawn().expect("curl can be run");
    let mut samples =
        BufReader::new(stream.stdout.take().expect("the output is a pipe")).lines().map_while(Result::ok);
    let mut read_until = |what: &str, is_reached: fn(&Value) -> bool| {
        let found = samples.any(|line| is_reached(&serde_json::from_str(&line).expect("a sample is JSON")));
        assert!(found, "the samples have ended before {what}");
    };
    read_until("the container was throttled", |sample| {
        let usage = &sample["cpu_stats"]["cpu_usage"];
        let throttling = &sample["cpu_stats"]["throttling_data"];
        [&usage["usage_in_usermode"], &throttling["throttled_periods"], &throttling["throttled_time"]]
            .iter()
            .all(|number| number.as_u64() > Some(0))
    });

    docker.run_ok(&["exec", "-d", "busy", "sleep", "1234"]);
    let id = docker.run_ok(&["inspect", "-f", "{{index .ExecIDs 0}}", "busy"]);
    let described = request(&format!("exec/{id}/json")).output().expect("curl can be run").stdout;
    let pid = serde_json::from_slice::<Value>(&described).expect("the answer is JSON")["Pid"].clone();
    let command = || fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    wait_until("the process id is that of the command", 30, command, |command| command == "sleep\x001234\0");

    docker.run_ok(&["kill", "busy"]);
    read_until("the container has stopped", |sample| sample["pids_stats"]["current"].is_null());
    docker.run_ok(&["start", "busy"]);
    read_until("the container runs again", |sample| sample["pids_stats"]["current"] == 1);
    docker.run_ok(&["rm", "-f", "busy"]);
    samples.for_each(drop);
    assert!(stream.wait().expect("curl ends").success(), "the samples end with the container");
}
