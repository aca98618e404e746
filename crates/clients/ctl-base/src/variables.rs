//! Reads environment variables.

/// Returns the value of a variable, unless it is missing or empty.
pub fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}
