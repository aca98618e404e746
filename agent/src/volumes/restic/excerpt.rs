//! Gets single files or directories from a backup. Paths are those within the backup, such as `/_data/a`.

use std::path::Path;

use anyhow::Result;
use serde::Deserialize;

use super::Restic;

/// Line in the output of `restic ls`. Only files have a size.
#[derive(Deserialize)]
struct Entry {
    #[serde(default)]
    size: u64,
}

impl Restic {
    /// Returns the size of the files at and below a path.
    pub(crate) async fn measure_excerpt(&self, id: &str, path: &str) -> Result<u64> {
        let args = ["ls", "--json", "--no-lock", "--recursive", "--", id, path];
        let output = self.launcher.run(&args, /* directory */ None).await?;
        let entries =
            output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Entry>(line).ok());
        Ok(entries.fold(0, |sum, entry| entry.size.saturating_add(sum)))
    }

    /// Restores the files at and below a path in `directory`, with their parents. A path that the backup
    /// lacks is no error.
    pub(crate) async fn download_excerpt(&self, id: &str, path: &str, directory: &Path) -> Result<()> {
        // restic reads the path as a pattern.
        let mut include = "--include=".to_owned();
        for character in path.chars() {
            if matches!(character, '\\' | '*' | '?' | '[' | ']') {
                include.push('\\');
            }
            include.push(character);
        }
        let args = ["restore", "--no-lock", "--quiet", "--verify", "--target", ".", &include, "--", id];
        self.launcher.run(&args, Some(directory)).await?;
        Ok(())
    }
}
