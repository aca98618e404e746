//! Docker's volume plugins: rclone, and a plugin with the global scope that records its calls.

use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_for, wait_until};

/// Starts a cluster whose nodes look for plugins in a directory.
fn start_cluster(agents: u8, plugins: &Path) -> Cluster {
    let agent_args = vec!["--volume-plugins".to_owned(), plugins.display().to_string()];
    Cluster::start_with(Options { controllers: 1, agents, agent_args, ..Options::realistic() })
}

fn create_stack(image: &str, volume: &str) -> String {
    format!(
        r#"name: shop
services:
  db:
    image: {image}
    command: [sh, -c, "echo started >>/data/lines; exec sleep 1000000"]
    stop_signal: SIGKILL
    volumes: ["data:/data"]
    deploy: {{restart_policy: {{delay: 200ms}}, update_config: {{monitor: 0s}}}}
volumes:
  data: {volume}
"#
    )
}

fn wait_for_lines(file: &Path, count: usize) {
    let count_lines = || fs::read_to_string(file).unwrap_or_default().lines().count();
    wait_until("the task has written to the plugin's storage", 60, count_lines, |lines| *lines == count);
}

fn list_mounts(directory: &Path) -> Vec<String> {
    let table = fs::read_to_string("/proc/self/mounts").expect("the kernel lists the mounts");
    table.lines().filter(|line| line.contains(&*directory.to_string_lossy())).map(str::to_owned).collect()
}

#[test]
fn rclone_has_the_data_of_services_and_containers() {
    let directory = tempfile::tempdir().expect("create a directory");
    let [plugins, remote, mounts, cache] =
        ["plugins", "remote", "mounts", "cache"].map(|name| directory.path().join(name));
    for path in [&plugins, &remote] {
        fs::create_dir(path).expect("create a directory");
    }
    let cluster = start_cluster(1, &plugins);
    let image = import_busybox(&cluster, "1");
    let options =
        format!("{{type: local, path: {}, vfs-cache-mode: writes, vfs-write-back: 0s}}", remote.display());
    let file = cluster.write_file(
        "stack.yaml",
        &create_stack(&image, &format!("{{driver: rclone, driver_opts: {options}}}")),
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the task waits for the plugin",
        60,
        || cluster.tasks("shop/db"),
        |tasks| tasks.iter().any(|task| task.message.contains("no volume plugin rclone")),
    );

    let mut rclone = Command::new("rclone");
    rclone.args(["serve", "docker", "--config", "", "--socket-addr"]).arg(plugins.join("rclone.sock"));
    rclone.arg("--base-dir").arg(&mounts).arg("--cache-dir").arg(&cache);
    let _rclone = Process::spawn(rclone, &directory.path().join("log"));
    wait_for_lines(&remote.join("lines"), 1);
    cluster.run_ok(&["restart", "shop/db"]);
    wait_for_lines(&remote.join("lines"), 2);

    let docker = cluster.docker_on_node(0);
    let path = format!("path={}", remote.display());
    docker.run_ok(&["volume", "create", "-d", "rclone", "-o", "type=local", "-o", &path, "box"]);
    assert_eq!(
        docker.run_ok(&["volume", "ls", "-q", "--filter", "driver=rclone", "--filter", "name=box"]).trim(),
        "box"
    );
    let output = docker.run_ok(&[
        "run",
        "--rm",
        "--volume-driver",
        "rclone",
        "-v",
        "box:/data",
        &image,
        "cat",
        "/data/lines",
    ]);
    assert_eq!(output.lines().count(), 2);
    docker.run_ok(&["volume", "create", "plain"]);
    let (_, output) =
        docker.run_err(&["run", "--rm", "--volume-driver", "rclone", "-v", "plain:/data", &image, "true"]);
    assert!(output.contains("already exists with another driver"), "{output}");
    // rclone needs options, and only the plugin knows that.
    let (_, output) =
        docker.run_err(&["run", "--rm", "--volume-driver", "rclone", "-v", "bare:/data", &image, "true"]);
    assert!(output.contains("plugin rclone: VolumeDriver.Create"), "{output}");

    let read_state =
        || fs::read_to_string(cache.join("docker-plugin.state")).expect("rclone stores its volumes");
    assert!(read_state().contains("\"box.at.a1\""), "{}", read_state());

    // A copy from a stopped container mounts its volume until the container is removed.
    let is_mounted = || !list_mounts(&mounts.join("box.at.a1")).is_empty();
    wait_until("the volume is not mounted", 60, is_mounted, |is_mounted| !is_mounted);
    docker.run_ok(&["create", "--name", "stopped", "-v", "box:/data", &image, "true"]);
    docker.run_ok(&["cp", "stopped:/etc/version", &cluster.path("version")]);
    assert!(is_mounted());
    docker.run_ok(&["rm", "stopped"]);

    cluster.run_ok(&["rm", "stack", "shop", "--volumes", "--yes"]);
    wait_for("the removal of the volume", 60, || {
        docker.run(&["volume", "rm", "box"]).status.success().then_some(())
    });
    wait_until("the plugin has no volumes", 60, read_state, |state| state.trim() == "[]");
    assert_eq!(list_mounts(&mounts), [""; 0]);
}

/// Calls that a plugin has received, such as `Mount`, without the calls that only read.
type Calls = Arc<Mutex<Vec<String>>>;

/// Answers one request like a plugin for disks that all nodes can attach.
fn answer(mut stream: &UnixStream, storage: &Path, calls: &Calls) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length =
        head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    let method = head.first().and_then(|line| line.split(['.', ' ']).nth(2)).unwrap_or_default();
    let body: Value = match method {
        "Activate" => json!({ "Implements": ["VolumeDriver"] }),
        "Capabilities" => json!({ "Capabilities": { "Scope": "global" } }),
        "Get" if storage.exists() => json!({ "Volume": { "Name": "shop_data" } }),
        "Get" => json!({ "Err": "no such volume" }),
        // The agent has to ask for the path, because `Mount` does not return it.
        "Path" => json!({ "mountpoint": storage }),
        _ => {
            calls.lock().expect("no thread has panicked").push(method.to_owned());
            fs::create_dir_all(storage)?;
            json!({ "Err": "" })
        }
    };
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{body}")?;
    stream.shutdown(Shutdown::Both)
}

#[test]
fn a_global_volume_is_unmounted_on_one_node_before_it_is_mounted_on_the_next() {
    let directory = tempfile::tempdir().expect("create a directory");
    let [socket, away, storage] = ["socket", "away", "storage"].map(|name| directory.path().join(name));
    fs::write(directory.path().join("disks.spec"), format!("unix://{}\n", socket.display()))
        .expect("write a file");
    let listener = UnixListener::bind(&socket).expect("create a socket");
    let calls = Calls::default();
    let recorded = calls.clone();
    let served = storage.clone();
    // The agents report a failed call.
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(answer(&stream, &served, &recorded)));
    });
    let read_calls = || calls.lock().expect("no thread has panicked").join(" ");
    let mut cluster = start_cluster(2, directory.path());
    cluster.apply(&create_stack(&import_busybox(&cluster, "1"), "{driver: disks}"));
    wait_for_lines(&storage.join("lines"), 1);

    // The successor is prepared on the other node while the first task runs.
    let first = cluster.wait_for_running("shop/db", 1, 60)[0].node.clone();
    cluster.run_ok(&["node", "drain", &first]);
    wait_for_lines(&storage.join("lines"), 2);
    assert_ne!(cluster.wait_for_running("shop/db", 1, 60)[0].node, first);
    assert_eq!(read_calls(), "Create Mount Unmount Mount");

    // An unmount that the plugin has missed is made up for, also by the next agent.
    fs::rename(&socket, &away).expect("rename the socket");
    cluster.run_ok(&["scale", "shop/db=0"]);
    wait_until("the task has ended", 60, || cluster.running_tasks("shop/db").len(), |count| *count == 0);
    let second = usize::from(first == "a1");
    wait_for("a failed unmount", 60, || {
        cluster.read_log(&format!("a{}", second + 1)).contains("cannot unmount the volume").then_some(())
    });
    cluster.kill_agent(second);
    fs::rename(&away, &socket).expect("rename the socket");
    cluster.start_agent(second);
    wait_until("the volume is unmounted", 60, read_calls, |calls| {
        calls == "Create Mount Unmount Mount Unmount"
    });
}
