//! Compose projects with their files.
//!
//! * [`Loader`] reads a project from this machine, or from a [`FileTree`] that no path or link can escape
//! * `collect` gathers the files for the cluster; `scan` lists the files of one mount, and `write_heuristics`
//!   guesses whether a service writes to it
//! * `checkout` finds the Git repository, by which the cluster tells projects of one name apart
//! * `data` separates the data in a large directory, such as a database, from the files of the project
//! * `upload` sends such data to a node, because it is too large or too fragile to be stored with the project
//! * [`StoredProject`] is a project as the cluster returns it; `transfer` has the calls

mod checkout;
mod collect;
mod data;
mod data_digest;
mod loader;
mod scan;
mod stored;
mod transfer;
mod tree;
mod upload;
mod write_heuristics;

pub use data_digest::add_data_digests;
pub use loader::Loader;
pub use stored::StoredProject;
pub use tree::{Directory, FileTree, TreeEntry};
pub use upload::{Upload, create_directories};

use std::path::{Path, PathBuf};

/// Returns the virtual directory of a stack's project that was not loaded from a client's disk. Below feature
/// level 7, nodes keep the data of the project's relative mounts there.
pub fn default_root(stack: &str) -> PathBuf {
    Path::new(wharf_proto::project::RELOCATED_ROOTS).join(stack)
}
