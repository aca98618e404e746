//! Changes the networks of running containers. A container has one interface for all networks that the node
//! routes, with an address in each of them, so a change only adds and removes addresses and routes. Plugins
//! (CNI) connect it to the other networks.
//!
//! A task's *attachment* records its addresses and network settings. It is kept in the router's state, and in
//! a file from which a restarted agent reads it. A task without one is *detached*.
//!
//! After a change of the state, the packet filter, the DNS server and the file have to follow it, even if an
//! earlier step has failed. So some errors are returned only at the end. If two steps fail, it does not
//! matter which error is returned: the worker reports it and repeats the call (`worker/networks.rs`).

use std::collections::BTreeMap;
use std::net::IpAddr;

use wharf_model::{AllowedSources, ids::TaskId};

use super::attach::allow_ports_on_localhost;
use super::{LINK_PREFIX, Router};
use crate::network::{Attachment, NetworkError, RequestedNetwork};

impl Router {
    /// Connects an attached task to exactly these networks, and returns its new attachment. A detached task
    /// has no attachment to return, so the call fails with `NotAttached`.
    pub(super) async fn set_task_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError> {
        // If a network is still unknown after this limited time, `set_routed_networks` fails.
        self.wait_until_networks_are_known(networks).await;
        let (routed, cni_networks) = self.state.lock().view().split_by_driver(networks);
        let mut attached = self.set_routed_networks(task, &routed).await?;
        if attached.cni_addresses.keys().eq(cni_networks.keys()) {
            // A repeated call finds no change, but may still have to save an earlier one.
            if self.attachment_store.is_outdated(task) {
                self.save_attachment(task)?;
            }
            return Ok(attached);
        }
        let cni_result = self.set_cni_networks(task, &mut attached, &cni_networks).await;
        // The attachment is stored, published and saved even if a plugin has failed, because other CNI
        // networks may have changed before that. The state was unlocked while the plugins ran, so this uses
        // `replace`: unlike `insert`, it keeps links that were set meanwhile, and stores nothing for a
        // detached task.
        let stored = self.state.lock().replace(task, attached.clone());
        let Some(stored) = stored else {
            // The task was detached meanwhile, so disconnect it from all CNI networks again.
            self.set_cni_networks(task, &mut attached, &BTreeMap::new()).await?;
            return Err(NetworkError::NotAttached);
        };
        self.publish_dns_data().await;
        self.save_attachment(task)?;
        cni_result?;
        Ok(stored)
    }

    /// Replaces the `links` of an attached task: the additional DNS names that only this task can look up,
    /// each with the name that it stands for. A detached task has no links to replace, which is not an error.
    pub(super) async fn set_task_links(
        &self,
        task: TaskId,
        links: &[(&str, &str)],
    ) -> Result<(), NetworkError> {
        {
            let mut state = self.state.lock();
            let Some(mut attached) = state.attached().get(&task).cloned() else { return Ok(()) };
            attached.set_links(links);
            // The state is still locked, so `insert` cannot overwrite another change.
            state.insert(task, attached);
        }
        self.publish_dns_data().await;
        self.save_attachment(task)
    }

    /// Replaces the addresses that may connect to the ports which an attached task publishes on this node. A
    /// detached task has no ports to limit, which is not an error.
    pub(super) async fn set_task_sources(
        &self,
        task: TaskId,
        allowed: &AllowedSources,
    ) -> Result<(), NetworkError> {
        {
            let mut state = self.state.lock();
            let Some(attached) = state.attached().get(&task) else { return Ok(()) };
            // Skip only a task that has no limits, before and after. Unchanged limits are applied again,
            // because the previous attempt may have failed.
            if allowed.is_empty() && attached.allowed_sources.is_empty() {
                return Ok(());
            }
            let attached = Attachment { allowed_sources: allowed.clone(), ..attached.clone() };
            state.insert(task, attached);
        }
        // The state has the new limits, so they are saved even if the packet filter cannot be changed now.
        let filter_result = self.apply_firewall_rules().await;
        let save_result = self.save_attachment(task);
        filter_result?;
        save_result
    }

    /// Drops the connections that other nodes lead to a task for their published ports and proxies.
    pub(super) async fn close_task_to_nodes(&self, task: TaskId) -> Result<(), NetworkError> {
        {
            let mut state = self.state.lock();
            let Some(attached) = state.attached().get(&task) else { return Ok(()) };
            let attached = Attachment { awaits_admission: true, ..attached.clone() };
            state.insert(task, attached);
        }
        let filter_result = self.apply_firewall_rules().await;
        filter_result.and(self.save_attachment(task))
    }

    /// Closes the ports which a task publishes on this node, or opens them again.
    pub(super) async fn set_task_ports_closed(
        &self,
        task: TaskId,
        are_closed: bool,
    ) -> Result<(), NetworkError> {
        {
            let mut state = self.state.lock();
            let Some(attached) = state.attached().get(&task) else { return Ok(()) };
            // Closing is repeated, because the previous attempt may have failed. The repair of the packet
            // filter completes a failed opening.
            let changes_ports = !attached.ports.is_empty() && (are_closed || attached.are_ports_closed);
            let awaits_admission = attached.awaits_admission && are_closed;
            if !changes_ports && awaits_admission == attached.awaits_admission {
                return Ok(());
            }
            let are_ports_closed = are_closed && changes_ports;
            let attached = Attachment { are_ports_closed, awaits_admission, ..attached.clone() };
            state.insert(task, attached);
        }
        let filter_result = self.apply_firewall_rules().await;
        filter_result.and(self.save_attachment(task))
    }

    /// Writes the current attachment of a task to its file, unless the task was detached. The state stays
    /// locked meanwhile, so that an earlier attachment cannot overwrite a later one.
    pub(super) fn save_attachment(&self, task: TaskId) -> Result<(), NetworkError> {
        let state = self.state.lock();
        state.attached().get(&task).map_or(Ok(()), |attached| self.attachment_store.save(task, attached))
    }

    /// Connects a container to exactly these networks, which the node itself routes. CNI networks are not
    /// affected.
    async fn set_routed_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError> {
        // The repair loop (`repair.rs`) restores addresses that the state has and the kernel lacks, so it
        // would add again the addresses that are being removed here. It locks `containers` for writing. This
        // read lock keeps it out, but lets other containers change at the same time.
        let _containers = self.kernel_watch.containers.read().await;
        let change = {
            let mut state = self.state.lock();
            match state.begin_change(task, networks)? {
                Some(change) => change,
                // The task is in exactly these networks already.
                None => return state.attached().get(&task).cloned().ok_or(NetworkError::NotAttached),
            }
        };
        if let Err(error) =
            self.update_addresses(task, &change.new_attachment, &change.removed_addresses).await
        {
            self.state.lock().revert_change(task, change);
            return Err(error);
        }
        // The container has its new addresses now, so a later failure does not revert the change.
        let attached = self.state.lock().complete_change(task, change).ok_or(NetworkError::NotAttached)?;
        // An error of the packet filter is returned last, because a repeated call would find no change, and
        // would skip DNS and the file. `maintain_packet_filters` retries the packet filter.
        let filter_result = self.apply_firewall_rules().await;
        self.publish_dns_data().await;
        self.save_attachment(task)?;
        filter_result?;
        Ok(attached)
    }

    /// Changes a container's addresses and routes, and removes addresses that are no longer used.
    pub(super) async fn update_addresses(
        &self,
        task: TaskId,
        attached: &Attachment,
        removed: &[IpAddr],
    ) -> Result<(), NetworkError> {
        let name = format!("{LINK_PREFIX}{task}");
        let mac_address = self.netlink.read_container_mac_address(&attached.netns).await?;
        self.kernel_watch.mac_addresses.lock().insert(task, mac_address);
        let link = self.container_link(&name, attached, mac_address);
        let routes = attached.routes_with_source(self.state.lock().view());
        self.netlink.update_container(&link, &routes, removed).await?;
        allow_ports_on_localhost(&name, attached)
    }
}
