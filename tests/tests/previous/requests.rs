//! Requests to the published port and the route of each node. Unlike `HttpLoad`, this checks the status,
//! because a proxy also responds when it reaches no task.

use crate::programs::TIMEOUT;
use std::{
    io::{self, Read, Write},
    net::TcpStream,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::JoinHandle,
    time::Duration,
};
use wharf_tests::{Cluster, wait_until};

/// Pause after a request to each address.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Client that sends requests until it is dropped.
pub struct Requests {
    stop: Sender<()>,
    /// Returns the number of requests, and the failures.
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl Requests {
    /// Waits until all nodes serve port 8080 and the route `web.test`, and starts the requests to them.
    pub fn start(cluster: &Cluster) -> Self {
        let nodes = (0..cluster.nodes().len()).map(|index| &cluster.agent_host(index).address);
        let addresses: Vec<String> =
            nodes.flat_map(|node| [80, 8080].map(|port| format!("{node}:{port}"))).collect();
        let try_all = || {
            let addresses = addresses.clone();
            let client = cluster.client_host().spawn(async move { list_failures(&addresses) });
            client.join().expect("the client does not panic")
        };
        wait_until("all nodes serve the port and the route", TIMEOUT, try_all, Vec::is_empty);
        let (stop, stopped) = mpsc::channel();
        let thread = cluster.client_host().spawn(async move {
            let (mut count, mut failures) = (0, Vec::new());
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                count += addresses.len();
                failures.extend(list_failures(&addresses));
            }
            (count, failures)
        });
        Requests { stop, thread }
    }

    /// Ends the requests, and checks that all have succeeded.
    pub fn expect_no_failure(self) {
        drop(self.stop);
        let (count, failures) = self.thread.join().expect("the client does not panic");
        assert!(failures.is_empty(), "{} of {count} requests have failed: {failures:#?}", failures.len());
        assert!(count > 0, "no request was sent");
        eprintln!("{count} requests have succeeded");
    }
}

/// Sends a request to each address, and describes those that fail.
fn list_failures(addresses: &[String]) -> Vec<String> {
    let describe_failure = |address: &String| match send_request(address) {
        Ok(response) if response.starts_with("HTTP/1.1 200 ") => None,
        other => Some(format!("{} {address}: {other:?}", jiff::Timestamp::now())),
    };
    addresses.iter().filter_map(describe_failure).collect()
}

fn send_request(address: &str) -> io::Result<String> {
    let mut stream =
        TcpStream::connect_timeout(&address.parse().map_err(io::Error::other)?, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
