//! Keeps the record of a unit on the disk.
//!
//! An idle standby renews two times in its record every few seconds, and nothing else. The replacement of a
//! file writes six blocks, which wears out the flash cards of small machines. So such a renewal overwrites a
//! small file beside the record, whose numbers are little-endian:
//!
//! ```text
//! time: u64 | time: u64 | CRC-32 of the record's file and of both times: u32
//! ```
//!
//! Times that are damaged, or belong to an earlier record, do not count. The record's own times are then
//! older, so the copy never seems more recent than it is.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use serde_json::Value;
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};

/// Names of the files in the directory of a unit. They are stored on the disks of nodes.
const RECORD_FILE: &str = "record.json";
const TIMES_FILE: &str = "times";
/// Keys of the times in the record.
const TIME_KEYS: [&str; 2] = ["copied_at", "contacted_at"];

/// Returns the record in `directory` as JSON, or `None` if there is none.
pub(super) fn read_record(directory: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(stored) = if_exists(fs::read(directory.join(RECORD_FILE)))? else { return Ok(None) };
    let content = if_exists(fs::read(directory.join(TIMES_FILE)))?.unwrap_or_default();
    let Some(times) = decode_times(&stored, &content) else { return Ok(Some(stored)) };
    let mut record: serde_json::Map<String, Value> = serde_json::from_slice(&stored)?;
    record.extend(TIME_KEYS.map(str::to_owned).into_iter().zip(times.map(Value::from)));
    Ok(Some(serde_json::to_vec(&record)?))
}

/// Stores a record, which is JSON, durably in `directory`.
pub(super) fn write_record(directory: &Path, record: &[u8]) -> io::Result<()> {
    let record_path = directory.join(RECORD_FILE);
    let stored = fs::read(&record_path).unwrap_or_default();
    let Some(times) = find_renewed_times(&stored, record) else {
        return write_atomically(&record_path, record, 0o600, Durability::Full);
    };
    let path = directory.join(TIMES_FILE);
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    if file.metadata()?.len() == 0 {
        sync_parent(&path)?;
    }
    file.write_all_at(&encode_times(&stored, times), 0)?;
    file.sync_data()
}

/// Returns the times of the `new` record, if it differs from the `stored` one only by later times.
fn find_renewed_times(stored: &[u8], new: &[u8]) -> Option<[u64; 2]> {
    let split = |bytes: &[u8]| {
        let mut rest: serde_json::Map<String, Value> = serde_json::from_slice(bytes).ok()?;
        let [copied, contacted] = TIME_KEYS.map(|key| rest.remove(key)?.as_u64());
        Some(([copied?, contacted?], rest))
    };
    let ((stored_times, stored_rest), (times, rest)) = (split(stored)?, split(new)?);
    // After the clock was set back, the stored times are no safe fallback.
    let is_later = times.iter().zip(&stored_times).all(|(time, stored_time)| time >= stored_time);
    (is_later && rest == stored_rest).then_some(times)
}

fn encode_times(record: &[u8], times: [u64; 2]) -> Vec<u8> {
    let mut content = times.map(u64::to_le_bytes).concat();
    let checksum = crc32fast::hash(&[record, &content].concat());
    content.extend(checksum.to_le_bytes());
    content
}

/// Returns the times in `content`, if they are intact and belong to `record`.
fn decode_times(record: &[u8], content: &[u8]) -> Option<[u64; 2]> {
    let (first, rest) = content.split_first_chunk()?;
    let times = [*first, *rest.first_chunk()?].map(u64::from_le_bytes);
    (encode_times(record, times) == content).then_some(times)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use serde_json::json;

    use super::*;
    use crate::fixtures::StoredNode;

    fn write(directory: &Path, copy: &str, time: u64) -> Value {
        let record = json!({ "copy": copy, "copied_at": time, "contacted_at": time + 1 });
        write_record(directory, record.to_string().as_bytes()).unwrap();
        record
    }

    fn read(directory: &Path) -> Value {
        serde_json::from_slice(&read_record(directory).unwrap().unwrap()).unwrap()
    }

    #[test]
    fn later_times_replace_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let read_inodes =
            || [RECORD_FILE, TIMES_FILE].map(|name| fs::metadata(directory.join(name)).unwrap().ino());
        write(directory, "a", 10);
        write(directory, "a", 20);
        let inodes = read_inodes();
        for time in [30, 1_000_000] {
            assert_eq!(write(directory, "a", time), read(directory));
            assert_eq!(read_inodes(), inodes);
        }
    }

    #[test]
    fn other_changes_outdate_the_renewed_times() {
        let directory = tempfile::tempdir().unwrap();
        for (copy, time) in [("a", 10), ("a", 30), ("b", 20), ("b", 40), ("b", 5)] {
            assert_eq!(write(directory.path(), copy, time), read(directory.path()));
        }
    }

    #[test]
    fn damaged_times_leave_those_of_the_record() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let first = write(directory, "a", 10);
        write(directory, "a", 20);
        let intact = fs::read(directory.join(TIMES_FILE)).unwrap();
        for position in 0..intact.len() {
            let mut changed = intact.clone();
            changed[position] ^= 1;
            for damaged in [&changed[..], &intact[..position]] {
                fs::write(directory.join(TIMES_FILE), damaged).unwrap();
                assert_eq!(read(directory), first, "{position}");
                assert_eq!(write(directory, "a", 30), read(directory), "{position}");
            }
        }
    }

    #[test]
    fn the_times_of_level_9_renew_their_record() {
        let node = StoredNode::unpack(9);
        let stored = node.read_json::<wharf_standby::Record>("data/volumes/.standby/*/record.json").remove(0);
        let renewed = read(&node.find("data/volumes/.standby/*"));
        assert!(renewed["contacted_at"].as_u64() > json!(stored)["contacted_at"].as_u64(), "{renewed}");
    }
}
