//! Table of the OCI runtimes that a node offers. Each has a name, with which containers choose it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Name of the built-in runtime.
pub const EMBEDDED: &str = "wharf";

/// Implementation of a runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Runtime {
    /// libcontainer, linked into the shim.
    Embedded,
    /// Program with the command line of runc.
    Program(PathBuf),
}

/// Reason why a runtime cannot be configured.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeTableError {
    /// The option does not have the form `NAME=/absolute/path`.
    #[error("{0:?} is not of the form NAME=/absolute/path, such as runc=/usr/sbin/runc")]
    InvalidForm(String),
    /// Another runtime has this name.
    #[error("the name {0:?} is taken by another runtime")]
    Taken(String),
    /// The path is not an executable file.
    #[error("{0} is not an executable file")]
    NotExecutable(PathBuf),
    /// The default runtime is not configured.
    #[error("no runtime named {0:?}; give its path with NAME=/absolute/path")]
    Unknown(String),
}

/// Configured runtimes. They always include the embedded one, which is the default unless another is chosen.
#[derive(Debug, Clone)]
pub struct Runtimes {
    by_name: BTreeMap<String, Runtime>,
    default: String,
}

impl Default for Runtimes {
    fn default() -> Self {
        Self {
            by_name: BTreeMap::from([(EMBEDDED.to_owned(), Runtime::Embedded)]),
            default: EMBEDDED.to_owned(),
        }
    }
}

impl Runtimes {
    /// Adds the runtime of an option such as `runc=/usr/sbin/runc`.
    ///
    /// # Errors
    /// If the option has another form, the name is taken, or the path is not an executable file.
    pub fn add(&mut self, flag: &str) -> Result<(), RuntimeTableError> {
        let invalid_form = || RuntimeTableError::InvalidForm(flag.to_owned());
        let (name, path) = flag.split_once('=').ok_or_else(invalid_form)?;
        if name.is_empty() || !Path::new(path).is_absolute() {
            return Err(invalid_form());
        }
        let path = PathBuf::from(path);
        let is_executable =
            path.is_file() && nix::unistd::access(&path, nix::unistd::AccessFlags::X_OK).is_ok();
        if !is_executable {
            return Err(RuntimeTableError::NotExecutable(path));
        }
        if self.by_name.contains_key(name) {
            return Err(RuntimeTableError::Taken(name.to_owned()));
        }
        self.by_name.insert(name.to_owned(), Runtime::Program(path));
        Ok(())
    }

    /// Sets the runtime of containers that do not name one.
    ///
    /// # Errors
    /// If no runtime has this name.
    pub fn set_default(&mut self, name: &str) -> Result<(), RuntimeTableError> {
        if !self.by_name.contains_key(name) {
            return Err(RuntimeTableError::Unknown(name.to_owned()));
        }
        name.clone_into(&mut self.default);
        Ok(())
    }

    /// Returns the runtime with this name, or the default one without a name.
    #[must_use]
    pub fn get(&self, name: Option<&str>) -> Option<&Runtime> {
        self.by_name.get(name.unwrap_or(&self.default))
    }

    /// Returns all names, the default first.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let others = self.by_name.keys().filter(|n| **n != self.default).cloned();
        std::iter::once(self.default.clone()).chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_can_be_added_and_selected() {
        let mut table = Runtimes::default();
        table.add("shell=/bin/sh").unwrap();
        table.set_default("shell").unwrap();
        assert_eq!(table.names(), ["shell", "wharf"]);
        assert_eq!(table.get(None), Some(&Runtime::Program("/bin/sh".into())));
        assert_eq!(table.get(Some("wharf")), Some(&Runtime::Embedded));
        assert_eq!(table.get(Some("kata")), None);
    }

    #[test]
    fn each_invalid_flag_has_its_own_error() {
        let mut table = Runtimes::default();
        assert!(matches!(table.add("runc"), Err(RuntimeTableError::InvalidForm(_))));
        assert!(matches!(table.add("runc=bin/runc"), Err(RuntimeTableError::InvalidForm(_))));
        assert!(matches!(table.add("runc=/etc/passwd"), Err(RuntimeTableError::NotExecutable(_))));
        assert!(matches!(table.add("wharf=/bin/sh"), Err(RuntimeTableError::Taken(_))));
        assert!(matches!(table.set_default("kata"), Err(RuntimeTableError::Unknown(_))));
    }
}
