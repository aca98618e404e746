//! Sorted names of the objects in a directory. The names of large directories stay in memory until the
//! directory changes, so that reading a long list in pages does not read the whole directory for each page.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use wharf_files::if_exists;

use super::{age, layout};

/// Number of names from which on a directory is large.
const MIN_KEPT_NAMES: usize = 1000;
/// Maximum number of names in memory. Each uses about 50 bytes.
const MAX_KEPT_NAMES: usize = 200_000;
/// Age of a directory's last change from which on its names are kept. File systems round times, so a further
/// change right after the last one may not change the time of modification.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// Names of large directories, the latest one last.
#[derive(Default)]
pub(super) struct DirectoryNames(Mutex<Vec<Arc<Listing>>>);

struct Listing {
    directory: PathBuf,
    modified: SystemTime,
    names: Vec<String>,
}

impl DirectoryNames {
    /// Returns the first `limit` names after `after`, in byte order. A missing directory is empty.
    pub(super) fn read(
        &self,
        directory: &Path,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<String>> {
        let started = SystemTime::now();
        let Some(metadata) = if_exists(fs::metadata(directory))? else { return Ok(Vec::new()) };
        let modified = metadata.modified()?;
        let is_current =
            |listing: &&Arc<Listing>| listing.directory == directory && listing.modified == modified;
        let known = self.0.lock().iter().find(is_current).map(Arc::clone);
        if let Some(listing) = known {
            return Ok(listing.page(after, limit));
        }
        let listing = Listing { directory: directory.to_owned(), modified, names: read_names(directory)? };
        let page = listing.page(after, limit);
        if age(modified, started) >= SETTLED_AFTER {
            self.keep(listing);
        }
        Ok(page)
    }

    fn keep(&self, listing: Listing) {
        let mut kept = self.0.lock();
        kept.retain(|other| other.directory != listing.directory);
        if (MIN_KEPT_NAMES..=MAX_KEPT_NAMES).contains(&listing.names.len()) {
            kept.push(Arc::new(listing));
        }
        while kept.iter().map(|listing| listing.names.len()).sum::<usize>() > MAX_KEPT_NAMES {
            kept.remove(0);
        }
    }
}

impl Listing {
    fn page(&self, after: Option<&str>, limit: usize) -> Vec<String> {
        let start = after.map_or(0, |after| self.names.partition_point(|name| name.as_str() <= after));
        self.names[start..].iter().take(limit).cloned().collect()
    }
}

/// Reads the names of all objects in a directory. Unlike `object_store`, it does not read the metadata of
/// each file.
fn read_names(directory: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = if_exists(fs::read_dir(directory))? else { return Ok(Vec::new()) };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !layout::is_incomplete(&name) {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn pages_contain_the_changes_of_a_large_directory() {
        let dir = tempfile::tempdir().unwrap();
        let create = |number: usize| File::create(dir.path().join(format!("t{number:05}"))).unwrap();
        for number in 0..2 * MIN_KEPT_NAMES {
            create(2 * number);
        }
        let set_time = |seconds: u64| {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            File::open(dir.path()).unwrap().set_modified(time).unwrap();
        };
        set_time(1);
        let names = DirectoryNames::default();
        let read = |after: &str| names.read(dir.path(), Some(after), 2).unwrap();
        assert_eq!(read("t00002"), ["t00004", "t00006"]);
        assert_eq!(names.0.lock().len(), 1);
        assert_eq!(read("t00003"), ["t00004", "t00006"]);
        create(5);
        // The directory may change again in the same moment, so its names are read each time.
        assert_eq!(read("t00002"), ["t00004", "t00005"]);
        create(3);
        assert_eq!(read("t00002"), ["t00003", "t00004"]);
        set_time(2);
        assert_eq!(read("t03997"), ["t03998"]);
        assert_eq!(read("t03998"), [""; 0]);
        assert_eq!(names.0.lock().len(), 1, "the previous names are forgotten");
        assert_eq!(names.read(&dir.path().join("missing"), None, 2).unwrap(), [""; 0]);
    }
}
