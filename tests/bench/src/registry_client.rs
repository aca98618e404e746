//! Client of a registry that uses as little CPU time as possible, because it shares the machine with the
//! measured server.

use anyhow::{Context, bail, ensure};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

/// Connection to a registry.
pub struct RegistryClient {
    stream: BufReader<TcpStream>,
    address: String,
}

/// Response of a registry.
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Path in the `Location` header.
    pub location: Option<String>,
    /// Body of the response.
    pub body: Vec<u8>,
}

impl RegistryClient {
    /// Opens a connection.
    pub fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        Ok(RegistryClient { stream: BufReader::new(stream), address: address.to_owned() })
    }

    /// Pushes a blob with the same requests as Docker. Returns the time of the last one, which finishes the
    /// upload.
    pub fn push(&mut self, repository: &str, content: &[u8], digest: &str) -> anyhow::Result<Duration> {
        let start = self.send("POST", &format!("/v2/{repository}/blobs/uploads/"), &[], &[])?;
        let upload = start.location.context("the registry does not start an upload")?;
        let patch = self.send("PATCH", &upload, &[("content-type", "application/octet-stream")], content)?;
        let upload = patch.location.context("the registry rejects the content")?;
        let separator = if upload.contains('?') { '&' } else { '?' };
        let started = Instant::now();
        let done = self.send("PUT", &format!("{upload}{separator}digest={digest}"), &[], &[])?;
        ensure!(done.status == 201, "cannot push a blob: status {}", done.status);
        Ok(started.elapsed())
    }

    /// Sends a request and reads the response.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        let mut head = format!("{method} {path} HTTP/1.1\r\nhost: {}\r\n", self.address);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("content-length: {}\r\n\r\n", body.len()));
        self.stream.get_mut().write_all(head.as_bytes())?;
        self.stream.get_mut().write_all(body)?;
        self.read_response().with_context(|| format!("{method} {path}"))
    }

    fn read_response(&mut self) -> anyhow::Result<Response> {
        let status_line = self.read_line()?;
        let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("unexpected response {status_line:?}"))?;
        let mut location = None;
        let mut length = 0;
        let mut is_chunked = false;
        loop {
            let line = self.read_line()?;
            let Some((name, value)) = line.split_once(": ") else { break };
            match name.to_ascii_lowercase().as_str() {
                "content-length" => length = value.parse()?,
                "transfer-encoding" => is_chunked = value == "chunked",
                "location" => {
                    let server = format!("http://{}", self.address);
                    location = Some(value.strip_prefix(&server).unwrap_or(value).to_owned());
                }
                _ => {}
            }
        }
        let body = if is_chunked { self.read_chunks()? } else { self.read_bytes(length)? };
        Ok(Response { status, location, body })
    }

    fn read_chunks(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let length = usize::from_str_radix(&self.read_line()?, 16)?;
            body.extend(self.read_bytes(length)?);
            ensure!(self.read_line()?.is_empty(), "a chunk is longer than declared");
            if length == 0 {
                return Ok(body);
            }
        }
    }

    fn read_bytes(&mut self, length: usize) -> anyhow::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            bail!("the registry has closed the connection");
        }
        Ok(line.trim_end().to_owned())
    }
}
