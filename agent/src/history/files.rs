//! Files with the samples (the resource usage in an interval) of one resolution. Each file covers one period,
//! and is named after the start of this period.
//!
//! A file begins with [`HEADER`]. Each sample follows as a frame, whose numbers are little-endian:
//!
//! ```text
//! length: u32 | CRC-32: u32 | start time: u64 | protobuf message
//!                           |<-- covered by length and CRC-32 -->|
//! ```
//!
//! Frames are only appended, so a power loss can damage only the last one.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;

use prost::Message;
use wharf_files::{if_exists, sync_parent};

use super::sample::{Sample, align};

/// First bytes of a file, with the version of its format. Files of other versions count as empty.
const HEADER: &[u8] = b"wharf history 1\n";

/// Samples of one resolution. Times are milliseconds.
#[derive(Clone, Debug)]
pub(super) struct SampleFiles {
    pub(super) directory: PathBuf,
    /// Time that one sample covers.
    pub(super) resolution: u64,
    /// Time that one file covers.
    pub(super) period: u64,
    /// Limits for the age of the samples, and for the size of all files.
    pub(super) max_age: u64,
    pub(super) max_bytes: u64,
}

/// Sample that is not decoded yet.
struct Frame<'a> {
    start: u64,
    message: &'a [u8],
}

/// Returns the frames of a file up to the first damaged frame, and the length of this intact part in bytes.
/// The length is 0 if the header is invalid.
fn parse_frames(content: &[u8]) -> (Vec<Frame<'_>>, usize) {
    fn split_frame(rest: &[u8]) -> Option<(Frame<'_>, &[u8])> {
        let (length, rest) = rest.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let (start, message) = payload.split_first_chunk()?;
        let frame = Frame { start: u64::from_le_bytes(*start), message };
        (crc32fast::hash(payload) == u32::from_le_bytes(*checksum)).then_some((frame, rest))
    }
    let Some(mut rest) = content.strip_prefix(HEADER) else { return (Vec::new(), 0) };
    let mut frames = Vec::new();
    while let Some((frame, after)) = split_frame(rest) {
        frames.push(frame);
        rest = after;
    }
    (frames, content.len() - rest.len())
}

impl SampleFiles {
    /// Appends a sample to its file durably. A damaged end of the file is cut off first.
    pub(super) fn append(&self, sample: &Sample) -> io::Result<()> {
        let path = self.directory.join(align(sample.start, self.period).to_string());
        let (_, intact_length) = parse_frames(&if_exists(fs::read(&path))?.unwrap_or_default());
        let is_new_file = intact_length == 0;
        let payload = [&sample.start.to_le_bytes()[..], &sample.encode_to_vec()].concat();
        let payload_length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let header: &[u8] = if is_new_file { HEADER } else { &[] };
        let added =
            [header, &payload_length.to_le_bytes(), &crc32fast::hash(&payload).to_le_bytes(), &payload]
                .concat();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        file.set_len(intact_length as u64)?;
        file.write_all_at(&added, intact_length as u64)?;
        file.sync_data()?;
        if is_new_file { sync_parent(&path) } else { Ok(()) }
    }

    /// Returns the start of each file's period with its path, oldest first.
    fn list(&self) -> Vec<(u64, PathBuf)> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut files: Vec<(u64, PathBuf)> = entries
            .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
            .collect();
        files.sort_unstable();
        files
    }

    /// Calls `visit` with each readable sample that starts in a range.
    pub(super) fn read(&self, range: &Range<u64>, visit: &mut dyn FnMut(Sample)) {
        for (start, path) in self.list() {
            if start < range.end && start.saturating_add(self.period) > range.start {
                let content = fs::read(path).unwrap_or_default();
                let (frames, _) = parse_frames(&content);
                for frame in frames {
                    if range.contains(&frame.start)
                        && let Ok(sample) = Sample::decode(frame.message)
                    {
                        visit(sample);
                    }
                }
            }
        }
    }

    /// Returns the end of the newest sample; 0 if there is none. Samples after `now` are from a wrong clock,
    /// and do not count.
    pub(super) fn find_end(&self, now: u64) -> u64 {
        let newest = self.list().into_iter().rev().find_map(|(_, path)| {
            let content = fs::read(path).ok()?;
            parse_frames(&content).0.iter().map(|frame| frame.start).filter(|start| *start <= now).max()
        });
        newest.map_or(0, |start| align(start, self.resolution) + self.resolution)
    }

    /// Deletes the files that exceed a limit. Files dated in the future are only subject to the size limit,
    /// because a machine without a battery starts with a clock in the past.
    pub(super) fn prune(&self, now: u64) -> io::Result<()> {
        let mut files = self.list();
        let mut total_bytes = 0;
        // Files are kept in this order until the size limit is reached: the newest first, and files from the
        // future last.
        files.sort_by_key(|(start, _)| (*start > now, now.abs_diff(*start)));
        for (start, path) in files {
            total_bytes += fs::metadata(&path)?.len();
            let is_expired = start.saturating_add(self.period + self.max_age) <= now;
            if total_bytes > self.max_bytes || is_expired {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{Series, Subject, Value};
    use super::*;

    fn create_files(directory: &tempfile::TempDir) -> SampleFiles {
        let directory = directory.path().to_owned();
        SampleFiles { directory, resolution: 1, period: 10, max_age: 100, max_bytes: 1000 }
    }

    fn append(files: &SampleFiles, start: u64) {
        files.append(&Sample { start, millis: 1, series: Vec::new() }).unwrap();
    }

    fn list_starts(files: &SampleFiles) -> Vec<u64> {
        let mut starts = Vec::new();
        files.read(&(0..u64::MAX), &mut |sample| starts.push(sample.start));
        starts
    }

    #[test]
    fn a_power_loss_costs_only_the_sample_that_was_being_written() {
        let directory = tempfile::tempdir().unwrap();
        let files = create_files(&directory);
        let path = directory.path().join("0");
        append(&files, 1);
        let synced = fs::read(&path).unwrap().len();
        append(&files, 2);
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            // The file may have got its new size without the data.
            for size in [length, whole.len()] {
                let mut damaged = whole[..length].to_vec();
                damaged.resize(size, 0);
                fs::write(&path, damaged).unwrap();
                append(&files, 3);
                assert_eq!(
                    list_starts(&files),
                    if length < synced { vec![3] } else { vec![1, 3] },
                    "{length}"
                );
            }
        }
    }

    #[test]
    fn the_first_format_is_readable_and_an_unknown_one_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let files = create_files(&directory);
        let first: &[u8] = b"wharf history 1\n\
            \x2d\x00\x00\x00\xeb\x42\x01\x0f\x05\x00\x00\x00\x00\x00\x00\x00\x08\x05\x10\x3c\x1a\x1f\
            \x0a\x0c\x08\x02\x12\x01\x61\x1a\x03\x61\x2f\x62\x20\x04\x12\x0f\x0a\x0d\x07\x00\x00\x00\
            \x00\x00\x08\x00\x00\x00\x00\x00\x09";
        fs::write(directory.path().join("0"), first).unwrap();
        fs::write(directory.path().join("10"), [&b"wharf history 2\n"[..], &first[HEADER.len()..]].concat())
            .unwrap();
        let mut samples = Vec::new();
        files.read(&(0..20), &mut |sample| samples.push(sample));
        let subject = Subject {
            kind: 2,
            stack: "a".to_owned(),
            name: "a/b".to_owned(),
            created: 4,
            replica: String::new(),
        };
        let totals = [(Value::CpuMicros, 7), (Value::Restarts, 8), (Value::SlowRequests, 9)].into();
        assert_eq!(samples, [Sample { start: 5, millis: 60, series: vec![Series { subject, totals }] }]);
    }

    #[test]
    fn files_are_limited_in_age_and_size() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = create_files(&directory);
        [5, 15, 25, 115, 900].into_iter().for_each(|start| append(&files, start));
        files.prune(119).unwrap();
        assert_eq!((list_starts(&files), files.find_end(119)), (vec![15, 25, 115, 900], 116));
        files.max_bytes = 2 * fs::metadata(directory.path().join("10")).unwrap().len();
        files.prune(119).unwrap();
        assert_eq!(list_starts(&files), [25, 115]);
    }
}
