//! Lists the names of the files in a directory in sorted pages. The listings of large directories are cached
//! until the directory's modification time changes, so that each page does not read the whole directory
//! again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use wharf_files::if_exists;

use super::{age, layout};

/// Minimum number of names in a cached listing.
const MIN_CACHED_NAMES: usize = 1000;
/// Maximum number of names in memory. Each uses about 50 bytes.
const MAX_CACHED_NAMES: usize = 200_000;
/// Minimum time since a directory's last change for its listing to be cached. File systems round times, so a
/// further change right after the last one may not change the modification time.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// Cache of the listings of large directories, from the oldest to the newest.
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
        let cached = self.0.lock().iter().find(is_current).map(Arc::clone);
        if let Some(listing) = cached {
            return Ok(listing.page(after, limit));
        }
        let listing = Listing { directory: directory.to_owned(), modified, names: read_names(directory)? };
        let page = listing.page(after, limit);
        if age(modified, started) >= SETTLED_AFTER {
            self.add_to_cache(listing);
        }
        Ok(page)
    }

    fn add_to_cache(&self, listing: Listing) {
        let mut cache = self.0.lock();
        cache.retain(|other| other.directory != listing.directory);
        if (MIN_CACHED_NAMES..=MAX_CACHED_NAMES).contains(&listing.names.len()) {
            cache.push(Arc::new(listing));
        }
        while cache.iter().map(|listing| listing.names.len()).sum::<usize>() > MAX_CACHED_NAMES {
            cache.remove(0);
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
        for number in 0..2 * MIN_CACHED_NAMES {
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
