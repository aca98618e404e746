//! Proxies stay useful when one client opens many connections, and when the node of a request is lost.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    time::Duration,
};
use wharf_tests::{Cluster, Options, import_busybox, wait_for, wait_until};

/// Opens connections from the client's host to the proxy of a1.
fn connect(cluster: &Cluster, count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let stream = TcpStream::connect("10.88.0.31:80").unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        stream
    };
    cluster.client_host().spawn(async move { (0..count).map(open).collect() }).join().unwrap()
}

fn send_request(stream: &mut TcpStream, method: &str, path: &str) {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: lost.test\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
}

fn count_open(streams: &[TcpStream]) -> usize {
    let is_open = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    streams.iter().filter(is_open).count()
}

/// Starts two nodes with a task each. On a2, the script `wait` leaves a file and then never answers.
fn start_cluster(files: Option<&str>) -> Cluster {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    if let Some(files) = files {
        // The proxy inherits this limit from its agent.
        let agent = cluster.agent(0).unwrap().pid().to_string();
        assert!(Command::new("prlimit").args(["--pid", &agent, files]).status().unwrap().success());
    }
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        r#"name: lost
services:
  web:
    image: {image}
    init: true
    environment: {{NODE: '{{{{.Node.Hostname}}}}'}}
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/w/cgi-bin /tmp/waiting; cd /tmp/w; echo $$NODE > index.html
        printf '#!/bin/sh\n[ %s = a1 ] || {{ touch /tmp/waiting/$$$$; sleep 600; }}\necho; echo done\n' $$NODE > cgi-bin/wait
        chmod +x cgi-bin/wait; exec httpd -f -p 80
    deploy: {{mode: global, update_config: {{monitor: 1s}}}}
    x-wharf-route: http://lost.test:80
"#
    ));
    wait_for("the task on a2 answers", 60, || {
        cluster.fetch_route(0, "http://lost.test/", &[]).ok().filter(|node| node.trim() == "a2")
    });
    cluster
}

#[test]
fn requests_at_a_lost_node_end_or_are_repeated() {
    let cluster = start_cluster(None);
    let task = cluster.running_tasks("lost/web").into_iter().find(|task| task.node == "a2").unwrap();
    // Tasks take turns, so a2 gets one request of each method.
    let mut streams = connect(&cluster, 4);
    for (round, (pair, method)) in streams.chunks_mut(2).zip(["GET", "POST"]).enumerate() {
        for stream in pair {
            send_request(stream, method, "/cgi-bin/wait");
        }
        let count = || cluster.run_ok(&["exec", &task.id, "ls", "/tmp/waiting"]).lines().count();
        wait_until("a request waits on a2", 30, count, |count| *count == round + 1);
    }
    cluster.agent_host(1).disconnect();
    let read_status = |mut stream: &TcpStream| {
        let mut start = [0; 12];
        stream.read_exact(&mut start).expect("the request ends long before the kernel gives up");
        String::from_utf8_lossy(&start[9..]).into_owned()
    };
    let mut statuses: Vec<String> = streams.iter().map(read_status).collect();
    statuses[2..].sort();
    assert_eq!(statuses, ["200", "200", "200", "502"]);
}

#[test]
fn one_client_cannot_take_all_connections() {
    // These files are enough for 128 connections.
    let cluster = start_cluster(Some("--nofile=512"));
    let wait_for_problem = |text: &str| {
        let read = || cluster.run_ok(&["proxy", "logs", "--problems"]);
        wait_until("the log has the refusal", 15, read, |log| log.contains(text));
    };
    let streams = connect(&cluster, 200);
    wait_until("the client has half", 15, || count_open(&streams), |count| (60..=64).contains(count));
    let mut other = cluster.agent_host(1).command("curl");
    other.args(["-sSf", "--noproxy", "*", "-m", "10", "-H", "Host: lost.test", "http://10.88.0.31/"]);
    assert!(other.output().unwrap().status.success(), "another client is served");
    wait_for_problem("the client has");
    drop(streams);

    // A load balancer has only the limit for all connections.
    cluster.run_ok(&["proxy", "set", "--trusted-proxies", &cluster.client_host().address]);
    wait_for("the balancer gets all connections, and no more", 30, || {
        let streams = connect(&cluster, 200);
        // The proxy accepts connections in their order.
        let _ = streams[199].peek(&mut [0]);
        let log = cluster.run_ok(&["proxy", "logs", "--problems"]);
        (count_open(&streams) == 128 && log.contains("its limit of 128 connections")).then_some(())
    });
    cluster.wait_for_route(0, "http://lost.test/", &[]);
}
