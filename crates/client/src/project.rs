//! Compose projects with their files.
//!
//! * [`Loader`] reads a project from this machine, or from a [`FileTree`] that nothing can lead out of
//! * `offer` collects the files for the cluster; `scan` lists those of one mount, and `meaning` guesses if they are data
//! * [`StoredProject`] is a project as the cluster gives it back; `transfer` has the calls

mod loader;
mod meaning;
mod offer;
mod scan;
mod stored;
mod transfer;
mod tree;

pub use loader::Loader;
pub use stored::StoredProject;
pub use tree::{Directory, FileTree, TreeEntry};

use std::path::{Path, PathBuf};

/// Returns the directory in which the project of a stack pretends to be, if it comes from no directory of a client. Nodes keep
/// the data of its relative mounts there.
pub fn default_root(stack: &str) -> PathBuf {
    Path::new(wharf_proto::project::RELOCATED_ROOTS).join(stack)
}
