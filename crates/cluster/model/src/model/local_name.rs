//! Names of containers, networks and volumes that users create at the Docker socket of a node.
//!
//! Names are unique in the cluster. But each node's socket must accept every name that is free on its own
//! node, like a local Docker daemon, so that the same Compose project can run on several nodes. So what a
//! user of node `a1` calls `web` has the name `web@a1` in the cluster. Names that users choose cannot contain
//! `@`.
//!
//! The name contains the node's name and not its id: a machine that replaces another machine takes over its
//! name, and with it these objects.

use super::ServiceName;
use std::borrow::Cow;

/// Separates the local name from the name of the node.
pub const SEPARATOR: char = '@';

/// Returns the cluster's name for the object that users of `node` call `name`: `web@a1`.
#[must_use]
pub fn stored_name(name: &str, node: &str) -> String {
    format!("{name}{SEPARATOR}{}", clean_node_name(node))
}

/// Replaces the characters of a node's name that the name of a volume cannot contain, because that is also
/// the name of a directory.
fn clean_node_name(node: &str) -> Cow<'_, str> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if node.chars().all(is_valid) { node.into() } else { node.replace(|c| !is_valid(c), "-").into() }
}

/// Returns the name without the node.
#[must_use]
pub fn local_name(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(local, _)| local)
}

/// Returns the node in a name. Names of objects that were not created at the socket of a node have none.
#[must_use]
pub fn creating_node(name: &str) -> Option<&str> {
    name.split_once(SEPARATOR).map(|(_, node)| node)
}

/// Returns whether users of `node` have created the object with this name.
#[must_use]
pub fn is_created_on(name: &str, node: &str) -> bool {
    creating_node(name).is_some_and(|creator| creator == clean_node_name(node))
}

/// Returns the name that the socket of `node` shows: names of its own objects do not contain the node.
#[must_use]
pub fn shown_name<'a>(name: &'a str, node: &str) -> &'a str {
    if is_created_on(name, node) { local_name(name) } else { name }
}

/// Returns the stack in which the containers of a service first look up a DNS name. This is the service's own
/// stack, but the containers that were created at one node's socket form a stack of their own, such as
/// `run@a1`. So in a network that spans nodes, `db` resolves to the container `db` of the same node, if there
/// is one.
#[must_use]
pub fn find_naming_stack(service: &ServiceName) -> String {
    let node = creating_node(&service.service);
    node.map_or_else(|| service.stack.to_string(), |node| stored_name(&service.stack, node))
}

/// Returns whether a service may be in a network. The networks that users of a node have created are only for
/// their own containers, so the networks of several nodes can have the same subnet.
#[must_use]
pub fn may_join(service: &ServiceName, network: &str) -> bool {
    creating_node(network).is_none_or(|node| creating_node(&service.service) == Some(node))
}
