//! Checks that Markdown pages are readable as text: prose has one width, and no cell of a table is a
//! paragraph.

use crate::{
    links::list_prose_lines,
    sources::{find_files, read},
};
use anyhow::Result;
use std::path::Path;

/// Longest line of prose, in characters.
const MAX_LINE: usize = 120;
/// Longest cell of a table, in characters.
const MAX_CELL: usize = 240;

/// Returns a message for each line or cell that is too long.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for page in find_files(root, "md")? {
        let name = page.strip_prefix(root).unwrap_or(&page).display();
        for (number, line) in list_prose_lines(&read(&page)?) {
            problems.extend(find_problem(line).map(|problem| format!("{name}:{number}: {problem}")));
        }
    }
    Ok(problems)
}

fn find_problem(line: &str) -> Option<String> {
    if line.trim_start().starts_with('|') {
        let longest = line.split(" | ").map(|cell| cell.chars().count()).max()?;
        return (longest > MAX_CELL).then(|| {
            format!("a cell has {longest} characters, the maximum is {MAX_CELL}; write a list or a paragraph")
        });
    }
    // Commands and long links cannot be wrapped.
    let can_wrap = !line.starts_with("    ") && line.trim().contains(' ');
    let width = line.chars().count();
    (can_wrap && width > MAX_LINE)
        .then(|| format!("the line has {width} characters, the maximum is {MAX_LINE}; wrap it"))
}
