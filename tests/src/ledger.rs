//! Finds lost writes and outages: a small server for Docker that stores numbers, and a client that writes one
//! number after the other.

use crate::{dockerd::Dockerd, host::Host, image::busybox_rootfs, wait::wait_until};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    net::TcpStream,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

/// Serves all files of the container at port 8000. It needs a moment to stop, as real servers do.
const SERVER: &str = "#!/bin/sh
trap 'usleep 300000; exit' TERM
httpd -f -p 8000 -h / &
wait
";
/// `/cgi-bin/add?NUMBER` appends to `log` in each directory whose name begins with `/data`.
const ADD: &str = r#"#!/bin/sh
for directory in /data*; do echo "$QUERY_STRING" >>$directory/log || exit; done
printf 'Content-Type: text/plain\r\n\r\nadded'
"#;
const NOBODY: u32 = 65534;
const PAUSE: Duration = Duration::from_millis(100);

impl Dockerd {
    /// Creates an image that runs the server. It also gets the content of the directory `more`.
    ///
    /// # Panics
    /// If that fails.
    pub fn import_ledger(&self, name: &str, more: Option<&Path>) {
        let work = tempfile::tempdir().expect("a directory can be created");
        let (root, archive) = (work.path().join("root"), work.path().join("root.tar"));
        busybox_rootfs(&root);
        if let Some(more) = more {
            let copied = Command::new("cp").arg("-a").arg(more.join(".")).arg(&root).status();
            assert!(copied.expect("cp can be run").success(), "{} can be copied", more.display());
        }
        fs::create_dir(root.join("cgi-bin")).expect("a directory can be created");
        fs::write(root.join("bin/ledger"), SERVER).expect("a file can be written");
        fs::write(root.join("cgi-bin/add"), ADD).expect("a file can be written");
        for path in [".", "bin/ledger", "cgi-bin/add"] {
            fs::set_permissions(root.join(path), fs::Permissions::from_mode(0o755))
                .expect("modes can be set");
        }
        // New volumes get the owner of the directory in the image.
        chown(root.join("data"), Some(NOBODY), Some(NOBODY)).expect("root may change owners");
        let mut tar = Command::new("tar");
        tar.arg("-cf").arg(&archive).arg("-C").arg(&root).arg(".");
        assert!(tar.status().expect("tar can be run").success(), "{tar:?}");
        let path = "ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin";
        let archive = archive.display().to_string();
        self.run_ok(&["import", "-c", r#"CMD ["/bin/ledger"]"#, "-c", path, &archive, name]);
    }
}

/// Connects to `ADDRESS:PORT`, with limits for all waits.
///
/// # Errors
/// If nobody answers there.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    let address = address.parse().map_err(io::Error::other)?;
    let stream = TcpStream::connect_timeout(&address, Duration::from_millis(500))?;
    stream.set_read_timeout(Some(Duration::from_secs(3)))?;
    Ok(stream)
}

fn request(address: &str, path: &str) -> io::Result<String> {
    let mut stream = connect(address)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let answer = io::read_to_string(stream)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("{path}: {answer:?}"))),
    }
}

/// Repeats `read` on a host until it succeeds, and returns its result.
///
/// # Panics
/// If this takes too long.
pub fn read_on(host: &Host, read: impl Fn() -> io::Result<String> + Send + 'static) -> String {
    let reader = host.spawn(async move { wait_until("the server answers", 30, read, Result::is_ok) });
    reader.join().expect("the server answers").unwrap_or_default()
}

/// Waits until the server at `ADDRESS:PORT` sends a file, and returns it.
#[must_use]
pub fn read_file(host: &Host, address: &str, path: &str) -> String {
    let (address, path) = (address.to_owned(), path.to_owned());
    read_on(host, move || request(&address, &path))
}

/// Client that writes rising numbers until it is dropped.
#[derive(Debug)]
pub struct Writer {
    /// The confirmed numbers, each with the time of its confirmation.
    confirmed: Arc<Mutex<Vec<(u64, Instant)>>>,
}

impl Writer {
    /// Starts to call `write` on a host, and waits for its first success.
    #[must_use]
    pub fn start(host: &Host, write: impl Fn(u64) -> bool + Send + 'static) -> Self {
        let writer = Writer { confirmed: Arc::default() };
        let shared = Arc::downgrade(&writer.confirmed);
        drop(host.spawn(async move {
            for number in 1..u64::MAX {
                let is_confirmed = write(number);
                let Some(confirmed) = shared.upgrade() else { return };
                if is_confirmed {
                    confirmed.lock().expect("no thread has panicked").push((number, Instant::now()));
                }
                thread::sleep(PAUSE);
            }
        }));
        writer.wait_for_write();
        writer
    }

    /// Starts to write to the server at `ADDRESS:PORT`.
    #[must_use]
    pub fn start_for_ledger(host: &Host, address: &str) -> Self {
        let address = address.to_owned();
        Writer::start(host, move |number| {
            request(&address, &format!("/cgi-bin/add?{number}")).is_ok_and(|body| body == "added")
        })
    }

    fn list(&self) -> Vec<(u64, Instant)> {
        self.confirmed.lock().expect("no thread has panicked").clone()
    }

    /// Waits until a write that begins from now on is confirmed.
    pub fn wait_for_write(&self) {
        let before = self.list().len();
        wait_until("another write is confirmed", 45, || self.list().len(), |count| *count > before + 1);
    }

    /// Waits for another write, and then reads the stored numbers, one on each line.
    ///
    /// # Panics
    /// If a confirmed one is missing.
    #[track_caller]
    pub fn check(&self, read: impl FnOnce() -> String) {
        self.wait_for_write();
        let confirmed = self.list();
        let stored = BTreeSet::from_iter(read().lines().filter_map(|line| line.parse::<u64>().ok()));
        let numbers = confirmed.iter().map(|(number, _)| *number);
        let lost = Vec::from_iter(numbers.filter(|number| !stored.contains(number)));
        assert!(lost.is_empty(), "of {} confirmed writes, these are lost: {lost:?}", confirmed.len());
    }

    /// Waits for another write. Returns the longest time without one that has ended after `start`.
    #[must_use]
    pub fn find_outage(&self, start: Instant) -> Duration {
        self.wait_for_write();
        let confirmed = self.list();
        let pairs = confirmed.windows(2).filter(|pair| pair[1].1 > start);
        pairs.map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }
}
