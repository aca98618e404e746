//! Reads files in the format of the Compose specification. The result is a checked [`Project`], or
//! diagnostics that name the file, line and column.
//!
//! The crate has no access to its surroundings: files are read through [`FileSource`], the environment is a
//! map, and nothing depends on time.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]

pub mod convert;
mod diagnostic;
mod encrypted;
mod env_file;
mod extends;
mod find;
mod hidden_values;
mod implied_dependencies;
mod include;
mod interpolate;
pub mod job_labels;
mod literal_values;
mod load;
pub mod log_options;
mod merge;
mod model;
mod normalise;
mod orphans;
mod parse;
mod paths;
mod print;
mod project_files;
mod project_name;
mod report;
pub mod schema;
mod session;
mod tree;
mod variable_uses;

pub use diagnostic::{Diagnostic, Diagnostics, Severity};
pub use encrypted::EncryptedVariables;
pub use env_file::{VariablesError, parse_variables};
pub use find::{DEFAULT_FILE_NAMES, ProjectFiles, find_files};
pub use literal_values::restore_value;
pub use load::{FileSource, LoadInput, Loaded, load, load_outline};
pub use model::*;
pub use orphans::OrphanSettings;
pub use print::{to_json, to_yaml};
pub use project_name::normalise_name;
pub use schema::{find_misspelt, find_similar};
pub use variable_uses::UsedVariables;

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_file_is_loaded_and_printed() {
        let text = "name: shop\nservices:\n  web: {image: 'nginx:${TAG:-1.27}', deploy: {replicas: 3}}\n";
        let files = |_: &Path| Ok(text.as_bytes().to_vec());
        let input = LoadInput {
            files: vec!["compose.yaml".into()],
            working_dir: "/srv/shop".into(),
            env_files: Some(Vec::new()),
            ..LoadInput::default()
        };
        let loaded = load(&input, &files).unwrap();
        assert_eq!(loaded.project.services["web"].container.image, "nginx:1.27");
        assert!(to_yaml(&loaded.project).unwrap().contains("replicas: 3"));
    }
}
