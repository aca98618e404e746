//! Log driver for syslog servers, on this node or others.

use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::net::{Shutdown, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::unistd::gethostname;

use super::connect::{TlsStream, connect_tcp, connect_tls};
use super::{Driver, choose_severity, tls};
use crate::layout::LogConfig;
use crate::logs::{Stream, SyslogOptions, time};

/// Longest wait for a server to accept a connection or a line.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest time between attempts to reach a server that is down.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Longest wait for a server to close a TLS connection at the end of the log.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

enum Server {
    Datagram(UnixDatagram),
    Stream(UnixStream),
    Udp(UdpSocket),
    Tcp(TcpStream),
    Tls(Box<TlsStream>),
}

pub(super) struct Syslog {
    options: SyslogOptions,
    tag: String,
    host: String,
    /// `None` while the server cannot be reached.
    server: Option<Server>,
    /// Time of the last attempt to reconnect.
    last_reconnect: Option<Instant>,
    /// Buffer for the message of the current line.
    message: Vec<u8>,
}

impl Syslog {
    pub(super) fn open(config: &LogConfig, id: &str) -> io::Result<Self> {
        let options = config.options.syslog.clone();
        let server = connect(&options).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot connect to syslog at {}: {error}", options.address))
        })?;
        let tag = if config.options.tag.is_empty() { id.to_owned() } else { config.options.tag.clone() };
        let host = gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_else(|| "-".into());
        Ok(Self { options, tag, host, server: Some(server), last_reconnect: None, message: Vec::new() })
    }

    fn format_message(&mut self, stream: Stream, line: &[u8], at: u64) {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        // Priority of the line, as both protocols encode it.
        let priority = u32::from(self.options.facility) * 8 + u32::from(choose_severity(stream));
        let out = &mut self.message;
        let tag = &self.tag;
        let host = &self.host;
        out.clear();
        // Writing to a vector cannot fail.
        let _ = if self.options.rfc5424 {
            let mut formatted = Vec::new();
            time::format(&mut formatted, at);
            let time = String::from_utf8_lossy(&formatted);
            // RFC 5424 allows at most microseconds, so 26 characters are kept: `2025-01-02T03:04:05.123456`.
            // The dashes stand for the absent process id, message id and structured data.
            write!(out, "<{priority}>1 {}Z {host} {tag} - - - ", time.get(..26).unwrap_or_default())
        } else {
            let time = format_local_time(at);
            match &self.server {
                // Messages to a local server contain no host name.
                Some(Server::Datagram(_) | Server::Stream(_)) => write!(out, "<{priority}>{time} {tag}: "),
                _ => write!(out, "<{priority}>{time} {host} {tag}: "),
            }
        };
        out.extend_from_slice(line);
    }

    /// Replaces the connection. If that fails, the driver is left without one.
    fn reconnect(&mut self) -> io::Result<()> {
        self.last_reconnect = Some(Instant::now());
        self.server = None;
        self.server = Some(connect(&self.options)?);
        Ok(())
    }

    fn send(&mut self) -> io::Result<()> {
        match &mut self.server {
            Some(Server::Datagram(socket)) => socket.send(&self.message).map(drop),
            Some(Server::Udp(socket)) => socket.send(&self.message).map(drop),
            Some(Server::Stream(stream)) => send_line(stream, &mut self.message),
            Some(Server::Tcp(stream)) => send_line(stream, &mut self.message),
            Some(Server::Tls(stream)) => {
                if self.options.rfc5424 {
                    // RFC 5425 puts the length before each message. As in Docker, the message includes its
                    // line feed.
                    let length = format!("{} ", self.message.len() + 1);
                    self.message.splice(..0, length.into_bytes());
                }
                send_line(stream, &mut self.message)
            }
            None => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

/// Formats a time as in RFC 3164: local time without year and time zone.
fn format_local_time(at: u64) -> String {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let seconds = libc::time_t::try_from(at / 1_000_000_000).unwrap_or(libc::time_t::MAX);
    let mut local = MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are valid, and the call fills the second. If it fails, all zeroes are a valid
    // value.
    let local = unsafe {
        libc::localtime_r(&raw const seconds, local.as_mut_ptr());
        local.assume_init()
    };
    let month = usize::try_from(local.tm_mon).ok().and_then(|month| MONTHS.get(month)).unwrap_or(&"Jan");
    format!("{month} {:>2} {:02}:{:02}:{:02}", local.tm_mday, local.tm_hour, local.tm_min, local.tm_sec)
}

fn send_line(to: &mut impl Write, message: &mut Vec<u8>) -> io::Result<()> {
    message.push(b'\n');
    to.write_all(message)?;
    to.flush()
}

impl Driver for Syslog {
    /// Sends a line. The caller drops and counts lines that cannot be sent.
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        if self.server.is_none() {
            if self.last_reconnect.is_some_and(|last_reconnect| last_reconnect.elapsed() < RETRY_DELAY) {
                return Err(io::ErrorKind::NotConnected.into());
            }
            self.reconnect()?;
        }
        self.format_message(stream, line, at);
        if self.send().is_ok() {
            return Ok(());
        }
        // The server was probably restarted, so the line is tried once more on a new connection. It is
        // formatted again, because `send` may have added framing to the message.
        self.reconnect()?;
        self.format_message(stream, line, at);
        let sent = self.send();
        if sent.is_err() {
            self.server = None;
        }
        sent
    }

    fn finish(&mut self) {
        if let Some(Server::Tls(stream)) = &mut self.server {
            // Nothing more can be done for a server that does not respond.
            let _ = close_tls(stream);
        }
    }
}

/// Closes a connection, and reads what the server has sent, such as session tickets. With unread data, the
/// kernel would reset the connection, and discard lines that it has not sent yet.
fn close_tls(stream: &mut TlsStream) -> io::Result<()> {
    stream.conn.send_close_notify();
    stream.flush()?;
    stream.sock.shutdown(Shutdown::Write)?;
    stream.sock.set_read_timeout(Some(CLOSE_TIMEOUT))?;
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while stream.sock.read(&mut [0; 4096])? > 0 && Instant::now() < deadline {}
    Ok(())
}

fn connect(options: &SyslogOptions) -> io::Result<Server> {
    let address = &options.address;
    let unknown = || io::Error::new(io::ErrorKind::InvalidInput, format!("{address:?} is no syslog address"));
    let (kind, target) = address.split_once("://").ok_or_else(unknown)?;
    Ok(match kind {
        "unixgram" => {
            let socket = UnixDatagram::unbound()?;
            socket.connect(target)?;
            socket.set_write_timeout(Some(TIMEOUT))?;
            Server::Datagram(socket)
        }
        "unix" => {
            let stream = UnixStream::connect(target)?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            Server::Stream(stream)
        }
        "udp" => {
            let to = target.to_socket_addrs()?.next().ok_or_else(unknown)?;
            let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
            socket.connect(to)?;
            Server::Udp(socket)
        }
        "tcp" => Server::Tcp(connect_tcp(target, TIMEOUT)?),
        "tcp+tls" => {
            // The files are read for each connection, so that renewed certificates are used.
            let config = Arc::new(tls::load_config(&options.tls)?);
            Server::Tls(Box::new(connect_tls(target, config, TIMEOUT)?))
        }
        _ => return Err(unknown()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogOptions;
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;

    /// 2024-02-29T23:59:59.000005Z in nanoseconds since 1970.
    const AT: u64 = 1_709_251_199_000_005_000;

    fn config(address: &str, rfc5424: bool) -> LogConfig {
        let syslog =
            SyslogOptions { address: address.into(), facility: 16, rfc5424, ..SyslogOptions::default() };
        LogConfig {
            dir: "/nowhere".into(),
            options: LogOptions { tag: "web.1".into(), syslog, ..LogOptions::default() },
        }
    }

    #[test]
    fn a_local_server_gets_datagrams() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let address = format!("unixgram://{}", path.display());
        let refused = Syslog::open(&config(&address, false), "7").err().unwrap().to_string();
        assert!(refused.contains("cannot connect to syslog at unixgram://"), "{refused}");
        let server = UnixDatagram::bind(&path).unwrap();
        let mut log = Syslog::open(&config(&address, false), "7").unwrap();
        log.write(Stream::Stderr, b"oh\n", AT).unwrap();
        let mut buffer = [0; 200];
        let length = server.recv(&mut buffer).unwrap();
        let line = String::from_utf8_lossy(&buffer[..length]).into_owned();
        // 131 is 8 times the facility (16) plus the severity of stderr (3).
        assert_eq!(line, format!("<131>{} web.1: oh", format_local_time(AT)));
    }

    #[test]
    fn times_without_a_zone_are_local() {
        // In this format, `-5:30` means 5:30 hours ahead of UTC.
        const ZONE: (&str, &str) = ("TZ", "XXX-5:30");
        if std::env::var(ZONE.0).as_deref() == Ok(ZONE.1) {
            return assert_eq!(format_local_time(AT), "Mar  1 05:29:59");
        }
        // The time zone of a process cannot be changed safely while other threads read it.
        let program = std::env::current_exe().unwrap();
        let mut test = std::process::Command::new(program);
        test.env(ZONE.0, ZONE.1)
            .args(["--exact", "shim::log::syslog::tests::times_without_a_zone_are_local"]);
        let output = test.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
    }

    #[test]
    fn a_remote_server_receives_lines_and_is_reconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let mut log = Syslog::open(&config(&address, true), "7").unwrap();
        log.write(Stream::Stdout, b"hello\n", AT).unwrap();
        let (first, _) = listener.accept().unwrap();
        let mut line = String::new();
        BufReader::new(first).read_line(&mut line).unwrap();
        assert!(
            line.starts_with("<134>1 2024-02-29T23:59:59.000005Z ") && line.ends_with(" web.1 - - - hello\n"),
            "{line}"
        );
        // The first line after the server has closed the connection is lost in the kernel. The next one
        // fails.
        let server = std::thread::spawn(move || {
            let (second, _) = listener.accept().unwrap();
            let mut line = String::new();
            BufReader::new(second).read_line(&mut line).unwrap();
            // Keeps listening, because lines may be written until the end of this thread is noticed.
            (line, listener)
        });
        while !server.is_finished() {
            log.write(Stream::Stdout, b"again\n", AT).unwrap();
            std::thread::yield_now();
        }
        let (line, _listener) = server.join().unwrap();
        assert!(line.ends_with("again\n"), "{line}");
    }
}
