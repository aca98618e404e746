//! Keeps the DNS server's data about the containers of this node up to date. A container's start or end
//! changes only its own entries, so the versions of the data share the others.

use std::collections::BTreeSet;

use imbl::OrdMap;
use wharf_model::{INGRESS_NETWORK, ids::TaskId};

use crate::network::Attachment;
use crate::network::view::{ClusterView, DnsData, list_changes};

#[derive(Default)]
pub(super) struct DnsClients {
    /// Its view is empty.
    data: DnsData,
    /// Containers that the data describes.
    attached: OrdMap<TaskId, Attachment>,
    /// VNIs, with the properties from which `Attachment::list_name_networks` has ordered these networks.
    networks: Vec<(u32, [bool; 3])>,
}

impl DnsClients {
    /// Returns the data about these containers, without a view.
    pub(super) fn update(&mut self, attached: &OrdMap<TaskId, Attachment>, view: &ClusterView) -> DnsData {
        let networks = Vec::from_iter(view.networks.iter().map(|(vni, network)| {
            (*vni, [network.name == INGRESS_NETWORK, network.encrypted, network.internal])
        }));
        if networks != self.networks {
            *self = DnsClients { networks, ..DnsClients::default() };
        }
        let changes = list_changes(&self.attached, attached);
        let mut changed = BTreeSet::from_iter(changes.into_iter().map(|(task, _)| task));
        // The stacks of these depend on the view.
        changed.extend(attached.iter().filter(|(_, own)| own.stack.is_empty()).map(|(task, _)| *task));
        let previous = std::mem::replace(&mut self.attached, attached.clone());
        // Removing comes first, because an address can pass to another container.
        for address in
            changed.iter().filter_map(|task| previous.get(task)).flat_map(Attachment::all_addresses)
        {
            self.data.remove_client(address);
        }
        for (task, own) in changed.iter().filter_map(|task| attached.get_key_value(task)) {
            self.add(*task, own, view);
        }
        self.data.clone()
    }

    fn add(&mut self, task: TaskId, attached: &Attachment, view: &ClusterView) {
        let data = &mut self.data;
        let stack = find_stack(task, attached, view);
        let networks = attached.list_name_networks(view);
        let client_task = attached.describe_client_task();
        for address in attached.all_addresses() {
            data.client_networks.insert(address, networks.clone());
            if let Some(client_task) = &client_task {
                data.client_tasks.insert(address, client_task.clone());
            }
            if let Some(stack) = stack {
                data.client_stacks.insert(address, stack.to_owned());
            }
            if !attached.links.is_empty() {
                data.client_links.insert(address, attached.links.clone());
            }
            if !attached.dns.is_empty() {
                data.client_name_servers.insert(address, attached.dns.clone());
            }
            if !attached.dns_search.is_empty() {
                data.client_search_domains.insert(address, attached.dns_search.clone());
            }
        }
    }
}

/// Returns the stack of an attached task. Attachments from earlier versions have no stack. The stack of such
/// a task is taken from its service, and so is known only while the task is reachable.
fn find_stack<'a>(task: TaskId, attached: &'a Attachment, view: &'a ClusterView) -> Option<&'a str> {
    if !attached.stack.is_empty() {
        return Some(&attached.stack);
    }
    let service = view.services.get(&view.tasks.get(&task)?.service)?;
    Some(&service.stack)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use std::path::PathBuf;

    use super::super::State;
    use super::*;
    use crate::network::AttachOptions;
    use crate::network::view::ClientChange;

    #[test]
    fn the_server_follows_starts_and_ends_from_changes_of_one_container() {
        let mut state =
            State::new("10.80.1.0/24".parse().unwrap(), BTreeMap::new(), ClusterView::default(), false);
        let mut server = DnsData::default();
        let mut sent = DnsData::default();
        for number in 1..=100 {
            let (task, options) = (TaskId(number), AttachOptions::default());
            let attached = state.allocate(task, PathBuf::from("/run/x"), &options).unwrap();
            let dns = vec![IpAddr::from([192, 0, 2, 1])];
            state.insert(task, Attachment { stack: format!("stack{number}"), dns, ..attached });
            if number % 3 == 0 {
                state.begin_removal(TaskId(number - 1), None);
                state.release(TaskId(number - 1));
            }
            let data = state.dns_data();
            let change = ClientChange::between(&sent, &data);
            assert!(serde_json::to_vec(&change).unwrap().len() < 600, "{change:?}");
            change.apply_to(&mut server);
            assert_eq!(server, DnsClients::default().update(state.attached(), state.view()));
            sent = data;
        }
        assert_eq!(server.client_name_servers.len(), 67);
    }
}
