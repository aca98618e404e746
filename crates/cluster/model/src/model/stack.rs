//! Stacks: the services, volumes, networks, secrets and configs of one Compose project.

use super::{
    file::{FileKind, FileSpec},
    is_default,
    network::NetworkSpec,
    service::ServiceSpec,
    volume::VolumeSpec,
};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// Declared content of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackSpec {
    /// Name of the stack.
    pub name: String,
    /// Services, by their name within the stack.
    pub services: BTreeMap<String, ServiceSpec>,
    /// Named volumes, by full name (`shop_data`).
    pub volumes: BTreeMap<String, VolumeSpec>,
    /// Networks, by full name (`shop_back`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub networks: BTreeMap<String, NetworkSpec>,
    /// Secrets, by full name (`shop_password`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub secrets: BTreeMap<String, FileSpec>,
    /// Configs, by full name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub configs: BTreeMap<String, FileSpec>,
    /// Version of the stored project from which this spec was loaded; empty if there is none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub project: String,
    /// Stopped services that start although they may not change, as with `docker compose up`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub started: Vec<String>,
    /// True if the client does not tell which digests are from the file, as before version 0.2.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hides_pins: bool,
    /// True if a user has changed some services of the stored stack, without its files.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_update: bool,
}

impl StackSpec {
    /// Returns the secrets or the configs.
    #[must_use]
    pub fn files(&self, kind: FileKind) -> &BTreeMap<String, FileSpec> {
        match kind {
            FileKind::Secret => &self.secrets,
            FileKind::Config => &self.configs,
        }
    }

    /// Returns the secrets or the configs for changes.
    pub fn files_mut(&mut self, kind: FileKind) -> &mut BTreeMap<String, FileSpec> {
        match kind {
            FileKind::Secret => &mut self.secrets,
            FileKind::Config => &mut self.configs,
        }
    }
}

/// Stack as stored by the cluster. Its services are stored separately, and have the stack's name in theirs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    /// Name of the stack.
    pub name: String,
    /// Version, which grows with each change. Clients send the version that they expect.
    pub version: u64,
    /// Named volumes.
    pub volumes: BTreeMap<String, VolumeSpec>,
    /// Creation time.
    pub created: Timestamp,
    /// Time of the last change.
    pub updated: Timestamp,
    /// Latest releases, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub releases: Vec<Arc<super::Release>>,
    /// Last build of a client, if it has failed. A release of a file or a commit ends it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_build: Option<Arc<FailedBuild>>,
}

/// Build of `wharf apply` that has failed. It makes no release, so its pipeline would leave no other trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBuild {
    /// Short name of the service.
    pub service: String,
    /// User whose client has reported it.
    pub author: String,
    /// Time of the report.
    pub at: Timestamp,
    /// The error, and the end of the failed step's output. They may contain secrets.
    pub details: String,
}
