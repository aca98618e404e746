//! Controllers of a cluster, and the cluster's own data: its id, certificate authority and encryption key.

use super::{HolderRole, ImageLabels, Rotation, is_default};
use crate::ids::{ControllerId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// Controller of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controller {
    /// Id, which is also its Raft id.
    pub id: ControllerId,
    /// Host name of the controller when it joined.
    pub name: String,
    /// `host:port` for connections from clients, agents and other controllers.
    pub address: String,
    /// Time when the controller joined.
    pub joined: Timestamp,
    /// True if the controller should be a voter; false if it should be a learner, which only stores a copy of
    /// the data.
    #[serde(default = "votes_by_default", skip_serializing_if = "is_default_vote")]
    pub votes: bool,
}

/// Data without the field comes from versions in which every controller votes.
fn votes_by_default() -> bool {
    true
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature serde's skip_serializing_if calls")]
fn is_default_vote(votes: &bool) -> bool {
    *votes
}

/// Data that exists once in a cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInfo {
    /// Name of the cluster in every certificate, chosen at random when the cluster was created.
    pub id: String,
    /// Certificate of the cluster's certificate authority, PEM.
    pub ca_cert: String,
    /// Private key of the authority, PEM. It is replicated, because every controller must be able to sign.
    pub ca_key: String,
    /// Creation time.
    pub created: Timestamp,
    /// Id of the key that encrypts secrets. The key itself is stored beside the state. Empty if the cluster
    /// has no key yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vault: String,
    /// Running rotation of the authority.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rotation: Option<Box<Rotation>>,
    /// Hash of the cluster's first certificate authority; empty until a rotation replaces it. Docker's API
    /// derives the cluster's id from it, so that id survives rotations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_authority: String,
    /// Times at which the state was restored from a backup, the oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restores: Vec<Timestamp>,
    /// True from a restore until an admin confirms that the original cluster is gone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_silent: bool,
    /// True if a node needs the label to be trusted, even if no node has it any more. Only an admin who
    /// removes the last such label ends that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trust_needs_label: bool,
    /// Labels of other tools that make services follow new images.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_labels: Option<Arc<ImageLabels>>,
    /// Settings of automatic rebalancing, and of the check for the loss of a node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balance: super::BalanceSettings,
    /// Range from which networks get their subnets, unless it is the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subnet_pool: Option<super::Subnet>,
    /// Addresses of nodes whose network an admin has declared private. The ranges are sorted, and do not
    /// overlap.
    #[serde(default, skip_serializing_if = "is_default")]
    pub private_ranges: Vec<super::AddressRange>,
    /// Identities that are locked out, because the last rotation of the authority ended before they had a new
    /// certificate. The keys are role and id. The value is the time at which the identity got its
    /// credentials, so the entry no longer matches once it gets new ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub locked_out: BTreeMap<HolderRole, BTreeMap<String, Timestamp>>,
}

impl std::fmt::Debug for ClusterInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterInfo")
            .field("id", &self.id)
            .field("created", &self.created)
            .finish_non_exhaustive()
    }
}
