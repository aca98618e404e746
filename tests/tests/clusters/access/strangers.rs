//! Callers without a certificate cause only limited work, and delay nobody else.

use super::split;
use std::{
    io::Read,
    net::TcpStream,
    process::Stdio,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options};

/// Number of silent connections, which is above the limit of each port.
const SILENT_CONNECTIONS: usize = 400;
/// Time that is shorter than the timeout of a handshake, which must not be what makes room.
const MAX_DELAY: Duration = Duration::from_secs(9);

#[test]
fn silent_connections_delay_nobody_on_any_port() {
    let secret = "0123456789abcdef";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, secret).unwrap();
    let agent_args =
        ["--metrics-listen", "0.0.0.0:7481", "--metrics-token-file", file.path().to_str().unwrap()]
            .map(str::to_owned)
            .into();
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_args, ..Options::default() });
    let controller = &cluster.controller_host(0).address;
    let node = &cluster.agent_host(0).address;
    let docker = cluster.docker();
    let token = cluster.run_ok(&split("auth token add scraper --role view:*"));

    let mut login = cluster.client_host().command("python3");
    login.args(["-c", include_str!("unfinished_login.py"), controller, &cluster.path("c1/identity/ca.pem")]);
    let login = login.stdout(Stdio::piped()).spawn().unwrap();
    check_port(&cluster, format!("{controller}:7400"), || drop(cluster.run_ok(&split("get nodes"))));
    check_port(&cluster, format!("{controller}:2376"), || drop(docker.run_ok(&["ps"])));
    check_port(&cluster, format!("{controller}:7480"), || {
        assert_eq!(cluster.read_metrics_port(0, "/targets", token.trim()).0, 200);
    });
    check_port(&cluster, cluster.registry_address(), || drop(cluster.run_ok(&split("image ls"))));
    check_port(&cluster, format!("{node}:7481"), || {
        let line = format!("-sf --noproxy * --oauth2-bearer {secret} http://{node}:7481/metrics");
        assert!(cluster.client_host().command("curl").args(split(&line)).output().unwrap().status.success());
    });
    assert_eq!(String::from_utf8_lossy(&login.wait_with_output().unwrap().stdout), "streams: 2\nanswered\n");
}

/// Runs `request` on the client's host while the node's host has silent connections to a port of the cluster.
fn check_port(cluster: &Cluster, address: String, request: impl FnOnce()) {
    println!("{address}");
    let started = Instant::now();
    let opened = cluster.agent_host(0).spawn(async move {
        (0..SILENT_CONNECTIONS).map(|_| TcpStream::connect(&address).unwrap()).collect()
    });
    let mut silent: Vec<TcpStream> = opened.join().unwrap();
    request();
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest one is closed");
    assert!(started.elapsed() < MAX_DELAY, "{:?}", started.elapsed());
}
