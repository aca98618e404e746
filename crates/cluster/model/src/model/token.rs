//! Join tokens: credentials with which a machine joins the cluster.

use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Role that a join token gives to a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum JoinRole {
    /// Node agent.
    Agent,
    /// Controller of the cluster.
    Controller,
    /// Image registry.
    Registry,
}

/// Secret part of the join token of one role.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Secret in text form.
    pub secret: String,
    /// Creation time.
    pub created: Timestamp,
    /// Time when the secret expires; `None` means never.
    pub expires: Option<Timestamp>,
    /// Previous secret. A machine that joins with it gets an error which says that the token was replaced.
    pub replaced: Option<String>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("created", &self.created)
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}
