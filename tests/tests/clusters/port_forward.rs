//! Tests `wharf port-forward` with a task that publishes no port.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpStream},
    process::{Child, Command, Stdio},
    time::Duration,
};
use wharf_tests::{Cluster, Options, fetch, import_busybox, wait_for};

/// The first server echoes. The others listen only at the loopback address, and only at the task's own
/// address.
const SERVERS: &str = "mkdir -p /www; hostname >/www/index.html; nc -ll -p 7000 -e cat & \
    httpd -p 127.0.0.1:8001 -h /www; httpd -f -p $$(hostname -i | cut -d' ' -f1):8002 -h /www";

/// Running command, with the local addresses that it has printed.
struct Forwarder(Child, Vec<String>);

impl Forwarder {
    fn start(cluster: &Cluster, ports: &[&str]) -> Self {
        Self::spawn(&mut cluster.client_command(&[&["port-forward", "shop/db"], ports].concat()), ports.len())
    }

    fn spawn(command: &mut Command, ports: usize) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("start the client");
        let lines =
            BufReader::new(child.stdout.take().expect("the output is piped")).lines().map_while(Result::ok);
        let addresses =
            lines.take(ports).filter_map(|line| Some(line.split(' ').nth(1)?.to_owned())).collect();
        Forwarder(child, addresses)
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn connect(cluster: &Cluster, address: &str) -> TcpStream {
    let address = address.to_owned();
    let stream = cluster.client_host().spawn(async move { TcpStream::connect(address) }).join();
    let stream = stream.expect("the thread does not panic").expect("connect to the local port");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("set a timeout");
    stream
}

/// A user holds all streams that it can get. Other users and admins still reach the node.
fn check_shares(cluster: &Cluster, image: &str) {
    let repository = tempfile::tempdir().expect("create a directory");
    let location = repository.path().display();
    let password = cluster.write_file("password", "a password for the test");
    cluster.apply(&format!(
        "name: saved\nservices:\n  db:\n    image: {image}\n    command: [sh, -c, 'date >/data/rows; exec sleep 9999']\n    \
         stop_signal: SIGKILL\n    volumes: ['data:/data']\n    deploy: {{update_config: {{monitor: 1s}}}}\n\
         volumes:\n  data:\n    x-wharf-backup: {{repository: {location}, secrets: {{password: word}}}}\n\
         secrets: {{word: {{file: {password}}}}}\n"
    ));
    let [ann, bob] = ["ann", "bob"].map(|name| {
        cluster.run_line(&format!("auth token add {name} --role operate:shop --role deploy:saved"))
    });
    let create_command = |token: &str, args: &[&str]| {
        let mut command = cluster.client_command(args);
        command.env("WHARF_TOKEN", token.trim());
        command
    };
    let exec = |token: &str| {
        let output = create_command(token, &["exec", "shop/db", "true"]).output().expect("start the client");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let forwarders = Vec::from_iter(
        (0..6)
            .map(|_| Forwarder::spawn(&mut create_command(&ann, &["port-forward", "shop/db", "0:7000"]), 1)),
    );
    let mut streams = Vec::new();
    for forwarder in &forwarders {
        for _ in 0..32 {
            let mut stream = connect(cluster, &forwarder.1[0]);
            let echoed = stream.write_all(b"x").and_then(|()| stream.read_exact(&mut [0]));
            assert!(echoed.is_ok(), "connection {}: {echoed:?}", streams.len());
            streams.push(stream);
        }
    }
    // Equal connections share an entry, but the admin's entry for this port does not stand for them.
    let entries = cluster.run_line("audit --user ann --tail 1000").matches("task.port-forward").count();
    assert!((1..32).contains(&entries), "{entries} entries");
    let (has_run, errors) = exec(&ann);
    assert!(!has_run && errors.contains("your account holds 192"), "{errors}");
    let job =
        create_command(&ann, &["volume", "snapshots", "saved_data"]).output().expect("start the client");
    let errors = String::from_utf8_lossy(&job.stderr);
    assert!(errors.contains("your account holds 192"), "{errors}");
    cluster.run_line("volume backup saved_data");
    let (has_run, errors) = exec(&bob);
    assert!(has_run, "{errors}");
    cluster.run_line("exec shop/db true");
    cluster.run_line("logs shop/db.1");
    drop((streams, forwarders));
    wait_for("the user's share to be free again", 60, || exec(&ann).0.then_some(()));
}

#[test]
fn local_ports_reach_a_task_without_published_ports() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_slow_link() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: shop\nservices:\n  db:\n    image: {image}\n    command: [sh, -c, {SERVERS:?}]\n    stop_signal: SIGKILL\n    \
         healthcheck: {{test: [CMD-SHELL, 'test $$(netstat -ltn | grep -cE :[78]00[012]) = 3'], interval: 1s, retries: 30}}\n    \
         deploy: {{update_config: {{monitor: 1s}}}}\n"
    ));
    cluster.expect_refusal(
        "port-forward shop/db 5432",
        "port 5432/tcp of task shop/db.1: no program listens there",
    );
    cluster.expect_refusal("port-forward shop/db 53/udp", "only TCP");
    let forwarder = Forwarder::start(&cluster, &["7000", "18001:8001", "0:8002"]);
    assert_eq!(forwarder.1[..2], ["127.0.0.1:7000", "127.0.0.1:18001"]);
    cluster.expect_refusal("port-forward shop/db 7000", "choose another local port");
    let page = fetch(cluster.client_host(), &forwarder.1[1]).unwrap();
    assert_eq!(fetch(cluster.client_host(), &forwarder.1[2]).unwrap(), page);

    // The task sees the end of the input, and the rest of its answer still arrives.
    let sent = Vec::from_iter((0..3_000_000_u32).map(|number| (number % 251) as u8));
    let mut stream = connect(&cluster, &forwarder.1[0]);
    let mut received = Vec::new();
    let mut writer = stream.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&sent).and_then(|()| writer.shutdown(Shutdown::Write)).unwrap());
        stream.read_to_end(&mut received).unwrap();
    });
    assert!(received == sent, "received {} bytes of {}", received.len(), sent.len());

    // Connections beyond the limit wait, and leave streams of the node for other commands.
    let mut streams = Vec::from_iter((0..70).map(|_| connect(&cluster, &forwarder.1[0])));
    let exchange =
        |stream: &mut TcpStream| stream.write_all(b"x").and_then(|()| stream.read_exact(&mut [0])).unwrap();
    streams[..32].iter_mut().for_each(exchange);
    cluster.run_line("exec shop/db true");
    streams.drain(..40);
    streams.iter_mut().for_each(exchange);
    drop(streams);
    check_shares(&cluster, &image);

    // New connections go to the next task.
    cluster.run_line("restart shop/db");
    wait_for("the page of the new task", 60, || fetch(cluster.client_host(), &forwarder.1[1]).ok());
    let audit = cluster.run_line("audit");
    assert!(
        audit.lines().any(|line| line.contains("task.port-forward") && line.contains("port 8001")),
        "{audit}"
    );
}
