//! Keeps a running task in the networks that its assignment lists, which users may change.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use wharf_model::{ContainerSpec, NETWORK_PROBLEM, NetworkMode, ids::TaskId};

use super::etc_files::choose_hostname;
use super::{Assignment, Worker};
use crate::network::{Attachment, NetworkError, RequestedNetwork};
use crate::spec;
use crate::tasks::task::TaskAssignment;

/// Delay before a failed change is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// State of a task's networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NetworkState {
    /// Addresses in the cluster's networks, by the networks' numbers (VNI).
    pub(super) addresses: BTreeMap<u32, Ipv4Addr>,
    /// Reason why the networks differ from the assigned networks; empty if they do not.
    pub(super) problem: String,
}

impl Worker {
    /// Applies changes of a task's networks, and updates `state` whenever it changes. Never returns.
    pub(super) async fn maintain_networks(
        &self,
        id: TaskId,
        mut assignment: watch::Receiver<Assignment>,
        state: watch::Sender<NetworkState>,
    ) -> Infallible {
        loop {
            let task = assignment.borrow_and_update().task.clone();
            let connected = match task {
                Some(task) => self.update_networks(&task, &state).await,
                None => Ok(()),
            };
            let problem = connected.as_ref().err().map(|error| format!("{NETWORK_PROBLEM}: {error}"));
            state.send_if_modified(|state| {
                let problem = problem.unwrap_or_default();
                let is_new = state.problem != problem;
                state.problem = problem;
                is_new
            });
            if let Err(error) = connected {
                tracing::warn!(task = %id, %error, "cannot change the networks of a task; retrying");
                // A change of the assignment ends the delay.
                let _ = timeout(RETRY_DELAY, assignment.changed()).await;
            } else if assignment.changed().await.is_err() {
                // The worker has removed the task, so there are no more changes.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Connects a task to the networks of its assignment. If its addresses change, updates its hosts file and
    /// `state`.
    async fn update_networks(
        &self,
        task: &TaskAssignment,
        state: &watch::Sender<NetworkState>,
    ) -> Result<(), NetworkError> {
        // Only a container in the mode `Bridge` is attached to networks.
        let Some(spec) = task.container.as_ref().ok().filter(|spec| spec.network_mode == NetworkMode::Bridge)
        else {
            return Ok(());
        };
        self.components.network.set_ports_closed(task.id, task.holds_clients).await?;
        self.components.network.set_allowed_sources(task.id, &task.allowed_sources).await?;
        let attached = self.components.network.set_networks(task.id, &list_requested_networks(spec)).await?;
        let addresses = attached.network_addresses();
        if state.borrow().addresses == addresses {
            return Ok(());
        }
        let hosts = self.components.node_config.task_dir(task.id).join(spec::HOSTS);
        update_hosts_file(&hosts, &choose_hostname(task, spec), &attached)
            .map_err(NetworkError::io("write", &hosts))?;
        state.send_modify(|state| state.addresses = addresses);
        Ok(())
    }
}

/// Updates the address of the task's own host name. The file is bind-mounted into the container, so it is
/// overwritten in place: the container would not see a file that replaces it.
fn update_hosts_file(hosts: &Path, name: &str, attached: &Attachment) -> std::io::Result<()> {
    let old_text = std::fs::read_to_string(hosts)?;
    let has_own_name = |names: &str| names.split(' ').any(|known_name| known_name == name);
    let new_text = spec::replace_host_address(&old_text, attached.address, has_own_name);
    if new_text == old_text { Ok(()) } else { std::fs::write(hosts, new_text) }
}

/// Returns the cluster's networks of a container, with the highest priority first. The container's
/// connections to the outside use the first network.
pub(super) fn list_requested_networks(spec: &ContainerSpec) -> Vec<RequestedNetwork<'_>> {
    let settings = |name: &str| spec.networks.get(name);
    let mut networks: Vec<RequestedNetwork<'_>> = spec
        .network_names()
        .map(|name| (name, settings(name).and_then(|settings| settings.address)))
        .collect();
    networks.sort_by_key(|(name, _)| std::cmp::Reverse(settings(name).map(|settings| settings.priority)));
    networks
}
