//! Restores single files of a backup, for a restore point whose shared files have changed.

use std::path::Path;

use anyhow::Result;

use super::Restic;

/// Length of the patterns of one command, well below the kernel's limit for its arguments.
const MAX_PATTERNS_LENGTH: usize = 96 << 10;

impl Restic {
    /// Restores at least the files with these relative paths to `directory`, as far as the backup has them.
    pub(crate) async fn download_files(&self, id: &str, paths: &[Vec<u8>], directory: &Path) -> Result<()> {
        let mut options = paths.iter().map(|path| format!("--include=/{}", create_pattern(path))).peekable();
        while options.peek().is_some() {
            let mut args = Vec::from(["restore", "--no-lock", "--quiet", "--target", "."].map(str::to_owned));
            let mut length = 0;
            while length < MAX_PATTERNS_LENGTH
                && let Some(option) = options.next()
            {
                length += option.len();
                args.push(option);
            }
            args.extend(["--".to_owned(), id.to_owned()]);
            let args = Vec::from_iter(args.iter().map(String::as_str));
            self.launcher.run(&args, Some(directory)).await?;
        }
        Ok(())
    }
}

/// Returns a pattern that matches a path. Names need not be UTF-8, so unusual characters match any character.
fn create_pattern(path: &[u8]) -> String {
    let mut pattern = String::new();
    for chunk in path.utf8_chunks() {
        let is_plain = |c: char| c.is_alphanumeric() || "/-_.".contains(c);
        pattern.extend(chunk.valid().chars().map(|c| if is_plain(c) { c } else { '?' }));
        pattern.extend(chunk.invalid().iter().map(|_| '?'));
    }
    pattern
}
