//! Environment variables that change the seed or the size of a test.

/// Returns the number in a variable, if that is set.
#[must_use]
pub fn read_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}")))
}
