//! HTTP requests to the services of a test cluster: single ones, and clients that send them continuously.

use crate::{cluster::Cluster, host::Host, wait::wait_until};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

/// Longest time for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns the addresses to which a name resolves within a task. A static busybox resolves names only
    /// with nslookup.
    #[must_use]
    pub fn resolve_name(&self, task: &str, name: &str) -> BTreeSet<String> {
        let (_, text) = self.run_in_task(task, &["nslookup", name]);
        // The first two lines describe the name server.
        text.lines().skip(2).filter_map(|line| line.strip_prefix("Address: ")).map(str::to_owned).collect()
    }

    /// Sends an HTTP request from a task and returns the response body, or `None` if the request fails.
    #[must_use]
    pub fn fetch_from_task(&self, task: &str, address: &str) -> Option<String> {
        let url = format!("http://{address}/");
        let (code, body) = self.run_in_task(task, &["timeout", "3", "wget", "-q", "-O", "-", &url]);
        (code == 0).then_some(body)
    }

    /// Runs a program in a task, and returns its exit code and its output. Repeats `wharf exec` until it
    /// reaches the task, so that its own failure is not taken for that of the program.
    fn run_in_task(&self, task: &str, command: &[&str]) -> (u8, String) {
        let args = [&["exec", task, "--", "sh", "-c", r#""$@"; printf ' %s' $?"#, "sh"], command].concat();
        let what = format!("{task} runs {command:?}");
        let output = wait_until(&what, 60, || self.run(&args), |output| output.status.success());
        let printed = String::from_utf8_lossy(&output.stdout);
        let (text, code) = printed.rsplit_once(' ').expect("the shell prints the exit code");
        let code = code.parse().expect("an exit code is a number");
        assert!(!matches!(code, 126 | 127), "{task} cannot start {command:?}: {output:?}");
        (code, text.to_owned())
    }
}

/// Numbers of successful and failed requests.
#[derive(Debug, Default)]
pub struct RequestCounts {
    /// Number of requests with a response.
    pub succeeded: AtomicU64,
    /// Number of requests without a response.
    pub failed: AtomicU64,
}

/// Pause of a client after each response. Without it, the requests would take most of the processor time of
/// other tests.
const PAUSE: Duration = Duration::from_millis(1);

/// Clients that send requests until they are stopped.
pub struct HttpLoad {
    stop: Arc<AtomicBool>,
    counts: Arc<RequestCounts>,
    threads: Vec<JoinHandle<()>>,
}

impl HttpLoad {
    /// Starts clients on `host` that send requests to `addresses` in turn. Half of them open a new connection
    /// for each request, the others keep theirs open as long as the server allows.
    #[must_use]
    pub fn start(host: &Host, addresses: &[String], clients: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::new(RequestCounts::default());
        let client = |number: usize| {
            let stop = stop.clone();
            let counts = counts.clone();
            let addresses = addresses.to_vec();
            host.spawn(async move {
                let keep_open = number.is_multiple_of(2);
                let mut connection = None;
                // Each pair of clients begins with another address, so that all addresses get requests from
                // the start.
                for address in addresses.iter().cycle().skip(number / 2) {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let response =
                        timeout(RESPONSE_TIMEOUT, send_request(&mut connection, address, keep_open)).await;
                    if matches!(response, Ok(Ok(_))) {
                        counts.succeeded.fetch_add(1, Ordering::Relaxed);
                    } else {
                        let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                        let kind = if keep_open { "kept open" } else { "new" };
                        eprintln!("{at} ms since 1970: {address}, {kind}: {response:?}");
                        counts.failed.fetch_add(1, Ordering::Relaxed);
                        connection = None;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            })
        };
        let threads = (0..clients).map(client).collect();
        HttpLoad { stop, counts, threads }
    }

    /// Returns the current numbers of requests.
    #[must_use]
    pub fn counts(&self) -> &RequestCounts {
        &self.counts
    }

    /// Stops the clients and returns the numbers of successful and failed requests.
    ///
    /// # Panics
    /// If a client has panicked.
    pub fn stop(self) -> (u64, u64) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("a client does not panic");
        }
        (self.counts.succeeded.load(Ordering::Relaxed), self.counts.failed.load(Ordering::Relaxed))
    }
}

/// Sends one request. Reuses the connection if the server has kept it open.
async fn send_request(
    connection: &mut Option<BufReader<TcpStream>>,
    address: &str,
    keep_open: bool,
) -> std::io::Result<String> {
    let mut stream = match connection.take() {
        Some(open) => open,
        None => BufReader::new(TcpStream::connect(address).await?),
    };
    let connection_header = if keep_open { "" } else { "Connection: close\r\n" };
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: test\r\n{connection_header}\r\n").as_bytes()).await?;
    let mut length = 0;
    let mut close = false;
    let mut line = String::new();
    loop {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let lower = line.to_ascii_lowercase();
        if let Some(text) = lower.strip_prefix("content-length:") {
            length = text.trim().parse().map_err(std::io::Error::other)?;
        }
        close |= lower.starts_with("connection: close");
        if line == "\r\n" {
            break;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    if !close {
        *connection = Some(stream);
    }
    String::from_utf8(body).map_err(std::io::Error::other)
}

/// Sends one HTTP request from `host` and returns the response body.
///
/// # Errors
/// If there is no response in time.
///
/// # Panics
/// If the client cannot be started.
pub fn fetch(host: &Host, address: &str) -> std::io::Result<String> {
    let address = address.to_owned();
    let response =
        host.spawn(async move { timeout(RESPONSE_TIMEOUT, send_request(&mut None, &address, false)).await });
    response
        .join()
        .expect("a client does not panic")
        .unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}
