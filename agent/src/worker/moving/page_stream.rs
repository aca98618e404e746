//! Shortens the pause of a live migration, by not writing unchanged memory to the disk.
//!
//! A move has two checkpoints: a first one, after which the container continues, and a last one, during which
//! it is paused. CRIU writes all memory each time, into files `pages-*.img`. For the last checkpoint, the
//! large files are replaced by named pipes. A thread reads each pipe, and stores only the pages that the
//! first checkpoint lacks. `pages.rs` then turns the result into an incremental checkpoint.
//!
//! CRIU writes the addresses of the pages only at the end, so a page is recognised by its content. It is
//! first compared with the page that follows the previous match in the first checkpoint, and otherwise looked
//! up by its hash.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

/// Least number of pages of a file that is received through a pipe. Each pipe needs a thread, which small
/// files are not worth. Tests use smaller files.
const MIN_STREAMED_PAGES: usize = if cfg!(test) { 460 } else { 4096 };
/// Size of a pipe in bytes, the largest that needs no privilege.
const PIPE_SIZE: i32 = 1 << 20;
/// Number of pages that are read at a time. They fit into the processor's cache.
const CHUNK_PAGES: usize = 64;

pub(super) fn page_size() -> usize {
    // SAFETY: the call takes no pointers.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs() as usize
}

/// File of pages, mapped into memory. Nobody else writes to it.
pub(super) struct PageFile {
    address: usize,
    length: usize,
}

impl PageFile {
    pub(super) fn map(file: &File) -> io::Result<Self> {
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        // The kernel refuses an empty range, so at least one byte is mapped.
        // SAFETY: the kernel chooses an unused address, and the descriptor is open.
        let address = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                length.max(1),
                libc::PROT_READ,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        if address == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(PageFile { address: address as usize, length })
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: the range is mapped as long as `self` lives, and the file is in a directory of the agent
        // and complete.
        unsafe { std::slice::from_raw_parts(self.address as *const u8, self.length) }
    }
}

impl Drop for PageFile {
    fn drop(&mut self) {
        // SAFETY: this is the range that `map` has got, and no slice of it outlives `self`.
        unsafe { libc::munmap(self.address as *mut libc::c_void, self.length.max(1)) };
    }
}

/// Content of one file `pages-*.img`, as a sequence of *runs* of consecutive pages. Each run is a range of
/// bytes in a mapped file.
pub(super) type Pages = Vec<(Arc<PageFile>, Range<usize>)>;

/// Memory of the first checkpoint.
pub(super) struct FirstPages {
    pub(super) directory: PathBuf,
    /// Files `pages-*.img`, by name.
    pub(super) files: BTreeMap<String, Arc<PageFile>>,
    /// For the large files: the offset of each page, by its hash.
    offsets: BTreeMap<String, HashMap<blake3::Hash, usize>>,
}

/// Pipes from which threads receive pages.
pub(super) struct Streams {
    streams: Vec<Stream>,
}

/// Pipe in place of one file of pages.
struct Stream {
    /// Name of the file.
    name: String,
    /// Keeps the pipe open until CRIU has ended.
    writer: File,
    thread: JoinHandle<io::Result<Pages>>,
}

impl FirstPages {
    /// Reads the checkpoint in `directory`. Blocks.
    pub(super) fn read(directory: &Path) -> io::Result<Arc<Self>> {
        let mut files = BTreeMap::new();
        let mut offsets = BTreeMap::new();
        let page_size = page_size();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.starts_with("pages-") {
                let file = PageFile::map(&File::open(directory.join(&name))?)?;
                let pages = file.bytes().chunks(page_size);
                if pages.len() >= MIN_STREAMED_PAGES {
                    let page_offsets = (0..).step_by(page_size);
                    offsets.insert(name.clone(), pages.map(blake3::hash).zip(page_offsets).collect());
                }
                files.insert(name, Arc::new(file));
            }
        }
        Ok(Arc::new(FirstPages { directory: directory.to_owned(), files, offsets }))
    }

    /// Creates a pipe in `directory` for each large file of pages, so that CRIU writes the last checkpoint
    /// into them. Starts a thread that reads each pipe.
    pub(super) fn listen(self: &Arc<Self>, directory: &Path) -> io::Result<Streams> {
        let mut streams = Vec::new();
        for name in self.offsets.keys() {
            let path = directory.join(name);
            mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            // A pipe that is opened for both reading and writing does not wait for its other end.
            let writer = File::options().read(true).write(true).open(&path)?;
            // A smaller pipe is only slower.
            let _ = fcntl(&writer, FcntlArg::F_SETPIPE_SZ(PIPE_SIZE));
            let first_pages = self.clone();
            let file_name = name.clone();
            let mut pipe = File::open(&path)?;
            let new_pages = tempfile::tempfile_in(directory)?;
            let receive = move || -> io::Result<Pages> {
                let received = first_pages.receive(&file_name, &mut pipe, &new_pages);
                // After an error, the rest is discarded, or CRIU would wait for room in the pipe forever.
                io::copy(&mut pipe, &mut io::sink())?;
                received
            };
            let thread = std::thread::Builder::new().name("pages".into()).spawn(receive)?;
            streams.push(Stream { name: name.clone(), writer, thread });
        }
        Ok(Streams { streams })
    }

    /// Reads the pages of the file `name` from `pipe`. Pages that the first checkpoint lacks are appended to
    /// `new_pages`. Returns where each run of pages is found.
    fn receive(&self, name: &str, pipe: &mut File, new_pages: &File) -> io::Result<Pages> {
        let (first_file, offsets) =
            self.files.get(name).zip(self.offsets.get(name)).ok_or(io::ErrorKind::NotFound)?;
        let page_size = page_size();
        let mut matcher = PageMatcher {
            first_bytes: first_file.bytes(),
            offsets,
            expected_offset: 0,
            new_pages: BufWriter::new(new_pages),
            new_length: 0,
            runs: Vec::new(),
        };
        let mut chunk = Vec::with_capacity(CHUNK_PAGES * page_size);
        while pipe.take((CHUNK_PAGES * page_size) as u64).read_to_end(&mut chunk)? > 0 {
            matcher.add_chunk(&chunk, page_size)?;
            chunk.clear();
        }
        matcher.new_pages.flush()?;
        let new_file = Arc::new(PageFile::map(new_pages)?);
        let locate = |run: Run| match run.source {
            Source::FirstCheckpoint => (first_file.clone(), run.range),
            Source::NewPages => (new_file.clone(), run.range),
        };
        Ok(matcher.runs.into_iter().map(locate).collect())
    }
}

/// File that has the content of a received page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    FirstCheckpoint,
    NewPages,
}

/// Received pages that are consecutive in one file.
struct Run {
    source: Source,
    /// Range of bytes in that file.
    range: Range<usize>,
}

/// Finds the received pages of one file in the first checkpoint, and stores those that it does not find.
///
/// If the first checkpoint has the pages `A B C D`, and `A B X D` is received, there are three runs: `A B` in
/// the first checkpoint, `X` in the new pages, and `D` in the first checkpoint.
struct PageMatcher<'a> {
    /// The file in the first checkpoint.
    first_bytes: &'a [u8],
    /// Offset of each page in `first_bytes`, by its hash.
    offsets: &'a HashMap<blake3::Hash, usize>,
    /// Offset in `first_bytes` at which the next page is most likely found.
    expected_offset: usize,
    new_pages: BufWriter<&'a File>,
    /// Number of bytes in `new_pages`.
    new_length: usize,
    runs: Vec<Run>,
}

impl PageMatcher<'_> {
    /// Adds the next received pages.
    fn add_chunk(&mut self, chunk: &[u8], page_size: usize) -> io::Result<()> {
        // Most chunks are unchanged as a whole, and need only one comparison.
        if self.is_at_expected_offset(chunk) {
            self.add_known(self.expected_offset, chunk.len());
            return Ok(());
        }
        for page in chunk.chunks(page_size) {
            if self.is_at_expected_offset(page) {
                self.add_known(self.expected_offset, page.len());
            } else if let Some(&offset) = self.offsets.get(&blake3::hash(page)) {
                self.add_known(offset, page.len());
            } else {
                self.add_new(page)?;
            }
        }
        Ok(())
    }

    fn is_at_expected_offset(&self, pages: &[u8]) -> bool {
        self.first_bytes.get(self.expected_offset..self.expected_offset + pages.len()) == Some(pages)
    }

    /// Adds `length` bytes that the first checkpoint has at `offset`.
    fn add_known(&mut self, offset: usize, length: usize) {
        self.add_run(Source::FirstCheckpoint, offset..offset + length);
        self.expected_offset = offset + length;
    }

    /// Stores a page that the first checkpoint lacks.
    fn add_new(&mut self, page: &[u8]) -> io::Result<()> {
        self.new_pages.write_all(page)?;
        let start = self.new_length;
        self.add_run(Source::NewPages, start..start + page.len());
        self.new_length += page.len();
        // The page has probably replaced the expected one, so that one is skipped.
        self.expected_offset += page.len();
        Ok(())
    }

    /// Extends the last run if `range` continues it, and otherwise begins a new run.
    fn add_run(&mut self, source: Source, range: Range<usize>) {
        match self.runs.last_mut() {
            Some(last) if last.source == source && last.range.end == range.start => {
                last.range.end = range.end;
            }
            _ => self.runs.push(Run { source, range }),
        }
    }
}

impl Streams {
    /// Returns the received pages by the names of their files. CRIU must have ended. Blocks.
    pub(super) fn finish(self) -> io::Result<BTreeMap<String, Pages>> {
        let finish = |Stream { name, writer, thread }| {
            // Without any writer, the thread reads the end of the pipe.
            drop(writer);
            Ok((name, thread.join().map_err(|_| io::Error::other("cannot receive the container's memory"))??))
        };
        self.streams.into_iter().map(finish).collect()
    }
}

/// Removes the pipes that a killed agent has left. CRIU may wait for a reader of one, and keeps the container
/// paused meanwhile.
pub(super) fn close_leftovers(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_fifo()) {
            // While this reader exists, CRIU can open the pipe. Its next write then fails.
            let _reader = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(entry.path());
            // The whole directory is deleted later.
            let _ = fs::remove_file(entry.path());
        }
    }
}
