//! Compose projects with their files.
//!
//! * [`Loader`] reads a project from this machine, or from a [`FileTree`] that nothing can lead out of
//! * `collect` gathers the files for the cluster; `scan` lists the files of one mount, and `write_heuristics`
//!   finds signs of data
//! * `data` tells the data in a large directory from the files of the project
//! * `upload` sends existing data, which is too large or too fragile to travel with the project
//! * [`StoredProject`] is a project as the cluster gives it back; `transfer` has the calls

mod collect;
mod data;
mod loader;
mod scan;
mod stored;
mod transfer;
mod tree;
mod upload;
mod write_heuristics;

pub use loader::Loader;
pub use stored::StoredProject;
pub use tree::{Directory, FileTree, TreeEntry};
pub use upload::Upload;

use std::path::{Path, PathBuf};

/// Returns the directory in which the project of a stack pretends to be, if it comes from no directory of a
/// client. Below feature level 7, nodes keep the data of its relative mounts there.
pub fn default_root(stack: &str) -> PathBuf {
    Path::new(wharf_proto::project::RELOCATED_ROOTS).join(stack)
}
