//! Rules for the choice of a node, for containers that are created at the cluster's endpoint of Docker's API.
//! Users set the rules with labels, or with variables as in classic Swarm. A node's own endpoint creates all
//! containers on this node.

use wharf_proto::v1;

use crate::{containers::request::Config, engine::Scope, error::ApiError, local_names::PROJECT_LABEL};

/// Label with a list of constraints in JSON: `["node.labels.disk==ssd"]`.
const CONSTRAINTS_LABEL: &str = "wharf.constraints";
/// Label whose value `spread` allows the containers of a Compose project to be on different nodes.
const PLACEMENT_LABEL: &str = "wharf.placement";
/// Label that GitLab's runner gives to all containers of a CI job. Some of them connect to others by their
/// address on the node, so they should share a node.
const GITLAB_JOB_LABEL: &str = "com.gitlab.gitlab-runner.job.id";
/// Prefix of a variable with a constraint, as in classic Swarm: `constraint:node==a1`.
const CONSTRAINT_VARIABLE: &str = "constraint:";

/// Returns the rules for the choice of the container's node.
pub(super) fn create_placement(config: &Config, scope: &Scope) -> Result<v1::Placement, ApiError> {
    if *scope != Scope::Cluster {
        return Ok(v1::Placement::default());
    }
    let mut constraints: Vec<String> = match config.labels.get(CONSTRAINTS_LABEL) {
        None => Vec::new(),
        Some(list) => serde_json::from_str(list).map_err(|error| {
            ApiError::invalid(format!("label {CONSTRAINTS_LABEL}: expected a JSON list of texts: {error}"))
        })?,
    };
    let variables =
        config.env.iter().flatten().filter_map(|variable| variable.strip_prefix(CONSTRAINT_VARIABLE));
    constraints.extend(variables.map(convert_constraint));
    Ok(v1::Placement { constraints, ..v1::Placement::default() })
}

/// Converts a constraint of classic Swarm: `node==a1` selects a name, `disk==ssd` a label. An attribute in
/// Wharf's form, such as `node.labels.disk==ssd`, stays as it is.
fn convert_constraint(text: &str) -> String {
    match text.strip_prefix("node") {
        Some(rest) if rest.starts_with(['=', '!']) => format!("node.hostname{rest}"),
        _ if text.starts_with("node.") => text.to_owned(),
        _ => format!("node.labels.{text}"),
    }
}

/// Returns the label (`KEY=VALUE`) that a container shares with the rest of its Compose project or CI job.
/// The scheduler prefers a node that has containers with this label. Returns an empty string if there is no
/// such preference.
pub(super) fn find_project_label(config: &Config, scope: &Scope) -> String {
    let may_spread = config.labels.get(PLACEMENT_LABEL).is_some_and(|value| value == "spread");
    if *scope != Scope::Cluster || may_spread {
        return String::new();
    }
    let find = |name: &str| config.labels.get(name).map(|value| format!("{name}={value}"));
    find(PROJECT_LABEL).or_else(|| find(GITLAB_JOB_LABEL)).unwrap_or_default()
}
