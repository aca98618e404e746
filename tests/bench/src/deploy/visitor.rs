//! A client that requests the page all the time, counts its failures, and notices the new page.

use anyhow::{Context, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use std::{
    fs::File,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::{
        Arc, OnceLock,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const PORT: u16 = 8000;
/// Pause between two requests, which limits the precision.
const PAUSE: Duration = Duration::from_millis(5);
/// The kernel repeats a lost first packet only after a second, which would count as time of the deployment.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the new page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the time since 1970, which can be compared with the times that the cluster reports.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Results of a [`Visitor`].
pub(super) struct Visits {
    /// Time of the first response with the new page, since 1970.
    pub(super) served: Duration,
    pub(super) sent: u64,
    pub(super) failed: u64,
}

/// Running client.
pub(super) struct Visitor {
    served: Arc<OnceLock<Duration>>,
    /// Dropping it stops the thread.
    running: mpsc::Sender<()>,
    /// Returns the numbers of all requests and of failed ones.
    thread: JoinHandle<Result<(u64, u64)>>,
}

impl Visitor {
    /// Starts requests to `host` from the network namespace in the file `network`.
    pub(super) fn start(network: &Path, host: &str, new_page: &str) -> Result<Self> {
        let namespace = File::open(network).with_context(|| format!("cannot open {}", network.display()))?;
        let address = SocketAddr::new(host.parse()?, PORT);
        let new_page = new_page.to_owned();
        let served = Arc::new(OnceLock::new());
        let first_response = Arc::clone(&served);
        let (running, stopped) = mpsc::channel::<()>();
        let thread = thread::spawn(move || -> Result<(u64, u64)> {
            setns(namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the client's network")?;
            let (mut sent, mut failed) = (0, 0);
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                sent += 1;
                match fetch_page(address) {
                    Some(page) if page == new_page => {
                        first_response.get_or_init(now);
                    }
                    Some(_) => {}
                    None => failed += 1,
                }
            }
            Ok((sent, failed))
        });
        Ok(Visitor { served, running, thread })
    }

    /// Waits for the new page, and returns its time.
    pub(super) fn wait_for_page(&self) -> Result<Duration> {
        let start = Instant::now();
        while self.served.get().is_none() && start.elapsed() < PAGE_TIMEOUT && !self.thread.is_finished() {
            thread::sleep(PAUSE);
        }
        self.served.get().copied().context("the new page is not served")
    }

    /// Waits for the new page, and stops the requests.
    pub(super) fn finish(self) -> Result<Visits> {
        let served = self.wait_for_page();
        drop(self.running);
        let (sent, failed) = self.thread.join().map_err(|_| anyhow!("the client has panicked"))??;
        Ok(Visits { served: served?, sent, failed })
    }
}

/// Requests the page on a new connection. Returns `None` if that fails.
fn fetch_page(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (_, page) = response.strip_prefix("HTTP/1.0 200 ")?.split_once("\r\n\r\n")?;
    page.starts_with("version ").then(|| page.to_owned())
}
