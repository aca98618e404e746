//! Converts messages to the model and checks them. Also converts the model to messages, which cannot fail.
//!
//! A request that only one handler reads needs no module here. That handler uses the general checks.

mod access;
mod allowed_sources;
mod backups;
mod container;
mod container_state;
mod csi;
mod device;
mod files;
mod hooks;
mod image_probes;
mod isolation;
mod kernel_settings;
mod keywords;
mod lines;
mod namespaces;
mod network;
mod node;
mod provider;
mod redacted;
mod registry;
mod service;
mod source;
mod stack;
mod standbys;
mod task;
mod volumes;

pub use crate::limits::{check_count, check_name, check_text};
pub use access::{convert_access_record, parse_access_kind, parse_grants};
pub use allowed_sources::{encode_allowed_sources, parse_allowed_sources, parse_effective_sources};
pub use backups::{check_snapshot_name, convert_cluster_repository, parse_copy_mode};
pub use container::{convert_extra_hosts, convert_port, parse_mac_address};
pub use container_state::{check_container_name, check_container_request};
pub use csi::convert_csi_reply;
pub use files::{check_content, check_file_name};
pub use keywords::{parse_availability, parse_desired_state, parse_file_kind, parse_join_role};
pub use lines::check_line;
pub use network::{
    check_aliases, check_network_name, check_stored_network_name, convert_network_spec, parse_address,
};
pub use registry::{check_login, check_registry_host};
pub use service::check_service_name;
pub use task::encode_data_findings;
pub use volumes::{check_stored_volume_name, check_volume_name, convert_volume_spec};

use crate::limits;
use std::collections::BTreeMap;
use thiserror::Error;

/// Error for an invalid field of a message.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{field}: {reason}")]
pub struct Invalid {
    /// Path of the field, for example `services.web.healthcheck.interval`.
    pub field: String,
    /// Reason why the field is invalid.
    pub reason: String,
}

impl Invalid {
    pub(crate) fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Invalid { field: field.into(), reason: reason.into() }
    }

    /// Adds the name of the outer message's field to the path.
    #[must_use]
    pub(crate) fn within(mut self, outer: &str) -> Self {
        self.field = format!("{outer}.{}", self.field);
        self
    }
}

impl From<Invalid> for tonic::Status {
    fn from(invalid: Invalid) -> Self {
        tonic::Status::invalid_argument(invalid.to_string())
    }
}

/// Checks the number of labels, and the lengths of their keys and values.
///
/// # Errors
/// When there are too many labels, or a text is too long.
pub fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Invalid> {
    limits::check_texts("labels", labels.keys())?;
    limits::check_texts("labels", labels.values())
}
