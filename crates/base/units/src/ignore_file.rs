//! Parses `.dockerignore`, both for our builder and for Docker's client, which gets the patterns and leaves
//! out the matching files of a build context.

/// Returns the patterns of a `.dockerignore` file.
#[must_use]
pub fn parse_ignore_file(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(str::trim).filter(|line| !line.is_empty()).map(clean).collect()
}

/// Returns a pattern with a simplified path, relative to the context: `/a/./b/../c/` becomes `a/c`. A leading
/// `!` is kept.
fn clean(line: &str) -> String {
    let (sign, path) = match line.strip_prefix('!') {
        Some(path) => ("!", path.trim()),
        None => ("", line),
    };
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            // An absolute pattern starts at the root of the context, which has no parent. A relative pattern
            // keeps its leading `..`.
            ".." if path.starts_with('/') => {}
            part => parts.push(part),
        }
    }
    let path = if parts.is_empty() && !path.is_empty() { ".".to_owned() } else { parts.join("/") };
    format!("{sign}{path}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_relative_to_the_context() {
        let text = "# comment\n*.log\r\n\n  /target/  \n! ./keep//a/../b\n a#b\n/\n../up\n/../root\n!\n";
        assert_eq!(
            parse_ignore_file(text),
            ["*.log", "target", "!keep/b", "a#b", ".", "../up", "root", "!"].map(str::to_owned)
        );
    }
}
