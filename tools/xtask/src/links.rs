//! Checks that the relative links of all Markdown pages lead to files and headings that exist.

use crate::sources::{find_files, read};
use anyhow::Result;
use std::path::Path;

/// Returns a message for each broken link.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for page in find_files(root, "md")? {
        let text = read(&page)?;
        let name = page.strip_prefix(root).unwrap_or(&page).display();
        for (number, link) in list_relative_links(&text) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            if !target.exists() {
                problems
                    .push(format!("{name}:{number}: the file of {link} does not exist; correct the link"));
            } else if !anchor.is_empty() && !list_anchors(&read(&target)?).any(|found| found == anchor) {
                problems
                    .push(format!("{name}:{number}: the heading of {link} does not exist; correct the link"));
            }
        }
    }
    Ok(problems)
}

/// Returns the lines outside fenced code blocks, with their numbers.
pub fn list_prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// Returns the targets of the links that stay in the repository, with the numbers of their lines.
fn list_relative_links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    list_prose_lines(text)
        .flat_map(|(number, line)| {
            line.split("](").skip(1).filter_map(move |rest| Some((number, rest.split_once(')')?.0)))
        })
        .filter(|(_, link)| !link.contains("://"))
}

/// Returns the anchors of a page's headings: in lower case, without punctuation, and with hyphens instead of
/// spaces.
fn list_anchors(text: &str) -> impl Iterator<Item = String> {
    list_prose_lines(text).filter(|(_, line)| line.starts_with('#')).map(|(_, line)| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    })
}
