//! Secrets and configs, and their use by services.

use std::collections::BTreeMap;

/// Secret or config of the project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// Name in the cluster: the value of `name:`, or `<project>_<key>`, or the key of an external file.
    pub name: String,
    /// Source of the content.
    pub origin: Origin,
    /// Labels of the secret or config.
    pub labels: BTreeMap<String, String>,
}

/// Source of a secret's or config's content.
#[derive(Clone, PartialEq, Eq)]
pub enum Origin {
    /// File with this absolute path.
    File(String),
    /// Environment variable.
    Environment {
        /// Name of the variable.
        variable: String,
        /// Value when the project was loaded. It is not printed.
        value: String,
    },
    /// Content in the Compose file.
    Content(String),
    /// Already stored in the cluster.
    External,
}

/// Omits the content, which may be secret.
impl std::fmt::Debug for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Origin::File(path) => f.debug_tuple("File").field(path).finish(),
            Origin::Environment { variable, .. } => f.debug_tuple("Environment").field(variable).finish(),
            Origin::Content(_) => f.write_str("Content"),
            Origin::External => f.write_str("External"),
        }
    }
}

/// Secret or config that a service uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileUse {
    /// Key in [`Project::secrets`](super::Project::secrets) or [`Project::configs`](super::Project::configs).
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    /// Owner of the file.
    pub uid: Option<u32>,
    /// Group of the file.
    pub gid: Option<u32>,
    /// Permission bits of the file.
    pub mode: Option<u32>,
}
