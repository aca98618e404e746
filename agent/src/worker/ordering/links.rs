//! Links between containers on this node: `docker run --link` adds names of other containers to `/etc/hosts`,
//! with their current addresses. The Docker API stores links as extra hosts with the special addresses
//! `task:ID` and `name:NAME`.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::anyhow;
use wharf_model::ids::TaskId;

use crate::network::Attachment;
use crate::spec;
use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::preparation_failure::PreparationFailure;

/// Text before the id of the task in the address of a linked container.
const TASK_PREFIX: &str = "task:";
/// Text before a name that the DNS server resolves, in the address of a container that may not exist yet.
const NAME_PREFIX: &str = "name:";
/// Largest hosts file that is changed, in bytes. Containers can write to theirs.
const MAX_HOSTS_BYTES: u64 = 1 << 20;

impl Worker {
    /// Returns a container's extra hosts (pairs of name and address) for its hosts file. `task:ID` is
    /// replaced by that task's address. Entries with `name:NAME` are omitted, because the DNS server resolves
    /// them. `attached` has the container's own networks.
    ///
    /// # Errors
    /// If a linked task does not run. The container is not started then; a later start may succeed.
    pub(in crate::worker) fn resolve_links(
        &self,
        hosts: &[(String, String)],
        attached: Option<&Attachment>,
    ) -> Result<Vec<(String, String)>, PreparationFailure> {
        let resolve = |(name, address): &(String, String)| {
            let Some(linked) = parse_link(address) else { return Ok((name.clone(), address.clone())) };
            let not_running =
                || PreparationFailure::temporary(anyhow!("cannot link to a non running container: {name}"));
            let address = self.linked_address(linked, attached).ok_or_else(not_running)?;
            Ok((name.clone(), address.to_string()))
        };
        hosts.iter().filter(|(_, address)| !address.starts_with(NAME_PREFIX)).map(resolve).collect()
    }

    /// Returns the address at which a container with the networks `attached` reaches the task `linked`: in a
    /// network that they share, or else in the node's default network. Returns `None` unless that task runs.
    fn linked_address(&self, linked: TaskId, attached: Option<&Attachment>) -> Option<Ipv4Addr> {
        // Only a running container has a first process.
        self.first_process(linked)?;
        let linked_attachment = self.find_attachment(linked)?;
        let own = attached.map(Attachment::network_addresses).unwrap_or_default();
        let addresses = linked_attachment.network_addresses();
        let shared = addresses.into_iter().find(|(network, _)| own.contains_key(network));
        Some(shared.map_or(linked_attachment.address, |(_, address)| address))
    }

    /// Writes the new address of a container that was started into the hosts files of running containers with
    /// links to it.
    pub(in crate::worker) fn update_links(&self, linked: TaskId) {
        for task in self.assignments() {
            let Ok(spec) = &task.container else { continue };
            let links = spec.extra_hosts.iter().filter(|(_, address)| parse_link(address) == Some(linked));
            let names: Vec<&str> = links.map(|(name, _)| name.as_str()).collect();
            if names.is_empty() || self.first_process(task.id).is_none() {
                continue;
            }
            let attached = self.find_attachment(task.id);
            let Some(address) = self.linked_address(linked, attached.as_ref()) else { continue };
            // The inner closure gets all names of a line as one string. The line of a link has only one name,
            // so a plain comparison works.
            self.change_hosts_file(task.id, |text| {
                spec::replace_host_address(text, address, |name| names.contains(&name))
            });
        }
    }

    /// Replaces the links of a running container, after a user has changed its extra hosts. Links to names
    /// change at once in the DNS server, and removed entries leave the hosts file. New entries are only added
    /// to that file at the next start.
    pub(in crate::worker) async fn replace_links(&self, before: &TaskAssignment, now: &TaskAssignment) {
        let (Ok(before), Ok(spec)) = (&before.container, &now.container) else { return };
        let links = find_named_links(&spec.extra_hosts);
        if let Err(error) = self.components.network.set_links(now.id, &links).await {
            tracing::warn!(task = %now.id, %error, "cannot change the links of a container before its next start");
        }
        let removed = before.extra_hosts.iter().filter(|entry| !spec.extra_hosts.contains(entry));
        let names: Vec<&str> = removed.map(|(name, _)| name.as_str()).collect();
        self.change_hosts_file(now.id, |text| spec::remove_hosts(text, &names));
    }

    /// Changes the hosts file of a running container, unless its programs have made it too large.
    fn change_hosts_file(&self, task: TaskId, change: impl FnOnce(&str) -> String) {
        let path = self.components.node_config.task_dir(task).join(spec::HOSTS);
        if fs::metadata(&path).is_ok_and(|metadata| metadata.len() > MAX_HOSTS_BYTES) {
            return;
        }
        let Ok(text) = fs::read_to_string(&path) else { return };
        let changed = change(&text);
        if changed != text
            && let Err(error) = fs::write(&path, changed)
        {
            tracing::warn!(%task, %error, "cannot update the hosts file of a container with links");
        }
    }
}

/// Returns the links to names among the extra hosts: `("db", "name:postgres")` gives `("db", "postgres")`.
pub(in crate::worker) fn find_named_links(hosts: &[(String, String)]) -> Vec<(&str, &str)> {
    let links = hosts.iter().filter_map(|(name, address)| Some((name, address.strip_prefix(NAME_PREFIX)?)));
    links.map(|(name, linked)| (name.as_str(), linked)).collect()
}

/// Returns the linked task, if the address of an extra host refers to a task.
fn parse_link(address: &str) -> Option<TaskId> {
    address.strip_prefix(TASK_PREFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_names_are_left_to_the_dns_server() {
        let hosts = [("db", "name:db-1"), ("web", "task:7"), ("x", "10.0.0.7")];
        let hosts = hosts.map(|(name, address)| (name.to_owned(), address.to_owned()));
        assert_eq!(find_named_links(&hosts), [("db", "db-1")]);
    }

    #[test]
    fn only_addresses_with_the_prefix_stand_for_tasks() {
        assert_eq!(parse_link("task:7"), Some(TaskId(7)));
        assert_eq!((parse_link("10.0.0.7"), parse_link("task:!")), (None, None));
    }
}
