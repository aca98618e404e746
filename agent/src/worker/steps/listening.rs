//! Observes when a program without a health check is ready for the clients that a release holds back.
//!
//! Such a program usually migrates its data first, and then listens. Its files do not say where: images
//! expose ports that they never use, and some open SSH long before HTTP. So the node waits for the ports at
//! which the previous version listened. It knows none of a service that is new, renamed or from another node,
//! and then waits for those at which clients arrive.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use wharf_model::Protocol;
use wharf_routes::table::Port;

use crate::network::ports::list_process_ports;
use crate::worker::Assignment;
use crate::worker::runner::Runner;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for the other ports, once the program listens at one of them. The new version may have dropped some.
const REMAINING_PORTS_TIME: Duration = Duration::from_secs(20);
/// Time for which the ports of a service without tasks on this node are kept at least.
const MEMORY_TIME: Duration = Duration::from_secs(24 * 3600);
/// From here on, the kernel chooses ports for programs that ask for any, so the next version has others.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

impl Runner {
    /// Remembers where the container listens, if a release stops it for a restore point.
    pub(in crate::worker) fn remember_listeners(&self) {
        let task = self.assignment.borrow().task.clone();
        let (Some(task), Some(started)) = (task.filter(|task| task.holds_clients), &self.started) else {
            return;
        };
        let mut ports = list_process_ports(started.pid);
        ports.retain(|port| *port < FIRST_EPHEMERAL_PORT);
        let assigned =
            BTreeSet::from_iter(self.worker.assignments().iter().map(|own| own.service_id.clone()));
        let mut all = self.worker.former_listeners.lock();
        all.retain(|service, (stopped, _)| assigned.contains(service) || stopped.elapsed() < MEMORY_TIME);
        // A version that has failed to listen says nothing about the one that returns.
        if ports.is_empty() {
            ports = all.remove(&task.service_id).map(|(_, known)| known).unwrap_or_default();
        }
        all.insert(task.service_id.clone(), (Instant::now(), ports));
    }

    /// Closes a task that is about to start to its clients, if a release holds them back. A write that they
    /// have had confirmed would be lost if the release returned to its point.
    pub(super) async fn hold_clients_back(&mut self) -> anyhow::Result<()> {
        let assignment = self.assignment.clone();
        let is_held = || assignment.borrow().task.as_ref().is_some_and(|task| task.holds_clients);
        if !is_held() {
            return Ok(());
        }
        let network = self.worker.components.network.clone();
        network.await_admission(self.id).await?;
        network.set_ports_closed(self.id, /* are_closed */ true).await?;
        // The clients may have been admitted meanwhile.
        if !is_held() {
            network.set_ports_closed(self.id, /* are_closed */ false).await?;
        }
        Ok(())
    }

    /// Returns the ports at which the program has to listen before its clients are admitted.
    pub(super) fn list_awaited_ports(&self) -> BTreeSet<u16> {
        let task = self.assignment.borrow().task.clone();
        let Some(task) = task.filter(|task| task.holds_clients) else { return BTreeSet::new() };
        let former =
            self.worker.former_listeners.lock().get(&task.service_id).map(|(_, ports)| ports.clone());
        let ports = task.container.iter().flat_map(|container| &container.ports);
        let published = ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target).collect();
        let exposed = self.prepared.as_ref().and_then(|prepared| prepared.exposed_port);
        choose_ports(former, published, &task.route_ports, exposed)
    }
}

/// Chooses the awaited ports. `former` is `None` if this agent has not seen the previous version stop, and
/// `exposed` is the port of the image.
fn choose_ports(
    former: Option<BTreeSet<u16>>,
    published: BTreeSet<u16>,
    routed: &[u16],
    exposed: Option<u16>,
) -> BTreeSet<u16> {
    let mut ports = match former {
        Some(former) if !former.is_empty() => return former,
        // The previous version has not used its published ports.
        Some(_) => BTreeSet::new(),
        None => published,
    };
    ports.extend(routed.iter().map(|port| if *port == 0 { Port::default().choose(exposed) } else { *port }));
    ports
}

/// Waits until the network namespace of a process listens at `ports`, or its clients are no longer held back.
pub(super) async fn wait_until_listening(
    pid: i32,
    ports: BTreeSet<u16>,
    assignment: watch::Receiver<Assignment>,
) {
    let is_held = || assignment.borrow().task.as_ref().is_some_and(|task| task.holds_clients);
    let mut first_seen = None;
    while is_held() {
        let open = tokio::task::spawn_blocking(move || list_process_ports(pid)).await.unwrap_or_default();
        if open.is_superset(&ports) {
            return;
        }
        if !open.is_empty() && first_seen.get_or_insert_with(Instant::now).elapsed() >= REMAINING_PORTS_TIME {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_known_listeners_the_ports_of_clients_are_awaited() {
        let none = BTreeSet::<u16>::new;
        assert_eq!(choose_ports(None, none(), &[3000], Some(22)), BTreeSet::from([3000]));
        assert_eq!(choose_ports(None, BTreeSet::from([22]), &[0], Some(8080)), BTreeSet::from([22, 8080]));
        assert_eq!(choose_ports(Some(none()), BTreeSet::from([22]), &[0], None), BTreeSet::from([80]));
        assert_eq!(choose_ports(Some(BTreeSet::from([81])), none(), &[3000], None), BTreeSet::from([81]));
        assert_eq!(choose_ports(None, none(), &[], Some(8080)), none());
    }
}
