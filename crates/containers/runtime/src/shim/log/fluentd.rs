//! Log driver for fluentd. The Forward protocol sends MessagePack arrays of tag, time, record and options.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::time::Duration;

use super::Driver;
use super::connect::{Backoff, Connection, Connector};
use crate::layout::LogConfig;
use crate::logs::{FluentdOptions, Stream};

/// Longest delay between attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// MessagePack extension type of times with nanoseconds.
const EVENT_TIME: i8 = 0;

pub(super) struct Fluentd {
    options: FluentdOptions,
    tag: String,
    /// Fields of every record.
    fields: BTreeMap<String, String>,
    connector: Connector,
    /// `None` until the first line if the option `in_background` is set, and after an error.
    connection: Option<Box<dyn Connection>>,
    /// Encoded message of the current line. It is kept for retries.
    message: Vec<u8>,
    /// Number of the last line. It is part of the id that the server acknowledges.
    number: u64,
}

impl Fluentd {
    pub(super) fn open(config: &LogConfig, id: &str) -> io::Result<Self> {
        let options = config.options.fluentd.clone();
        let mut connector = Connector::new(&options.address, options.timeout.to_duration());
        let connection = if options.in_background { None } else { Some(connector.connect()?) };
        let mut fields = config.options.attrs.clone();
        fields.insert("container_id".to_owned(), id.to_owned());
        let tag = if config.options.tag.is_empty() { id } else { &config.options.tag }.to_owned();
        Ok(Self { options, tag, fields, connector, connection, message: Vec::new(), number: 0 })
    }

    /// Encodes a line into `self.message`. Returns the bytes with which the server will acknowledge it, which
    /// are empty if acknowledgements are not requested.
    fn encode(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<Vec<u8>> {
        use rmp::encode::{write_array_len, write_ext_meta, write_map_len, write_str, write_uint};
        let out = &mut self.message;
        out.clear();
        write_array_len(out, 4)?;
        write_str(out, &self.tag)?;
        let seconds = at / 1_000_000_000;
        let nanos = at % 1_000_000_000;
        if self.options.sub_second {
            write_ext_meta(out, 8, EVENT_TIME)?;
            for number in [seconds, nanos] {
                out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
            }
        } else {
            write_uint(out, seconds)?;
        }
        // The fields `source` and `log` follow the others.
        write_map_len(out, u32::try_from(self.fields.len() + 2).unwrap_or(u32::MAX))?;
        for (name, value) in &self.fields {
            write_str(out, name)?;
            write_str(out, value)?;
        }
        write_str(out, "source")?;
        write_str(out, stream.as_str())?;
        write_str(out, "log")?;
        write_str(out, &String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line)))?;
        let mut expected = Vec::new();
        if self.options.acknowledged {
            self.number += 1;
            // `chunk` is the protocol's name for the id of a message. `send` compares the acknowledgement
            // byte by byte, so the id is at most 31 bytes long: all MessagePack encoders write such a string
            // in the same way.
            let chunk = format!("{:x}-{:x}", at, self.number % (1 << 32));
            write_map_len(out, 1)?;
            write_str(out, "chunk")?;
            write_str(out, &chunk)?;
            write_map_len(&mut expected, 1)?;
            write_str(&mut expected, "ack")?;
            write_str(&mut expected, &chunk)?;
        } else {
            write_map_len(out, 0)?;
        }
        Ok(expected)
    }

    fn send(&mut self, expected: &[u8]) -> io::Result<()> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(self.connector.connect()?),
        };
        connection.write_all(&self.message)?;
        connection.flush()?;
        // Without acknowledgements, `expected` is empty and nothing is read.
        let mut response = vec![0; expected.len()];
        connection.read_exact(&mut response)?;
        if response != expected {
            return Err(io::Error::other("fluentd sent an unexpected acknowledgement"));
        }
        Ok(())
    }
}

impl Driver for Fluentd {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        let expected = self.encode(stream, line, at)?;
        let mut backoff = Backoff::new(self.options.retry_wait.to_duration(), MAX_RETRY_DELAY);
        let mut remaining_retries = self.options.max_retries;
        while let Err(error) = self.send(&expected) {
            self.connection = None;
            if remaining_retries == 0 {
                return Err(error);
            }
            remaining_retries -= 1;
            backoff.wait();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogOptions;
    use std::net::{TcpListener, TcpStream};
    use wharf_model::ids::Millis;

    const AT: u64 = 1_709_251_199_000_005_000;

    fn config(listener: &TcpListener, change: impl FnOnce(&mut FluentdOptions)) -> LogConfig {
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let mut fluentd = FluentdOptions { address, retry_wait: Millis(10), ..FluentdOptions::default() };
        change(&mut fluentd);
        let attrs = [("container_name".to_owned(), "shop/web.1".to_owned())].into();
        let options = LogOptions { tag: "docker.web".into(), attrs, fluentd, ..LogOptions::default() };
        LogConfig { dir: "/nowhere".into(), options }
    }

    type Message<T> = (String, T, BTreeMap<String, String>, BTreeMap<String, String>);

    fn receive<T: serde::de::DeserializeOwned>(stream: &TcpStream) -> Message<T> {
        rmp_serde::from_read(stream).unwrap()
    }

    #[test]
    fn a_record_contains_the_line_and_its_container() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut log = Fluentd::open(&config(&listener, |_| {}), "7").unwrap();
        let (server, _) = listener.accept().unwrap();
        log.write(Stream::Stderr, b"out of paper\n", AT).unwrap();
        let (tag, time, record, options) = receive::<u64>(&server);
        assert_eq!((tag.as_str(), time, options.len()), ("docker.web", AT / 1_000_000_000, 0));
        let record: Vec<(&str, &str)> = record.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        let expected = [
            ("container_id", "7"),
            ("container_name", "shop/web.1"),
            ("log", "out of paper"),
            ("source", "stderr"),
        ];
        assert_eq!(record, expected);
        // A line of 20,000 bytes is not split.
        log.write(Stream::Stdout, &[b'x'; 20_000], AT).unwrap();
        assert_eq!(receive::<u64>(&server).2["log"].len(), 20_000);
    }

    #[test]
    fn a_line_without_acknowledgement_is_sent_again() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config =
            config(&listener, |options| (options.acknowledged, options.in_background) = (true, true));
        let server = std::thread::spawn(move || {
            // The first connection closes before the server has read anything.
            drop(listener.accept().unwrap());
            let (mut stream, _) = listener.accept().unwrap();
            let (.., record, options) = receive::<u64>(&stream);
            let response = BTreeMap::from([("ack", options["chunk"].clone())]);
            stream.write_all(&rmp_serde::to_vec(&response).unwrap()).unwrap();
            record["log"].clone()
        });
        let mut log = Fluentd::open(&config, "7").unwrap();
        log.write(Stream::Stdout, b"kept\n", AT).unwrap();
        assert_eq!(server.join().unwrap(), "kept");
    }

    #[test]
    fn times_can_have_nanoseconds() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut log = Fluentd::open(&config(&listener, |options| options.sub_second = true), "7").unwrap();
        log.encode(Stream::Stdout, b"x\n", AT).unwrap();
        // The array header and the tag take 12 bytes. The time is an extension type of eight bytes.
        let time = &log.message[12..22];
        let seconds = 1_709_251_199u32.to_be_bytes();
        let nanos = 5_000u32.to_be_bytes();
        assert_eq!(time, [&[0xd7, 0][..], &seconds, &nanos].concat());
    }

    #[test]
    fn the_error_contains_the_address_of_the_server() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = config(&listener, |options| options.max_retries = 1);
        let address = config.options.fluentd.address.clone();
        drop(listener);
        let refused = Fluentd::open(&config, "7").err().unwrap().to_string();
        assert!(refused.starts_with(&format!("cannot connect to {address}: ")), "{refused}");
    }
}
