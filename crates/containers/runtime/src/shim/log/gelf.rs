//! Log driver for Graylog and other servers that accept GELF: JSON objects sent by UDP or TCP.

use std::io::{self, Write};
use std::net::UdpSocket;
use std::time::Duration;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use nix::unistd::gethostname;
use serde_json::{Map, Value};

use super::connect::{Backoff, Connection, Connector};
use super::{Driver, choose_severity};
use crate::layout::LogConfig;
use crate::logs::{GelfCompression, GelfOptions, MAX_PIECE_SIZE, Stream};

/// Longest wait for the server to accept a connection or a line.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Largest datagram in bytes, which fits into a packet on any network.
const MAX_DATAGRAM_SIZE: usize = 1420;
/// Header of each part of a split message, in bytes: two fixed bytes, the message id, the part's index and
/// the number of parts.
const PART_HEADER_SIZE: usize = 12;
/// First two bytes of each part.
const PART_MAGIC: [u8; 2] = [0x1e, 0x0f];
/// Largest number of parts of a message that GELF allows.
const MAX_PARTS: usize = 128;

enum Server {
    Udp(UdpSocket),
    /// The connection is `None` after an error, until the next attempt to send.
    Tcp(Connector, Option<Box<dyn Connection>>),
}

pub(super) struct Gelf {
    options: GelfOptions,
    /// Fields of every message.
    fields: Map<String, Value>,
    server: Server,
}

impl Gelf {
    pub(super) fn open(config: &LogConfig, id: &str) -> io::Result<Self> {
        let options = config.options.gelf.clone();
        let server = match options.address.strip_prefix("udp://") {
            Some(address) => Server::Udp(connect_udp(address)?),
            None => {
                let mut connector = Connector::new(&options.address, TIMEOUT);
                let connection = connector.connect()?;
                Server::Tcp(connector, Some(connection))
            }
        };
        let host = gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_else(|| "-".into());
        let tag = if config.options.tag.is_empty() { id } else { &config.options.tag };
        let mut fields = Map::new();
        for (name, value) in [("version", "1.1"), ("host", &host), ("_container_id", id), ("_tag", tag)] {
            fields.insert(name.to_owned(), value.into());
        }
        for (name, value) in &config.options.attrs {
            fields.insert(format!("_{}", name.trim_start_matches('_')), value.as_str().into());
        }
        Ok(Self { options, fields, server })
    }

    /// Returns the message as JSON. `at` is the time of the line in nanoseconds since 1970.
    fn encode(&self, stream: Stream, line: &str, at: u64) -> io::Result<Vec<u8>> {
        let mut message = self.fields.clone();
        message.insert("short_message".to_owned(), line.into());
        message.insert("level".to_owned(), choose_severity(stream).into());
        // Seconds with three decimals.
        let time = format!("{}.{:03}", at / 1_000_000_000, at / 1_000_000 % 1000);
        message.insert("timestamp".to_owned(), serde_json::from_str(&time)?);
        Ok(serde_json::to_vec(&message)?)
    }

    fn compress(&self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        let level = Compression::new(self.options.level);
        match self.options.compression {
            GelfCompression::None => Ok(message),
            GelfCompression::Gzip => {
                let mut out = GzEncoder::new(Vec::new(), level);
                out.write_all(&message)?;
                out.finish()
            }
            GelfCompression::Zlib => {
                let mut out = ZlibEncoder::new(Vec::new(), level);
                out.write_all(&message)?;
                out.finish()
            }
        }
    }

    /// Sends a string as one message. Returns `false`, and sends nothing, if it would need more than
    /// `MAX_PARTS` datagrams. That cannot happen with TCP.
    fn send(&mut self, stream: Stream, text: &str, at: u64) -> io::Result<bool> {
        let mut message = self.encode(stream, text, at)?;
        if let Server::Udp(_) = &self.server {
            message = self.compress(message)?;
        }
        match &mut self.server {
            Server::Udp(socket) => send_datagrams(socket, &message, at),
            Server::Tcp(connector, connection) => {
                // Messages end with a zero byte, which JSON cannot contain.
                message.push(0);
                let delay = self.options.reconnect_delay.to_duration();
                let mut backoff = Backoff::new(delay, delay);
                let mut remaining_attempts = self.options.max_reconnects;
                while let Err(error) = send_by_tcp(connector, connection, &message) {
                    *connection = None;
                    if remaining_attempts == 0 {
                        return Err(error);
                    }
                    remaining_attempts -= 1;
                    backoff.wait();
                }
                Ok(true)
            }
        }
    }
}

fn send_by_tcp(
    connector: &mut Connector,
    connection: &mut Option<Box<dyn Connection>>,
    message: &[u8],
) -> io::Result<()> {
    let connection = match connection {
        Some(connection) => connection,
        none => none.insert(connector.connect()?),
    };
    connection.write_all(message)?;
    connection.flush()
}

/// Sends a message, in parts if it is too long for one datagram. The server joins the parts that have the
/// same `id`. Returns `false` if there would be too many parts.
fn send_datagrams(socket: &UdpSocket, message: &[u8], id: u64) -> io::Result<bool> {
    if message.len() <= MAX_DATAGRAM_SIZE {
        socket.send(message)?;
        return Ok(true);
    }
    let parts = message.chunks(MAX_DATAGRAM_SIZE - PART_HEADER_SIZE);
    let count = parts.len();
    if count > MAX_PARTS {
        return Ok(false);
    }
    for (index, part) in (0u8..).zip(parts) {
        let header = [&PART_MAGIC[..], &id.to_le_bytes(), &[index, u8::try_from(count).unwrap_or(0)]];
        socket.send(&[&header.concat(), part].concat())?;
    }
    Ok(true)
}

fn connect_udp(address: &str) -> io::Result<UdpSocket> {
    let with_address = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot send to the GELF server {address}: {error}"))
    };
    // An IPv6 socket usually reaches IPv4 servers too. If it cannot be bound or connected, IPv4 is tried.
    let socket = UdpSocket::bind("[::]:0").or_else(|_| UdpSocket::bind("0.0.0.0:0")).map_err(with_address)?;
    match socket.connect(address) {
        Ok(()) => Ok(socket),
        Err(_) => {
            let socket = UdpSocket::bind("0.0.0.0:0").map_err(with_address)?;
            socket.connect(address).map_err(with_address)?;
            Ok(socket)
        }
    }
}

impl Driver for Gelf {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        // GELF does not allow an empty message.
        if line.is_empty() {
            return Ok(());
        }
        let was_sent = self.send(stream, &String::from_utf8_lossy(line), at)?;
        if was_sent {
            return Ok(());
        }
        // The line is too long for one message, so each piece of it becomes a message. The time is also the
        // id of a message that is sent in parts, so each piece gets a different time.
        for (number, piece) in (0..).zip(line.chunks(MAX_PIECE_SIZE)) {
            self.send(stream, &String::from_utf8_lossy(piece), at + number)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogOptions;
    use std::collections::BTreeMap;
    use std::io::{BufRead, BufReader, Read};
    use std::net::TcpListener;
    use wharf_model::ids::Millis;

    const AT: u64 = 1_709_251_199_123_005_000;

    fn config(address: String, compression: GelfCompression) -> LogConfig {
        let gelf =
            GelfOptions { address, compression, reconnect_delay: Millis(10), ..GelfOptions::default() };
        let attrs = [("container_name".to_owned(), "shop/web.1".to_owned())].into();
        let options = LogOptions { tag: "web".into(), attrs, gelf, ..LogOptions::default() };
        LogConfig { dir: "/nowhere".into(), options }
    }

    /// Receives a message and joins its parts, without decompressing it.
    fn receive(socket: &UdpSocket) -> Vec<u8> {
        let mut parts: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
        loop {
            let mut buffer = [0; 2000];
            let length = socket.recv(&mut buffer).unwrap();
            let datagram = &buffer[..length];
            assert!(length <= MAX_DATAGRAM_SIZE);
            let Some(part) = datagram.strip_prefix(&[0x1e, 0x0f]) else { return datagram.to_vec() };
            parts.insert(part[8], part[10..].to_vec());
            if parts.len() == usize::from(part[9]) {
                return parts.into_values().flatten().collect();
            }
        }
    }

    #[test]
    fn datagrams_are_compressed_and_long_messages_are_split() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        let address = format!("udp://{}", server.local_addr().unwrap());
        // Pseudo-random data, which cannot be compressed much.
        let mut seed = 1u32;
        let mut letter = || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            char::from(b'a' + (seed >> 24) as u8 % 26)
        };
        let long: String = (0..20_000).map(|_| letter()).collect();
        let read = |compression, bytes: Vec<u8>| -> Value {
            let mut text = Vec::new();
            match compression {
                GelfCompression::Gzip => drop(flate2::read::GzDecoder::new(&*bytes).read_to_end(&mut text)),
                GelfCompression::Zlib => drop(flate2::read::ZlibDecoder::new(&*bytes).read_to_end(&mut text)),
                GelfCompression::None => text = bytes,
            }
            serde_json::from_slice(&text).unwrap()
        };
        for compression in [GelfCompression::Gzip, GelfCompression::Zlib, GelfCompression::None] {
            let mut log = Gelf::open(&config(address.clone(), compression), "7").unwrap();
            // An empty line is not sent, so the server receives the next one first.
            log.write(Stream::Stderr, b"\n", AT).unwrap();
            log.write(Stream::Stderr, b"out of paper\n", AT).unwrap();
            let message = read(compression, receive(&server));
            assert_eq!(message["short_message"], "out of paper");
            assert_eq!((&message["version"], &message["level"]), (&"1.1".into(), &3.into()));
            assert_eq!(message["timestamp"].as_f64(), Some(1_709_251_199.123));
            assert_eq!(
                (&message["_container_name"], &message["_tag"]),
                (&"shop/web.1".into(), &"web".into())
            );
            log.write(Stream::Stdout, long.as_bytes(), AT).unwrap();
            assert_eq!(read(compression, receive(&server))["short_message"], long.as_str());
        }
        // A line that is too long for the largest number of parts is split into several messages.
        let mut log = Gelf::open(&config(address, GelfCompression::None), "7").unwrap();
        log.write(Stream::Stdout, &[b'x'; 200_000], AT).unwrap();
        let piece = read(GelfCompression::None, receive(&server));
        assert_eq!(piece["short_message"].as_str().unwrap().len(), MAX_PIECE_SIZE);
    }

    #[test]
    fn tcp_messages_end_with_a_zero_byte() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        // The compression applies only to datagrams.
        let mut log = Gelf::open(&config(address, GelfCompression::Gzip), "7").unwrap();
        let (server, _) = listener.accept().unwrap();
        let mut server = BufReader::new(server);
        for line in ["one", "two"] {
            log.write(Stream::Stdout, line.as_bytes(), AT).unwrap();
            let mut message = Vec::new();
            server.read_until(0, &mut message).unwrap();
            let message: Value = serde_json::from_slice(message.strip_suffix(&[0]).unwrap()).unwrap();
            assert_eq!(message["short_message"], line);
        }
    }
}
