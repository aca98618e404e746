//! Placement rules: which nodes may run a service's tasks, and which of them are preferred.

use super::{affinity::Affinity, is_default, node::Platform};
use crate::error::InvalidValue;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// Highest priority. The lowest is its negative.
pub const MAX_PRIORITY: i32 = 1000;
/// Label of a service with its priority, for clients that do not know Wharf's Compose keys.
pub const PRIORITY_LABEL: &str = "wharf.priority";

/// Parses a priority.
///
/// # Errors
/// When the text is not a number within the limits.
pub fn parse_priority(text: &str) -> Result<i32, InvalidValue> {
    text.parse().ok().filter(|priority| (-MAX_PRIORITY..=MAX_PRIORITY).contains(priority)).ok_or_else(|| {
        InvalidValue(format!(
            "\"{text:.80}\" is not a priority: write a whole number from -{MAX_PRIORITY} to {MAX_PRIORITY}"
        ))
    })
}

/// Rules for choosing the nodes of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// Constraints, which must all hold.
    pub constraints: Vec<Constraint>,
    /// Keys over whose values tasks are spread; the first has precedence.
    pub preferences: Vec<Preference>,
    /// Largest number of the service's tasks on one node; 0 means unlimited.
    pub max_replicas_per_node: u32,
    /// Platforms of the image; empty allows every node.
    pub platforms: Vec<Platform>,
    /// Choice among suitable nodes.
    pub strategy: Strategy,
    /// Priority. A task that fits on no node preempts tasks with a lower priority.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i32,
    /// Rules about the nodes of other services.
    #[serde(skip_serializing_if = "is_default")]
    pub affinities: Vec<Affinity>,
}

/// Choice among suitable nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// The node with the fewest tasks of this service, then with the fewest tasks.
    #[default]
    Spread,
    /// The node with the least free resources.
    Binpack,
}

/// Preference to spread tasks over the values of a node's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preference {
    /// Property of a node.
    pub spread: NodeProperty,
}

/// Condition that a node must meet, for example `node.labels.disk==ssd`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Constraint {
    /// Property of a node.
    pub key: NodeProperty,
    /// Comparison.
    pub comparison: Comparison,
    /// Value.
    pub value: String,
}

/// Property of a node, for constraints and preferences.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeProperty {
    /// `node.id`
    Id,
    /// `node.hostname`
    Hostname,
    /// `node.platform.os`
    Os,
    /// `node.platform.arch`
    Architecture,
    /// `node.role`; every node with an agent is a `worker`.
    Role,
    /// `node.labels.KEY`: label that users have set.
    Label(String),
    /// `engine.labels.KEY`: label from the agent's configuration.
    EngineLabel(String),
}

/// Comparison operator of a constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
}

impl fmt::Display for NodeProperty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeProperty::Id => f.write_str("node.id"),
            NodeProperty::Hostname => f.write_str("node.hostname"),
            NodeProperty::Os => f.write_str("node.platform.os"),
            NodeProperty::Architecture => f.write_str("node.platform.arch"),
            NodeProperty::Role => f.write_str("node.role"),
            NodeProperty::Label(key) => write!(f, "node.labels.{key}"),
            NodeProperty::EngineLabel(key) => write!(f, "engine.labels.{key}"),
        }
    }
}

impl FromStr for NodeProperty {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        // As in Swarm, only the names of labels are case-sensitive.
        let label_after = |prefix: &str| {
            let (beginning, key) = text.split_at_checked(prefix.len())?;
            (beginning.eq_ignore_ascii_case(prefix) && !key.is_empty()).then(|| key.to_owned())
        };
        Ok(match text.to_ascii_lowercase().as_str() {
            "node.id" => NodeProperty::Id,
            "node.hostname" => NodeProperty::Hostname,
            "node.platform.os" => NodeProperty::Os,
            "node.platform.arch" => NodeProperty::Architecture,
            "node.role" => NodeProperty::Role,
            _ => match (label_after("node.labels."), label_after("engine.labels.")) {
                (Some(key), _) => NodeProperty::Label(key),
                (_, Some(key)) => NodeProperty::EngineLabel(key),
                _ => {
                    return Err(InvalidValue(format!(
                        "\"{text}\" cannot be compared: use node.id, node.hostname, node.role, node.platform.os, \
                         node.platform.arch, node.labels.KEY or engine.labels.KEY"
                    )));
                }
            },
        })
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.comparison {
            Comparison::Equal => "==",
            Comparison::NotEqual => "!=",
        };
        write!(f, "{}{sign}{}", self.key, self.value)
    }
}

impl FromStr for Constraint {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let equal = text.split_once("==").map(|(key, value)| (key, Comparison::Equal, value));
        let different = text.split_once("!=").map(|(key, value)| (key, Comparison::NotEqual, value));
        // Split at the first operator, because the value may contain an operator too.
        let Some((key, comparison, value)) =
            equal.into_iter().chain(different).min_by_key(|(key, ..)| key.len())
        else {
            return Err(InvalidValue(format!("constraint \"{text}\" has neither == nor !=")));
        };
        Ok(Constraint { key: key.trim().parse()?, comparison, value: value.trim().to_owned() })
    }
}
