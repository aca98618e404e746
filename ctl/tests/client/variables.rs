//! Environment variables of `wharf`. The controllers are fakes.

use crate::support::{Cluster, command, service, task};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
};

/// Runs `wharf`, and returns its exit code and both of its outputs.
fn run(cluster: &Cluster, line: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let args: Vec<&str> = line.split(' ').collect();
    let output = command(cluster.directory.path(), &args).envs(variables.iter().copied()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn variables_select_the_context_and_the_controllers() {
    let mut cluster = Cluster::start(2);
    cluster.kill(0);
    let dead = cluster.address(0);
    let alive = cluster.address(1);
    for (line, variable, expected) in [
        ("get nodes", ("WHARF_CONTEXT", "test"), 0),
        ("get nodes", ("WHARF_CONTEXT", "missing"), 4),
        ("get nodes --context test", ("WHARF_CONTEXT", "missing"), 0),
        ("get nodes", ("WHARF_CONTROLLERS", alive.as_str()), 0),
        ("get nodes --timeout 200ms", ("WHARF_CONTROLLERS", dead.as_str()), 3),
    ] {
        let (code, output) = run(&cluster, line, &[variable]);
        assert_eq!(code, expected, "{line} with {variable:?}: {output}");
    }
}

#[test]
fn programs_get_all_columns_unless_they_give_a_width() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![task("shop/a-service-with-a-long-name.1", "1", "running", "")]);
    for (variables, has_all) in [(&[][..], true), (&[("COLUMNS", "50")][..], false)] {
        let (code, table) = run(&cluster, "get tasks", variables);
        assert!(code == 0 && table.contains("running") && table.contains("RESTARTS") == has_all, "{table}");
    }
}

/// Answers one request, and returns it. It is empty if the connection ends without one.
fn collect_request(listener: &TcpListener) -> String {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).unwrap() == 0 {
            return head;
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap()];
    stream.read_exact(&mut body).unwrap();
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    format!("{head}{}", String::from_utf8_lossy(&body))
}

/// Scales a service with a collector of traces. Returns the request to the collector, and the output of
/// `wharf`.
fn trace(cluster: &Cluster, variables: &[(&str, &str)]) -> (String, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("http://{address}");
    let variables = [&[("OTEL_EXPORTER_OTLP_ENDPOINT", url.as_str())][..], variables].concat();
    thread::scope(|scope| {
        let collector = scope.spawn(|| collect_request(&listener));
        let (_, output) = run(cluster, "scale --detach shop/web=2", &variables);
        // This ends the collector if it still waits.
        drop(TcpStream::connect(address).unwrap());
        (collector.join().unwrap(), output)
    })
}

#[test]
fn variables_of_opentelemetry_shape_the_request_to_the_collector() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
    let header = ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=general");
    for (variable, expected) in [
        (header, "x-key: general"),
        (("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "x-key=for%20traces"), "x-key: for traces"),
        (("OTEL_SERVICE_NAME", "pipeline"), "pipeline"),
        (("OTEL_RESOURCE_ATTRIBUTES", "team=checkout"), "checkout"),
    ] {
        let (request, output) = trace(&cluster, &[header, variable]);
        assert!(request.starts_with("POST /v1/traces ") && request.contains(expected), "{request}\n{output}");
    }
    for (variable, warning) in [
        (("OTEL_SDK_DISABLED", "true"), ""),
        (("OTEL_EXPORTER_OTLP_CERTIFICATE", "missing.pem"), "cannot read missing.pem"),
        (("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "missing.pem"), "cannot read missing.pem"),
    ] {
        let (request, output) = trace(&cluster, &[variable]);
        assert!(request.is_empty() && output.contains(warning), "{variable:?}: {request}\n{output}");
    }
}
