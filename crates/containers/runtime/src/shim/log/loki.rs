//! Log driver for Grafana Loki. Lines are collected for a short time and sent by HTTP.

use std::io::{self, Read, Write};
use std::time::Instant;
use wharf_units::text::clean_output_line;

use nix::unistd::gethostname;
use serde_json::{Value, json};

use super::Driver;
use super::connect::{Backoff, Connector};
use crate::layout::LogConfig;
use crate::logs::{LokiOptions, Stream};

/// Largest part of a response that is read, in bytes.
const MAX_RESPONSE: u64 = 16 << 10;
/// Largest part of a response in error messages, in characters.
const MAX_REASON: usize = 200;

/// Line in a batch.
struct BatchLine {
    at: u64,
    stream: Stream,
    line: String,
}

pub(super) struct Loki {
    options: LokiOptions,
    connector: Connector,
    batch: Vec<BatchLine>,
    /// Total length of the lines in the batch, in bytes.
    batch_bytes: u64,
    /// Time at which the batch is sent, if it does not fill up earlier.
    due: Option<Instant>,
    /// Lines that were dropped. The next batch begins with a note about them, and clears this if it is
    /// accepted.
    lost: Option<LostLines>,
}

/// Lines of the batches that were rejected since the last accepted one.
struct LostLines {
    count: usize,
    /// Reason for the last rejection.
    reason: String,
    /// Time of the last line.
    last_time: u64,
}

/// Reason why a batch was not accepted.
enum PushError {
    /// A retry may succeed.
    Retryable(String),
    /// A retry cannot succeed.
    Permanent(String),
}

impl Loki {
    pub(super) fn new(config: &LogConfig) -> Self {
        let mut options = config.options.loki.clone();
        if let Some(host) = gethostname().ok().and_then(|name| name.into_string().ok()) {
            options.labels.entry("host".to_owned()).or_insert(host);
        }
        let connector = Connector::new(&options.address, options.timeout.to_duration());
        Self { options, connector, batch: Vec::new(), batch_bytes: 0, due: None, lost: None }
    }

    /// Returns the batch as the body of a request. A note about lost lines comes first.
    fn build_body(&self) -> Value {
        let note = self.lost.as_ref().map(|LostLines { count, reason, last_time }| BatchLine {
            at: self.batch.first().map_or(*last_time, |line| line.at),
            stream: Stream::Stderr,
            line: format!("wharf: {count} lines are missing here: Loki rejected them: {reason}"),
        });
        let build_stream = |stream: Stream| {
            let lines = note.iter().chain(&self.batch).filter(|line| line.stream == stream);
            let values: Vec<Value> = lines.map(|line| json!([line.at.to_string(), line.line])).collect();
            let mut labels = self.options.labels.clone();
            labels.insert("source".to_owned(), stream.as_str().to_owned());
            (!values.is_empty()).then(|| json!({ "stream": labels, "values": values }))
        };
        let streams: Vec<Value> =
            [Stream::Stdout, Stream::Stderr].into_iter().filter_map(build_stream).collect();
        json!({ "streams": streams })
    }

    /// Sends a request once, and classifies the response.
    fn push(&mut self, body: &[u8]) -> Result<(), PushError> {
        let response = self.post(body).map_err(|error| PushError::Retryable(error.to_string()))?;
        let response = String::from_utf8_lossy(&response);
        // The response begins like `HTTP/1.1 204 No Content`. After the prefix, `2..5` of `1 204 …` is the
        // status.
        let status = response.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)?.parse::<u16>().ok());
        let text = response.split_once("\r\n\r\n").map_or("", |(_, text)| text.trim());
        let reason: String = clean_output_line(text).chars().take(MAX_REASON).collect();
        match status {
            Some(200..=299) => Ok(()),
            Some(status @ (429 | 500..)) => Err(PushError::Retryable(format!("{status} {reason}"))),
            Some(status) => Err(PushError::Permanent(format!("{status} {reason}"))),
            None => Err(PushError::Retryable("the response is not HTTP".to_owned())),
        }
    }

    fn post(&mut self, body: &[u8]) -> io::Result<Vec<u8>> {
        let LokiOptions { path, host, .. } = &self.options;
        let mut request = format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: wharf\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\nConnection: close\r\n",
            body.len()
        );
        let headers =
            [("Authorization", &self.options.authorization), ("X-Scope-OrgID", &self.options.tenant)];
        for (name, value) in headers {
            if let Some(value) = value {
                request.push_str(&format!("{name}: {value}\r\n"));
            }
        }
        request.push_str("\r\n");
        let mut connection = self.connector.connect()?;
        connection.write_all(request.as_bytes())?;
        connection.write_all(body)?;
        connection.flush()?;
        let mut response = Vec::new();
        let read = connection.take(MAX_RESPONSE).read_to_end(&mut response);
        // Some servers reset the connection after a complete response, so an error counts only if nothing was
        // read.
        if response.is_empty() {
            read?;
        }
        Ok(response)
    }

    /// Sends the batch, and drops it if Loki does not accept it.
    fn send_batch(&mut self) {
        match self.try_to_send() {
            Ok(()) => self.lost = None,
            Err(PushError::Retryable(reason) | PushError::Permanent(reason)) => {
                let (count, last_time) =
                    self.lost.as_ref().map_or((0, 0), |lost| (lost.count, lost.last_time));
                self.lost = Some(LostLines {
                    count: count + self.batch.len(),
                    reason,
                    last_time: self.batch.last().map_or(last_time, |line| line.at),
                });
            }
        }
        self.batch = Vec::new();
        self.batch_bytes = 0;
    }

    /// Sends the batch, with retries.
    fn try_to_send(&mut self) -> Result<(), PushError> {
        let body = self.build_body().to_string();
        let first_delay = self.options.min_backoff.to_duration();
        let max_delay = self.options.max_backoff.to_duration();
        let mut backoff = Backoff::new(first_delay, max_delay);
        let is_unlimited = self.options.retries == 0;
        let mut retries = 0;
        loop {
            match self.push(body.as_bytes()) {
                Err(PushError::Retryable(_)) if is_unlimited || retries < self.options.retries => {
                    retries += 1;
                    backoff.wait();
                }
                result => return result,
            }
        }
    }
}

impl Driver for Loki {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        let line = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line)).into_owned();
        self.batch_bytes += line.len() as u64;
        self.batch.push(BatchLine { at, stream, line });
        if self.batch_bytes >= self.options.batch_size {
            self.flush();
        } else if self.due.is_none() {
            self.due = Some(Instant::now() + self.options.batch_wait.to_duration());
        }
        Ok(())
    }

    fn due(&self) -> Option<Instant> {
        self.due
    }

    fn flush(&mut self) {
        self.due = None;
        if !self.batch.is_empty() {
            self.send_batch();
        }
    }

    fn finish(&mut self) {
        self.flush();
        // No later batch can contain the note about lost lines, so it is sent alone.
        if self.lost.is_some() {
            self.send_batch();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogOptions;
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use wharf_model::ids::Millis;

    /// Accepts a request and responds to it. Returns its headers in lower case, and its body.
    fn accept_request(listener: &TcpListener, status: &str) -> (String, Value) {
        let (stream, _) = listener.accept().unwrap();
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(stream.read_line(&mut head).unwrap() > 0, "{head}");
        }
        let head = head.to_lowercase();
        let length = head.split_once("content-length: ").unwrap().1.split_once('\r').unwrap().0;
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 3\r\n\r\nno\n");
        stream.get_mut().write_all(response.as_bytes()).unwrap();
        (head, serde_json::from_slice(&body).unwrap())
    }

    fn loki(listener: &TcpListener) -> Loki {
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let loki = LokiOptions {
            address,
            host: "loki".into(),
            path: "/loki/api/v1/push".into(),
            authorization: Some("Basic abc".into()),
            tenant: Some("shop".into()),
            labels: [("container_name", "shop/web.1"), ("host", "a1")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            min_backoff: Millis(5),
            retries: 1,
            ..LokiOptions::default()
        };
        Loki::new(&LogConfig {
            dir: "/nowhere".into(),
            options: LogOptions { loki, ..LogOptions::default() },
        })
    }

    #[test]
    fn batches_are_sent_until_they_are_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut log = loki(&listener);
        let server = std::thread::spawn(move || {
            accept_request(&listener, "503 Busy");
            accept_request(&listener, "204 No Content")
        });
        for (n, stream) in [(1, Stream::Stdout), (2, Stream::Stderr), (3, Stream::Stdout)] {
            log.write(stream, format!("line {n}\n").as_bytes(), n).unwrap();
        }
        assert!(log.due().is_some());
        log.flush();
        let (head, body) = server.join().unwrap();
        assert!(head.starts_with("post /loki/api/v1/push http/1.1\r\nhost: loki\r\n"), "{head}");
        assert!(head.contains("authorization: basic abc") && head.contains("x-scope-orgid: shop"), "{head}");
        let labels = |source: &str| json!({ "container_name": "shop/web.1", "host": "a1", "source": source });
        let expected = json!({ "streams": [
            { "stream": labels("stdout"), "values": [["1", "line 1"], ["3", "line 3"]] },
            { "stream": labels("stderr"), "values": [["2", "line 2"]] },
        ] });
        assert_eq!(body, expected);
        assert!(log.due().is_none() && log.lost.is_none());
    }

    #[test]
    fn rejected_lines_are_counted_and_reported() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut log = loki(&listener);
        let server = std::thread::spawn(move || {
            accept_request(&listener, "400 Bad Request");
            accept_request(&listener, "204 No Content").1
        });
        log.write(Stream::Stdout, b"refused\n", 1).unwrap();
        log.flush();
        log.write(Stream::Stdout, b"taken\n", 2).unwrap();
        log.flush();
        let note = "wharf: 1 lines are missing here: Loki rejected them: 400 no";
        assert_eq!(server.join().unwrap()["streams"][1]["values"], json!([["2", note]]));
        assert!(log.lost.is_none());
    }

    #[test]
    fn lines_of_several_rejected_batches_are_reported_together_at_the_latest_at_the_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut log = loki(&listener);
        let server = std::thread::spawn(move || {
            for _ in 0..2 {
                accept_request(&listener, "400 Bad Request");
            }
            accept_request(&listener, "204 No Content").1
        });
        log.write(Stream::Stdout, b"one\n", 1).unwrap();
        log.write(Stream::Stdout, b"two\n", 2).unwrap();
        log.flush();
        log.write(Stream::Stdout, b"three\n", 3).unwrap();
        log.finish();
        let note = "wharf: 3 lines are missing here: Loki rejected them: 400 no";
        let streams = &server.join().unwrap()["streams"];
        assert_eq!((streams[0]["values"].clone(), streams.get(1)), (json!([["3", note]]), None));
    }
}
