//! Files in memory, and helpers for tests of the loader.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use wharf_compose::{FileSource, LoadInput, Loaded, Project, load};

/// Files by absolute path.
pub struct Files(BTreeMap<PathBuf, Vec<u8>>);

impl Files {
    /// Creates files below `/work`.
    pub fn new<const N: usize>(files: [(&str, &str); N]) -> Self {
        let file = |(path, text): (&str, &str)| (Path::new("/work").join(path), text.as_bytes().to_vec());
        Files(files.into_iter().map(file).collect())
    }

    /// Creates a Compose file from any bytes.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Files(BTreeMap::from([(PathBuf::from("/work/compose.yaml"), bytes.to_vec())]))
    }
}

impl FileSource for Files {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// Returns the input for files below `/work`.
pub fn create_input(files: &[&str]) -> LoadInput {
    LoadInput {
        files: files.iter().map(PathBuf::from).collect(),
        working_dir: PathBuf::from("/work"),
        environment: BTreeMap::from([("HOME".to_owned(), "/home/me".to_owned())]),
        ..LoadInput::default()
    }
}

/// Loads the files. Returns the diagnostics as text if there are errors.
pub fn load_all(files: &Files, names: &[&str]) -> Result<Loaded, String> {
    load(&create_input(names), files).map_err(|diagnostics| diagnostics.to_string())
}

/// Loads a valid Compose file.
pub fn load_project(text: &str) -> Project {
    match load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"]) {
        Ok(loaded) => loaded.project,
        Err(diagnostics) => panic!("{diagnostics}\n{text}"),
    }
}

/// Returns the diagnostics of an invalid Compose file.
pub fn load_diagnostics(text: &str) -> String {
    match load_all(&Files::new([("compose.yaml", text)]), &["compose.yaml"]) {
        Ok(_) => panic!("loads, but should not:\n{text}"),
        Err(diagnostics) => diagnostics,
    }
}
