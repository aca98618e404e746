//! Numbers of requests and connections. Each costs a distant client at least one round trip.

use crate::support::{Cluster, plan, service, stack, task};
use std::{
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};
use wharf_proto::v1::Kind;

fn count_lists(cluster: &Cluster, kind: Kind) -> usize {
    cluster.script.listed_kinds.lock().unwrap().iter().filter(|listed| **listed == kind).count()
}

/// Answers each request of a connection with a digest. Counts the connection unless it begins with TLS.
fn serve_digests(stream: TcpStream, connections: &AtomicUsize) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    if !stream.fill_buf()?.starts_with(b"HEAD") {
        return stream.get_mut().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    connections.fetch_add(1, Ordering::SeqCst);
    let response = format!("HTTP/1.1 200 OK\r\ndocker-content-digest: sha256:{}\r\n\r\n", "a".repeat(64));
    let mut line = String::new();
    while stream.read_line(&mut line)? > 0 {
        if line == "\r\n" {
            stream.get_mut().write_all(response.as_bytes())?;
        }
        line.clear();
    }
    Ok(())
}

#[test]
fn apply_repeats_no_list_and_reuses_its_connections_to_a_registry() {
    const IMAGES: usize = 160;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let registry = listener.local_addr().unwrap();
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let counter = counter.clone();
            thread::spawn(move || serve_digests(stream, &counter));
        }
    });
    let cluster = Cluster::start(1);
    let services = (0..IMAGES).map(|number| format!("  s{number}: {{image: '{registry}/app:{number}'}}\n"));
    cluster.write("stack.yaml", &format!("name: shop\nservices:\n{}", Vec::from_iter(services).concat()));
    cluster.script.set_objects(vec![service("shop/s0", 1, 1)]);
    *cluster.script.plan.lock().unwrap() = plan(1, "shop/s1");
    cluster
        .run(&["apply", "--yes", "--detach", "--resolve-image", "changed", "-f", "stack.yaml"])
        .expect_success();

    let spec = cluster.script.applied.lock().unwrap()[0].spec.clone().unwrap();
    let containers = spec.services.into_values().filter_map(|service| service.template?.container);
    assert_eq!(containers.filter(|container| container.image.contains("@sha256:aaaa")).count(), IMAGES);
    let connections = connections.load(Ordering::SeqCst);
    assert!(connections < IMAGES * 3 / 4, "{connections} connections");
    assert_eq!(count_lists(&cluster, Kind::Registry), 1);
    // For the images, and beside the plan.
    assert_eq!(count_lists(&cluster, Kind::Service), 2);
}

#[test]
fn the_details_of_a_stack_list_its_tasks_once() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        stack("shop"),
        service("shop/db", 1, 1),
        service("shop/web", 1, 1),
        task("shop/db.1", "t2", "running", ""),
        task("shop/web.1", "t1", "running", ""),
    ]);
    let text = cluster.run(&["describe", "stack", "shop"]).expect_success();
    let (db, web) = text.split_once("Service:        shop/web").unwrap();
    assert!(db.contains("shop/db.1") && !db.contains("shop/web.1"), "{text}");
    assert!(web.contains("shop/web.1") && !web.contains("shop/db.1"), "{text}");
    assert_eq!(count_lists(&cluster, Kind::Task), 1);
}
