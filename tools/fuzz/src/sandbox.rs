//! Unpacks archives in a temporary directory, and checks that nothing outside their root changes.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use walkdir::WalkDir;
use wharf_image::rootfs::file_copy::{self, NameMapping, Ownership, Root};
use wharf_image::rootfs::unpack::{UnpackLimits, unpack_layer};

/// Maximum number of entries and size in bytes. They are low, so that every input is quick.
const LIMITS: UnpackLimits = UnpackLimits { entries: 300, bytes: 4 << 20 };

thread_local! {
    /// Directory that is reused for the next input, because creating one takes longer than unpacking most
    /// archives.
    static SANDBOX: RefCell<Option<Sandbox>> = const { RefCell::new(None) };
}

/// Temporary directory with the directory `root`, into which archives are unpacked, and with files beside it
/// that no archive may change. Its directory `low` is the lower layer.
struct Sandbox {
    directory: TempDir,
    /// Result of [`read_state`] before the first archive.
    initial_state: Vec<String>,
}

/// Unpacks the archive as a layer, and as copied files.
#[allow(clippy::expect_used, reason = "the fuzzer cannot continue if the disk fails")]
pub fn unpack(tar: &[u8]) {
    SANDBOX.with_borrow_mut(|slot| {
        let sandbox = slot.get_or_insert_with(Sandbox::new);
        let root = sandbox.directory.path().join("root");
        let clear_root = || wharf_image::remove_tree(&root).and_then(|()| fs::create_dir(&root));
        let mut cleared = clear_root();
        let _ = unpack_layer(tar, &root, &[sandbox.directory.path().join("low")], LIMITS);
        sandbox.check("a layer");
        // Unpacking copied files has no limits, and the content of a compressed archive could have any size.
        if !is_compressed(tar) {
            cleared = cleared.and_then(|()| clear_root());
            // The files are unpacked into the root itself (the empty path), and keep their names.
            let target = Root::open_directory(&root).expect("open the root");
            let _ =
                file_copy::unpack(tar, &target, b"", &NameMapping::AddPrefix(Vec::new()), Ownership::Archive);
            sandbox.check("copied files");
        }
        if cleared.is_err() {
            // The next input gets a new directory.
            *slot = None;
        }
    });
}

/// Returns whether the bytes start like a gzip or zstd stream.
fn is_compressed(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x1f, 0x8b]) || bytes.starts_with(&[0x28, 0xb5, 0x2f, 0xfd])
}

impl Sandbox {
    #[allow(clippy::expect_used, reason = "the fuzzer cannot continue if the disk fails")]
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("create a directory");
        for name in ["root", "low", "outside"] {
            fs::create_dir(directory.path().join(name)).expect("create a directory");
        }
        for (name, text) in [("secret", "secret"), ("outside/file", "file"), ("low/base", "base")] {
            fs::write(directory.path().join(name), text).expect("write a file");
        }
        let initial_state = read_state(directory.path());
        Sandbox { directory, initial_state }
    }

    /// Panics if a file outside the root has changed. `content` names what was unpacked.
    fn check(&self, content: &str) {
        let state = read_state(self.directory.path());
        assert_eq!(state, self.initial_state, "unpacking {content} changed a file outside the root");
    }
}

/// Returns the metadata and content of all files outside the root.
#[allow(clippy::expect_used, reason = "a missing file is a failed check")]
fn read_state(directory: &Path) -> Vec<String> {
    let root: PathBuf = directory.join("root");
    let entries = WalkDir::new(directory).sort_by_file_name().into_iter().filter_entry(|e| e.path() != root);
    let describe = |entry: walkdir::Result<walkdir::DirEntry>| {
        let entry = entry.expect("list the files outside the root");
        let metadata = entry.metadata().expect("read the metadata");
        let content =
            if metadata.is_file() { fs::read(entry.path()).expect("read the file") } else { Vec::new() };
        let attributes = (metadata.mode(), metadata.uid(), metadata.gid(), metadata.nlink(), metadata.ino());
        // The root is created again for each archive, which changes the time of its parent directory.
        let time = if entry.depth() == 0 { 0 } else { metadata.mtime_nsec() };
        format!("{} {attributes:?} {time} {content:?}", entry.path().display())
    };
    entries.map(describe).collect()
}
