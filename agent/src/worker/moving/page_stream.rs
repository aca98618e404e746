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
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

/// Least number of pages of a file that is received through a pipe. Each pipe needs a thread.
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
        // The kernel maps no empty range.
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

/// Pages of one address space, in CRIU's order: runs of pages, each as a file and a range of bytes in it.
pub(super) type Pages = Vec<(Arc<PageFile>, std::ops::Range<usize>)>;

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
                    offsets.insert(
                        name.clone(),
                        pages.map(blake3::hash).zip((0..).step_by(page_size)).collect(),
                    );
                }
                files.insert(name, Arc::new(file));
            }
        }
        Ok(Arc::new(FirstPages { directory: directory.to_owned(), files, offsets }))
    }

    /// Creates pipes in the directory of the next checkpoint, where CRIU will write the large files of pages.
    pub(super) fn listen(self: &Arc<Self>, directory: &Path) -> io::Result<Streams> {
        let mut streams = Vec::new();
        for name in self.offsets.keys() {
            let path = directory.join(name);
            mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            // With both modes, the call does not wait for a reader.
            let writer = File::options().read(true).write(true).open(&path)?;
            // A smaller pipe is only slower.
            let _ = fcntl(&writer, FcntlArg::F_SETPIPE_SZ(PIPE_SIZE));
            let first = self.clone();
            let file = name.clone();
            let mut pipe = File::open(&path)?;
            let new_pages = tempfile::tempfile_in(directory)?;
            let receive = move || {
                let received = first.receive(&file, &mut pipe, &new_pages);
                // After an error, CRIU would wait for room in the pipe forever.
                io::copy(&mut pipe, &mut io::sink()).and(received)
            };
            let thread = std::thread::Builder::new().name("pages".into()).spawn(receive)?;
            streams.push(Stream { name: name.clone(), writer, thread });
        }
        Ok(Streams { streams })
    }

    /// Reads the pages of the file `name` from `pipe`. Pages that the first checkpoint lacks are appended to
    /// `new_pages`. Returns where each run of pages is found.
    fn receive(&self, name: &str, pipe: &mut File, new_pages: &File) -> io::Result<Pages> {
        let (first, offsets) =
            self.files.get(name).zip(self.offsets.get(name)).ok_or(io::ErrorKind::NotFound)?;
        let old = first.bytes();
        let page_size = page_size();
        let mut new = BufWriter::new(new_pages);
        // Runs of pages: whether they are in the first checkpoint, and their range in that file or in
        // `new_pages`.
        let mut runs: Vec<(bool, std::ops::Range<usize>)> = Vec::new();
        let mut chunk = Vec::with_capacity(CHUNK_PAGES * page_size);
        // Offset in the first checkpoint at which the next page is most likely found.
        let mut expected = 0;
        // Number of bytes in `new_pages`.
        let mut stored = 0;
        while pipe.take((CHUNK_PAGES * page_size) as u64).read_to_end(&mut chunk)? > 0 {
            let is_at = |offset: usize, pages: &[u8]| old.get(offset..offset + pages.len()) == Some(pages);
            // A chunk that is unchanged as a whole is handled in one piece. Other chunks are handled page by
            // page.
            let is_same = is_at(expected, &chunk);
            for pages in chunk.chunks(if is_same { chunk.len() } else { page_size }) {
                let found = if is_same || is_at(expected, pages) {
                    Some(expected)
                } else {
                    offsets.get(&blake3::hash(pages)).copied()
                };
                let start = found.unwrap_or(stored);
                if found.is_none() {
                    new.write_all(pages)?;
                    stored += pages.len();
                }
                expected = found.unwrap_or(expected) + pages.len();
                match runs.last_mut() {
                    Some((is_old, run)) if *is_old == found.is_some() && run.end == start => {
                        run.end += pages.len();
                    }
                    _ => runs.push((found.is_some(), start..start + pages.len())),
                }
            }
            chunk.clear();
        }
        new.flush()?;
        let new = Arc::new(PageFile::map(new_pages)?);
        let locate = |(is_old, run)| {
            let file = if is_old { first } else { &new };
            (file.clone(), run)
        };
        Ok(runs.into_iter().map(locate).collect())
    }
}

impl Streams {
    /// Returns the received pages by the names of their files. CRIU must have ended. Blocks.
    pub(super) fn finish(self) -> io::Result<BTreeMap<String, Pages>> {
        let finish = |Stream { name, writer, thread }| {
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
