//! Restores single files of a backup, for a restore point that has no copies of them.

use std::path::Path;

use anyhow::Result;

use super::Restic;

/// Length of the patterns of one command, well below the kernel's limit for its arguments.
const MAX_PATTERNS_LENGTH: usize = 96 << 10;

impl Restic {
    /// Restores at least the files with these relative paths to `directory`, as far as the backup has them.
    pub(crate) async fn download_files(&self, id: &str, paths: &[Vec<u8>], directory: &Path) -> Result<()> {
        for options in create_options(paths) {
            let mut args = vec!["restore", "--no-lock", "--quiet", "--target", "."];
            args.extend(options.iter().map(String::as_str));
            args.extend(["--", id]);
            self.launcher.run(&args, Some(directory)).await?;
        }
        Ok(())
    }
}

/// Returns the options that select the paths, for as many commands as they need.
fn create_options(paths: &[Vec<u8>]) -> Vec<Vec<String>> {
    let mut commands: Vec<Vec<String>> = Vec::new();
    let mut length = 0;
    for path in paths {
        let option = format!("--include=/{}", create_pattern(path));
        length += option.len();
        match commands.last_mut() {
            Some(options) if length <= MAX_PATTERNS_LENGTH => options.push(option),
            _ => {
                length = option.len();
                commands.push(vec![option]);
            }
        }
    }
    commands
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
