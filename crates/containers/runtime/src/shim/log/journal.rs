//! Log driver for systemd's journal. Its native protocol sends a datagram of fields per line. The
//! journal adds the time.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use super::{Driver, choose_severity};
use crate::layout::LogConfig;
use crate::logs::Stream;

/// Socket of the journal.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";
/// Number of digits that `docker ps` shows of an id.
const SHORT_ID_LENGTH: usize = 12;

pub(super) struct Journal {
    path: PathBuf,
    socket: UnixDatagram,
    /// Fields of every line.
    fields: Vec<u8>,
    message: Vec<u8>,
}

impl Journal {
    pub(super) fn open(path: &Path, config: &LogConfig, id: &str) -> io::Result<Self> {
        let tag = if config.options.tag.is_empty() { id } else { &config.options.tag };
        let mut fields = Vec::new();
        let ids = [("CONTAINER_ID", id.get(..SHORT_ID_LENGTH).unwrap_or(id)), ("CONTAINER_ID_FULL", id)];
        for (name, value) in [("SYSLOG_IDENTIFIER", tag), ("CONTAINER_TAG", tag)].into_iter().chain(ids) {
            append_field(&mut fields, name, value.as_bytes());
        }
        for (name, value) in &config.options.attrs {
            append_field(&mut fields, &to_field_name(name), value.as_bytes());
        }
        Ok(Self { path: path.to_owned(), socket: connect(path)?, fields, message: Vec::new() })
    }
}

impl Driver for Journal {
    fn write(&mut self, stream: Stream, line: &[u8], _: u64) -> io::Result<()> {
        self.message.clear();
        let complete_line = line.strip_suffix(b"\n");
        append_field(&mut self.message, "MESSAGE", complete_line.unwrap_or(line));
        append_field(&mut self.message, "PRIORITY", choose_severity(stream).to_string().as_bytes());
        // A long line arrives in several pieces, of which only the last one has a line feed.
        if complete_line.is_none() {
            append_field(&mut self.message, "CONTAINER_PARTIAL_MESSAGE", b"true");
        }
        self.message.extend_from_slice(&self.fields);
        if self.socket.send(&self.message).is_ok() {
            return Ok(());
        }
        // The journal was probably restarted.
        self.socket = connect(&self.path)?;
        self.socket.send(&self.message).map(drop)
    }
}

fn connect(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot connect to the journal at {}: {error}", path.display()))
    })?;
    Ok(socket)
}

/// Appends a field as `NAME=value\n`. A value that contains a line feed needs the binary form:
/// `NAME\n`, its length in 8 bytes, and `value\n`.
fn append_field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        out.push(b'\n');
        out.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        out.push(b'=');
    }
    out.extend_from_slice(value);
    out.push(b'\n');
}

/// Converts a name to a valid field name: at most 64 capital letters, digits and underscores, beginning with
/// a letter.
fn to_field_name(name: &str) -> String {
    let to_valid_character = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = name.chars().map(to_valid_character).collect();
    let name = name.trim_start_matches(|c: char| c == '_' || c.is_ascii_digit());
    name.chars().take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogOptions;

    #[test]
    fn lines_are_sent_as_fields_and_a_restarted_journal_is_reconnected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let options = LogOptions {
            tag: "web.1".into(),
            attrs: [("com.example-x".to_owned(), "1".to_owned())].into(),
            ..LogOptions::default()
        };
        let config = LogConfig { dir: dir.path().to_owned(), options };
        let refused = Journal::open(&path, &config, "7").err().unwrap().to_string();
        assert!(refused.contains("cannot connect to the journal at"), "{refused}");
        let journal = UnixDatagram::bind(&path).unwrap();
        let mut log = Journal::open(&path, &config, "0123456789abcdef").unwrap();
        log.write(Stream::Stderr, b"out of paper\n", 0).unwrap();
        let mut buffer = [0; 1000];
        let mut receive = |journal: &UnixDatagram| {
            let length = journal.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let fields = receive(&journal);
        for expected in [
            "MESSAGE=out of paper\n",
            "PRIORITY=3\n",
            "CONTAINER_TAG=web.1\n",
            "COM_EXAMPLE_X=1\n",
            "CONTAINER_ID=0123456789ab\n",
            "CONTAINER_ID_FULL=0123456789abcdef\n",
        ] {
            assert!(fields.contains(expected), "{fields}");
        }
        drop(journal);
        std::fs::remove_file(&path).unwrap();
        assert!(log.write(Stream::Stdout, b"lost\n", 0).is_err());
        let journal = UnixDatagram::bind(&path).unwrap();
        log.write(Stream::Stdout, b"half", 0).unwrap();
        let fields = receive(&journal);
        assert!(
            fields.contains("CONTAINER_PARTIAL_MESSAGE=true\n") && fields.contains("PRIORITY=6\n"),
            "{fields}"
        );
    }
}
