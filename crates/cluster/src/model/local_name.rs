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

/// Returns the name in the cluster of what users of a node call `name`.
#[must_use]
pub fn stored_name(name: &str, node: &str) -> String {
    format!("{name}{SEPARATOR}{}", clean_node_name(node))
}

/// Replaces characters of a host name that names of volumes cannot contain. They are also names of
/// directories.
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

/// Returns the stack whose services the containers of a service find first when they look up a name. The
/// containers that users of one node have created are like a stack of their own: in a network that connects
/// nodes, `db` is the container `db` of the same node, if there is one.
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
