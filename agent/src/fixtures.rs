//! Files that the real agents of feature levels 8 to 10 have stored. The READMEs in `tests/formats/fixtures`
//! describe them. If a test with them fails, fix the program, not the files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Copy of parts of an agent's directories, in `data` and `run`. `reset` has files that a reset has kept.
pub(crate) struct StoredNode(tempfile::TempDir);

impl StoredNode {
    pub(crate) fn unpack(level: u8) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive =
            format!("{}/../tests/formats/fixtures/level{level}/node.tar.gz", env!("CARGO_MANIFEST_DIR"));
        assert!(
            Command::new("tar").args(["-xf", &archive]).current_dir(&directory).status().unwrap().success()
        );
        StoredNode(directory)
    }

    /// Returns the files that match a pattern of the shell. Fails if there is none.
    pub(crate) fn list(&self, pattern: &str) -> Vec<PathBuf> {
        let script = format!("realpath -e {pattern}");
        let output = Command::new("sh").args(["-c", &script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().map(PathBuf::from).collect()
    }

    /// Returns the first of these files.
    pub(crate) fn find(&self, pattern: &str) -> PathBuf {
        self.list(pattern).remove(0)
    }

    /// Reads all of these files. Fails if `T` ignores a value, as it would after the renaming of a field.
    pub(crate) fn read_json<T: Serialize + DeserializeOwned>(&self, pattern: &str) -> Vec<T> {
        let read = |path: &PathBuf| {
            let bytes = fs::read(path).unwrap();
            let value: T = serde_json::from_slice(&bytes).unwrap();
            expect_kept(
                &serde_json::from_slice(&bytes).unwrap(),
                &serde_json::to_value(&value).unwrap(),
                path,
            );
            value
        };
        self.list(pattern).iter().map(read).collect()
    }
}

/// Checks that `written` has all that `stored` has. It may have further fields.
fn expect_kept(stored: &Value, written: &Value, place: &Path) {
    match (stored, written) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, field) in fields {
                expect_kept(field, &written[name], &place.join(name));
            }
        }
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            for (item, other) in items.iter().zip(others) {
                expect_kept(item, other, place);
            }
        }
        _ => assert_eq!(stored, written, "{}", place.display()),
    }
}
