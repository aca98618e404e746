//! Sends requests to a shim over its Unix socket: one line of JSON for a request, and one for its reply.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use wharf_files::if_exists;

use crate::layout::{Reply, Request, SOCKET};

/// Largest reply, in bytes.
const MAX_REPLY: u64 = 64 * 1024;
/// Longest wait for a reply that a shim sends immediately. A shim that takes longer hangs.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a request is repeated while the shim closes connections without a reply. An exiting shim
/// closes its socket last.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Sends a request to the shim of the container in `dir` and returns its reply, or `None` if the shim has
/// exited. Only a refused connection proves that the shim has exited: if a connection closes without a reply,
/// the request is repeated.
pub(crate) async fn send_request(dir: &Path, request: &Request) -> io::Result<Option<Reply>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let line = encode(request)?;
    while let Some(stream) = connect(dir).await? {
        if let Some(reply) = exchange(stream, &line).await? {
            return Ok(Some(serde_json::from_str(&reply)?));
        }
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the shim closes every connection"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// Asks the shim of the container in `dir` for the exit status, which [`read_reply`] receives from the
/// returned socket. Returns `None` if the shim has exited.
pub(crate) async fn request_exit(dir: &Path) -> io::Result<Option<UnixStream>> {
    let Some(mut socket) = connect(dir).await? else { return Ok(None) };
    match socket.write_all(&encode(&Request::Wait)?).await {
        Ok(()) => Ok(Some(socket)),
        // The shim is exiting, or rejects the client. `read_reply` then finds the socket closed, and reports
        // that.
        Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
            Ok(Some(socket))
        }
        Err(error) => Err(error),
    }
}

/// Returns the line that contains the request.
pub(crate) fn encode(request: &Request) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    Ok(line)
}

/// Sends a request and returns the reply, or `None` if the shim closed the connection without a reply.
async fn exchange(mut stream: UnixStream, line: &[u8]) -> io::Result<Option<String>> {
    if stream.write_all(line).await.is_err() {
        return Ok(None);
    }
    let mut reply = String::new();
    match BufReader::new(stream.take(MAX_REPLY)).read_line(&mut reply).await {
        Ok(0) => Ok(None),
        Ok(_) => Ok(Some(reply)),
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads the reply to a request, or `None` if the shim has exited. Unlike [`exchange`], leaves the connection
/// open for later messages to the shim. The shim sends nothing after the reply.
pub(crate) async fn read_reply(socket: &UnixStream) -> io::Result<Option<Reply>> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        socket.readable().await?;
        let mut buffer = [0; 1024];
        match socket.try_read(&mut buffer) {
            Ok(0) => return Ok(None),
            Ok(count) => line.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
            Err(error) => return Err(error),
        }
        if line.len() as u64 > MAX_REPLY {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(Some(serde_json::from_slice(&line)?))
}

/// Returns `true` if a shim holds the socket of the container in `dir`, even if it does not respond.
pub(crate) async fn is_open(dir: &Path) -> io::Result<bool> {
    match try_connect(dir).await {
        Ok(stream) => Ok(stream.is_some()),
        // The queue of pending connections is full.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Waits until no shim holds the socket of the container in `dir`.
pub(crate) async fn wait_until_closed(dir: &Path) {
    while let Ok(Some(mut stream)) = connect(dir).await {
        // Without a request, the shim keeps the connection open until it exits.
        let mut buffer = [0; 64];
        while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
    }
}

/// Creates the socket of the shim for the container in `dir`.
pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    let dir = open_dir(dir)?;
    UnixListener::bind(build_short_path(&dir))
}

/// Connects to the shim of the container in `dir`, and waits while its queue of connections is full. Returns
/// `None` if the shim has exited.
pub(crate) async fn connect(dir: &Path) -> io::Result<Option<UnixStream>> {
    loop {
        match try_connect(dir).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            connected => return connected,
        }
    }
}

/// Connects to the shim of the container in `dir`. Returns `None` if the shim has exited, and the error
/// `WouldBlock` if its queue of connections is full.
async fn try_connect(dir: &Path) -> io::Result<Option<UnixStream>> {
    let Some(dir) = if_exists(open_dir(dir))? else { return Ok(None) };
    loop {
        match UnixStream::connect(build_short_path(&dir)).await {
            Ok(stream) => return Ok(Some(stream)),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) =>
            {
                return Ok(None);
            }
            // The shim exited before it accepted the connection, so the next attempt is refused.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}

fn open_dir(dir: &Path) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    File::options().read(true).custom_flags(flags.bits()).open(dir)
}

/// Returns a short path of the socket in an open directory. The real path may be too long, because a socket
/// address holds at most 107 bytes.
fn build_short_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())
}
