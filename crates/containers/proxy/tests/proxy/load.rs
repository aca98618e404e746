//! Many connections at once, and peers that read slowly.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    process::Command,
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt::SndBuf};
use wharf_routes::{
    control::{Entrance, Request},
    table::Scheme,
};

use crate::bench::{Bench, echo_in_tunnel, listen, read_head};

/// Opens a tunnel through a proxy whose task is [`echo_in_tunnel`].
fn open_tunnel(bench: &Bench) -> TcpStream {
    let mut stream = Bench::connect(bench.http_port);
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n").unwrap();
    assert!(read_head(&mut stream).starts_with("HTTP/1.1 101"));
    stream
}

#[test]
fn a_client_that_does_not_read_is_slowed_down_and_loses_no_byte() {
    let bench = Bench::start(Scheme::Http, echo_in_tunnel);
    let mut stream = open_tunnel(&bench);
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let mut sent = Vec::new();
    // The writes end when all buffers on the way to the task and back are full.
    for (number, repeats) in [1, 100, 2000, 9000].into_iter().cycle().enumerate() {
        let part = number.to_le_bytes().repeat(repeats);
        let Ok(count) = stream.write(&part) else { break };
        sent.extend_from_slice(&part[..count]);
        assert!(sent.len() < 512 << 20, "the proxy buffers without a limit");
    }
    // A full connection holds up no other.
    open_tunnel(&bench);
    stream.shutdown(Shutdown::Write).unwrap();
    let mut received = Vec::new();
    stream.read_to_end(&mut received).unwrap();
    assert!(received == sent, "{} bytes were sent, and {} other bytes received", sent.len(), received.len());
}

#[test]
fn hundreds_of_simultaneous_connections_each_get_their_own_bytes() {
    let bench = Bench::start(Scheme::Http, echo_in_tunnel);
    let streams = Vec::from_iter((0..400).map(|_| open_tunnel(&bench)));
    for (number, mut stream) in streams.iter().enumerate() {
        write!(stream, "{number}").and_then(|()| stream.shutdown(Shutdown::Write)).unwrap();
    }
    for (number, stream) in streams.iter().enumerate() {
        assert_eq!(std::io::read_to_string(stream).unwrap(), number.to_string());
    }
}

#[test]
fn each_request_of_the_training_for_releases_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let mut training = Command::new("python3");
    training.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tools/scripts/train_proxy.py"));
    training.arg(env!("CARGO_BIN_EXE_wharf-proxy")).arg(directory.path()).arg("1");
    assert!(training.status().unwrap().success());
}

#[test]
fn a_connection_closes_after_a_response_that_just_exceeds_the_buffers_of_the_kernel() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        let size = read_head(&mut stream).split([' ', '/']).nth(2).unwrap().parse().unwrap();
        write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", "a".repeat(size)).unwrap();
    });
    // Accepted connections inherit the small buffer.
    let (listener, port) = listen();
    setsockopt(&listener, SndBuf, &4096).unwrap();
    bench.call(&Request::Listen(vec![Entrance::Http]), &[&listener.into()]);
    for size in (8000..400_000).step_by(8000) {
        let mut stream = Bench::connect(port);
        write!(stream, "GET /{size} HTTP/1.0\r\n\r\n").unwrap();
        // This client is slow. No event shows that the proxy has filled the buffers.
        std::thread::sleep(Duration::from_millis(50));
        read_head(&mut stream);
        assert_eq!(std::io::read_to_string(stream).unwrap().len(), size);
    }
}
