//! Log drivers that write files and rotate them by size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;
use wharf_files::if_exists;

use super::Driver;
use crate::layout::LogConfig;
use crate::logs::{
    JSON_FILE, Stream, archive, compressed_file_name, frame, json, parse_file_name, plain_file_name,
};
use crate::shim::process::{fork_child, wait_for};

/// Log file that entries are appended to.
struct LogFile {
    file: File,
    /// Size of the complete entries in bytes.
    size: u64,
    /// Buffer in which an entry is encoded.
    entry: Vec<u8>,
}

impl LogFile {
    /// Opens a file, which an earlier start of the container may have written. A power failure can leave an
    /// incomplete entry at its end, which would make the next entries unreadable. So the file is truncated to
    /// the length of its complete entries, which `complete_length` calculates from the file and its size.
    fn open(path: &Path, complete_length: impl FnOnce(&File, u64) -> io::Result<u64>) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
        let mut size = file.metadata()?.len();
        let complete = if size > 0 { complete_length(&file, size)? } else { 0 };
        if complete < size {
            file.set_len(complete)?;
            size = complete;
        }
        Ok(Self { file, size, entry: Vec::new() })
    }

    /// Appends the entry written by `encode`, completely or not at all. `encode` gets an empty buffer and the
    /// position of the entry in the file.
    fn append(&mut self, encode: impl FnOnce(&mut Vec<u8>, u64)) -> io::Result<()> {
        self.entry.clear();
        encode(&mut self.entry, self.size);
        match self.file.write_all(&self.entry) {
            Ok(()) => {
                self.size += self.entry.len() as u64;
                Ok(())
            }
            Err(error) => {
                // An incomplete entry would also make the next one unreadable.
                self.file.set_len(self.size)?;
                Err(error)
            }
        }
    }
}

/// Docker's `json-file` driver.
pub(super) struct JsonFile {
    config: LogConfig,
    path: PathBuf,
    file: LogFile,
}

impl JsonFile {
    pub(super) fn open(config: &LogConfig) -> io::Result<Self> {
        let path = config.dir.join(JSON_FILE);
        Ok(Self { config: config.clone(), file: LogFile::open(&path, json::complete_length)?, path })
    }

    /// Renames `json.log.N` to `json.log.N+1`, oldest first, and `json.log` to `json.log.1`. The first rename
    /// overwrites the oldest file that is kept. If only one file is kept, it is emptied instead.
    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |n: u32| {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".{n}"));
            PathBuf::from(name)
        };
        let max_rotated = self.config.options.max_files.max(1) - 1;
        if max_rotated == 0 {
            self.file.file.set_len(0)?;
            self.file.size = 0;
            return Ok(());
        }
        for n in (1..max_rotated).rev() {
            if_exists(fs::rename(numbered(n), numbered(n + 1)))?;
        }
        if_exists(fs::rename(&self.path, numbered(1)))?;
        self.file = LogFile::open(&self.path, json::complete_length)?;
        Ok(())
    }
}

impl Driver for JsonFile {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        if self.config.options.max_size.is_some_and(|max| self.file.size >= max) {
            self.rotate()?;
        }
        let attrs = &self.config.options.attrs;
        self.file.append(|out, _| json::encode(out, stream, line, attrs, at))
    }
}

/// Driver `local`. A child process compresses full files.
pub(super) struct LocalFile {
    config: LogConfig,
    /// Number of the current file.
    number: u64,
    file: LogFile,
    /// Process that compresses the last full file.
    compression: Option<Pid>,
}

impl LocalFile {
    pub(super) fn open(config: &LogConfig) -> io::Result<Self> {
        // A container that is started again continues its log.
        let entries = fs::read_dir(&config.dir)?;
        let existing = entries.flatten().filter_map(|entry| parse_file_name(entry.file_name().to_str()?));
        // A compressed file is complete, so the log continues in the next one.
        let writable =
            existing.map(|(number, is_compressed)| if is_compressed { number + 1 } else { number });
        let number = writable.max().unwrap_or(1);
        let file = LogFile::open(&config.dir.join(plain_file_name(number)), frame::complete_length)?;
        Ok(Self { config: config.clone(), number, file, compression: None })
    }

    /// Continues in a new file, removes the file that exceeds `max_files`, and compresses the full one.
    fn rotate(&mut self) -> io::Result<()> {
        let full = self.number;
        let next = self.config.dir.join(plain_file_name(full + 1));
        self.file = LogFile::open(&next, frame::complete_length)?;
        self.number = full + 1;
        let max_files = u64::from(self.config.options.max_files.max(1));
        // Files are numbered from 1. With `max_files` 3, starting file 7 keeps 5 to 7, and removes 4.
        if self.number > max_files {
            let removed = self.number - max_files;
            for name in [plain_file_name(removed), compressed_file_name(removed)] {
                if_exists(fs::remove_file(self.config.dir.join(name)))?;
            }
        }
        // If only one file is kept, the full file was removed above.
        if self.config.options.compress && max_files > 1 {
            self.compress_in_background(full);
        }
        Ok(())
    }

    /// Compresses a full file in the background. Only one file is compressed at a time, so a container that
    /// writes faster has to wait.
    fn compress_in_background(&mut self, number: u64) {
        if let Some(compression) = self.compression.take() {
            // The shim's main loop may have reaped the process already.
            let _ = wait_for(compression);
        }
        let plain = self.config.dir.join(plain_file_name(number));
        let compressed_path = self.config.dir.join(compressed_file_name(number));
        let compression = fork_child(|| {
            // Lowers the priority, because containers need the CPU more.
            // SAFETY: nice takes a plain number.
            unsafe { libc::nice(10) };
            // A file that cannot be compressed stays as it is, and is removed by rotation.
            match archive::compress(&plain, &compressed_path).and_then(|()| fs::remove_file(&plain)) {
                Ok(()) => 0,
                Err(_) => 1,
            }
        });
        self.compression = compression.ok();
    }
}

impl Driver for LocalFile {
    fn write(&mut self, stream: Stream, line: &[u8], at: u64) -> io::Result<()> {
        if self.config.options.max_size.is_some_and(|max| self.file.size >= max) {
            self.rotate()?;
        }
        self.file.append(|out, file_offset| frame::encode(out, file_offset, stream, line, at))
    }

    fn finish(&mut self) {
        if let Some(compression) = self.compression.take() {
            let _ = wait_for(compression);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::{Cursor, LogDriver, LogOptions, Start};

    fn config(dir: &Path, driver: LogDriver, max_size: u64, max_files: u32) -> LogConfig {
        let options = LogOptions { driver, max_size: Some(max_size), max_files, ..LogOptions::default() };
        LogConfig { dir: dir.to_owned(), options }
    }

    /// Returns the times of the last lines of a log.
    fn read_last(dir: &Path, lines: u64) -> Vec<u64> {
        let mut cursor = Cursor::open(dir, Start { tail: Some(lines), since: 0 }).unwrap();
        let mut times = Vec::new();
        loop {
            let entries = cursor.read().unwrap();
            if entries.is_empty() {
                return times;
            }
            times.extend(entries.iter().map(|entry| entry.at));
        }
    }

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = JsonFile::open(&config(dir.path(), LogDriver::JsonFile, 100, 3)).unwrap();
        for n in 0..20 {
            log.write(Stream::Stdout, format!("line number {n:02} of many\n").as_bytes(), n).unwrap();
        }
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        // A file is rotated when it has at least 100 bytes. These are two lines, so the files end with every
        // second line.
        assert!(read("json.log").contains("number 19"));
        assert!(read("json.log.1").contains("number 17"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_single_full_file_is_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = JsonFile::open(&config(dir.path(), LogDriver::JsonFile, 300, 1)).unwrap();
        for n in 0..50 {
            log.write(Stream::Stdout, format!("{n}\n").as_bytes(), n).unwrap();
        }
        let text = fs::read_to_string(dir.path().join(JSON_FILE)).unwrap();
        assert!(text.len() < 400 && text.lines().all(|l| l.starts_with('{')));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_container_that_is_started_again_continues_its_log() {
        for driver in [LogDriver::Local, LogDriver::JsonFile] {
            let dir = tempfile::tempdir().unwrap();
            let config = config(dir.path(), driver, 1000, 3);
            for start in 0..3 {
                let mut log: Box<dyn Driver> = match driver {
                    LogDriver::Local => Box::new(LocalFile::open(&config).unwrap()),
                    _ => Box::new(JsonFile::open(&config).unwrap()),
                };
                for n in 0..20 {
                    log.write(Stream::Stdout, b"a line\n", start * 100 + n).unwrap();
                }
                log.finish();
                if start < 2 {
                    // A power failure may leave an incomplete entry.
                    let files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
                    let newest = files.filter(|path| path.extension().is_some_and(|end| end == "log")).max();
                    let mut newest = OpenOptions::new().append(true).open(newest.unwrap()).unwrap();
                    newest.write_all(&[0; 50]).unwrap();
                }
            }
            // The last start wrote 20 lines. The 5 lines before them can still be read, despite the damaged
            // entry.
            assert_eq!(read_last(dir.path(), 25)[5..], (200..220).collect::<Vec<_>>(), "{driver}");
        }
    }

    #[test]
    fn full_local_files_are_compressed_and_the_oldest_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LocalFile::open(&config(dir.path(), LogDriver::Local, 100_000, 3)).unwrap();
        for n in 0..20_000u64 {
            log.write(Stream::Stdout, format!("line number {n} of many\n").as_bytes(), n).unwrap();
        }
        log.finish();
        let mut names: Vec<String> = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        let last = log.number;
        assert_eq!(
            names,
            [compressed_file_name(last - 2), compressed_file_name(last - 1), plain_file_name(last)],
            "{names:?}"
        );
        assert_eq!(read_last(dir.path(), 5_000), (15_000..20_000).collect::<Vec<_>>());
    }
}
