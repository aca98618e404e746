//! Checks that every source file starts with a module comment, is not too long, has no code examples in its
//! comments, and no tests that never run.

use anyhow::{Context, Result};
use cargo_metadata::{Metadata, TargetKind};
use std::{
    fs,
    path::{Path, PathBuf},
};
use walkdir::WalkDir;

/// Maximum length of a source file. Most files have fewer than 300 lines.
const MAX_LINES: usize = 650;
/// Maximum width of a comment: `max_width` of rustfmt, which does not wrap comments.
const MAX_COMMENT_WIDTH: usize = 110;
/// Start of a module with unit tests.
const UNIT_TESTS: &str = "#[cfg(test)]";

/// Returns a message for each problem.
pub fn check(metadata: &Metadata, root: &Path) -> Result<Vec<String>> {
    let mut problems = find_ignored_tests(metadata)?;
    for file in find_rust_files(root)? {
        let text = read(&file)?;
        let path = file.strip_prefix(root).unwrap_or(&file).display();
        if !text.trim_start().starts_with("//!") {
            problems.push(format!(
                "{path}: does not start with a //! comment; describe the module's purpose in one"
            ));
        }
        let lines = text.lines().count();
        if lines > MAX_LINES {
            problems.push(format!("{path}: {lines} lines, the maximum is {MAX_LINES}; split the file"));
        }
        for line in list_wide_comments(&text) {
            problems.push(format!("{path}:{line}: wrap this comment at {MAX_COMMENT_WIDTH} columns"));
        }
        if let Some(line) = find_code_example(&text) {
            problems.push(format!(
                "{path}:{line}: the tests do not run examples in comments; write a test, or start the block with ```text"
            ));
        }
    }
    Ok(problems)
}

/// Returns the numbers of the comment lines that are too wide. Rows of tables cannot be wrapped.
fn list_wide_comments(text: &str) -> impl Iterator<Item = usize> {
    text.lines().zip(1..).filter_map(|(line, number)| {
        let comment = line.trim_start().strip_prefix("//")?;
        let is_table_row = comment.ends_with('|') || comment.contains("    ");
        (line.chars().count() > MAX_COMMENT_WIDTH && !is_table_row).then_some(number)
    })
}

/// Returns a message for each file with unit tests of a library or program that `cargo test` skips
/// (`test = false`).
fn find_ignored_tests(metadata: &Metadata) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for target in metadata.packages.iter().flat_map(|package| &package.targets).filter(|target| !target.test)
    {
        let main_file = target.src_path.as_std_path();
        let files = match (target.kind.contains(&TargetKind::Lib), main_file.parent()) {
            (true, Some(directory)) => find_rust_files(directory)?,
            _ => vec![main_file.to_owned()],
        };
        for file in files {
            if read(&file)?.contains(UNIT_TESTS) {
                problems.push(format!(
                    "{}: its tests never run, because Cargo.toml has `test = false`; move them to the directory tests",
                    file.display()
                ));
            }
        }
    }
    Ok(problems)
}

/// Returns the number of the first line of a code block in the documentation, unless it is marked as text.
/// `cargo test` would compile each such block as a program, and needs minutes for all crates. `example!` in
/// `crates/clients/client/src/lib.rs` shows how to include an example that a test runs.
fn find_code_example(text: &str) -> Option<usize> {
    let lines = text.lines().map(str::trim_start);
    let comments = lines.zip(1..).filter(|(line, _)| line.starts_with("///") || line.starts_with("//!"));
    // Every second fence ends a block.
    let mut fences =
        comments.filter_map(|(line, number)| Some((line[3..].trim().strip_prefix("```")?, number)));
    std::iter::from_fn(|| {
        let start = fences.next();
        fences.next();
        start
    })
    .find(|(language, _)| *language != "text")
    .map(|(_, number)| number)
}

/// Returns the Rust files below `directory`, without build output and hidden directories.
pub fn find_rust_files(directory: &Path) -> Result<Vec<PathBuf>> {
    find_files(directory, "rs")
}

/// Returns the files with this extension below `directory`, without build output and hidden directories.
pub fn find_files(directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    // The name `.` is the name of the current directory, which is not hidden.
    let is_ignored = |name: &str| name == "target" || (name.starts_with('.') && name.len() > 1);
    let mut files = Vec::new();
    for entry in WalkDir::new(directory)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(|entry| !is_ignored(&entry.file_name().to_string_lossy()))
    {
        let entry = entry.with_context(|| format!("cannot list {}", directory.display()))?;
        if entry.path().extension().is_some_and(|found| found == extension) {
            files.push(entry.into_path());
        }
    }
    Ok(files)
}

/// Returns the text of a file.
pub fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}
