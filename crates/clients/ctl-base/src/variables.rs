//! Reads environment variables.

/// Returns the value of a variable, unless it is missing or empty. A value that comes from a file may start
/// with a byte order mark, which is removed.
pub fn read_variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    let value = value.trim_start_matches('\u{feff}');
    (!value.trim().is_empty()).then(|| value.to_owned())
}
