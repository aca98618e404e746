//! The variables that say what happens to *orphans*: services that the files no longer have.

/// Values of `COMPOSE_REMOVE_ORPHANS` and `COMPOSE_IGNORE_ORPHANS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrphanSettings {
    /// True if `--remove-orphans` is the default.
    pub removes: bool,
    /// True if orphans cause no warning.
    pub ignores: bool,
}

impl OrphanSettings {
    /// Reads the settings. `find` returns the value of a variable.
    pub fn read(find: impl Fn(&str) -> Option<String>) -> Self {
        let is_true = |value: String| matches!(&*value.trim().to_ascii_lowercase(), "1" | "t" | "true" | "y");
        OrphanSettings {
            removes: find("COMPOSE_REMOVE_ORPHANS").is_some_and(is_true),
            ignores: find("COMPOSE_IGNORE_ORPHANS").is_some_and(is_true),
        }
    }
}
