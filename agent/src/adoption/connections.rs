//! Records the connections of containers before their stop, and tries them again from Wharf's tasks.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use procfs::net::TcpState;
use wharf_adopt::api::Container;
use wharf_adopt::connections::{HOST_GATEWAY, Lookup, Sockets, find_connections};
use wharf_files::run_blocking;
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::tried_connection::Outcome;
use wharf_proto::v1::{AdoptedConnection, AdoptionCheck, AdoptionRecord, ConnectionLookup, TriedConnection};

use super::containers::is_task;
use super::docker::{Docker, Inspection};
use super::files::find_process;
use super::own_files::list_slots;
use super::replies::Replies;
use super::{Adoptions, machine};
use crate::network::run_in_namespace;
use crate::worker::AdoptedSlot;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest number of connections in a record. A scanner of ports has thousands.
const MAX_CONNECTIONS: usize = 100;

/// Stores in the records the connections from and to their containers, which must still run.
pub(super) async fn record(docker: &Docker, records: &mut [AdoptionRecord]) -> Result<()> {
    let mut containers = Vec::new();
    for listed in docker.list_containers().await? {
        if listed.is_running() {
            containers.extend(docker.inspect_container(&listed.id).await?.map(|found| found.model));
        }
    }
    // Swarm's tasks reach each other at virtual IPs, and the other modes have no namespace of their own.
    containers.retain(|container| {
        let mode = &container.host_config.network_mode;
        !is_task(container) && mode != "host" && !mode.starts_with("container:")
    });
    let host_gateway = machine::find_host_gateway(docker).await?;
    let found = run_blocking(move || -> Result<_> {
        let sockets = Vec::from_iter(containers.iter().filter_map(read_sockets));
        let name = |id: &str| containers.iter().find(|it| it.id == id).map_or("", Container::name).to_owned();
        let connections = find_connections(&sockets, host_gateway).into_iter();
        Ok(Vec::from_iter(connections.map(|connection| {
            let lookup = match connection.lookup {
                Lookup::Name => ConnectionLookup::Name,
                Lookup::Address => ConnectionLookup::Address,
                Lookup::HostGateway => ConnectionLookup::HostGateway,
            };
            AdoptedConnection {
                source: connection.source.to_owned(),
                source_name: name(connection.source),
                target: connection.target.unwrap_or_default().to_owned(),
                target_name: name(connection.target.unwrap_or_default()),
                address: connection.address.to_string(),
                is_through_machine: connection.is_through_machine,
                lookup: lookup.into(),
            }
        })))
    });
    let found = found.await?;
    let all = BTreeSet::from_iter(records.iter().flat_map(|it| &it.containers).map(|it| it.id.clone()));
    for record in records {
        let has = |id: &str| record.containers.iter().any(|container| container.id == id);
        // A client that stays in Docker can only keep its way through a published port.
        let is_own = |it: &&AdoptedConnection| {
            has(&it.source) || (has(&it.target) && it.is_through_machine && !all.contains(&it.source))
        };
        record.connections = found.iter().filter(is_own).take(MAX_CONNECTIONS).cloned().collect();
    }
    Ok(())
}

/// Returns `None` if the container has ended. Blocks.
fn read_sockets(container: &Container) -> Option<Sockets<'_>> {
    let process = procfs::process::Process::new(find_container_process(container)?).ok()?;
    let entries = [process.tcp().ok()?, process.tcp6().unwrap_or_default()].concat();
    let listening = entries.iter().filter(|entry| entry.state == TcpState::Listen);
    let connected =
        entries.iter().filter(|it| matches!(it.state, TcpState::Established | TcpState::TimeWait));
    Some(Sockets {
        container,
        listening: listening.map(|entry| entry.local_address.port()).collect(),
        connected: connected.map(|entry| (entry.local_address, entry.remote_address)).collect(),
    })
}

fn find_container_process(container: &Container) -> Option<i32> {
    find_process(&container.id, container.state.pid)
}

/// Network namespace from which a connection is tried, and the addresses of which one must answer.
struct Attempt {
    namespace: PathBuf,
    addresses: Vec<SocketAddr>,
}

impl Attempt {
    /// Blocks.
    fn run(&self) -> Outcome {
        let mut outcome = Outcome::NotTried("they share no network".to_owned());
        for address in &self.addresses {
            let connect = || Ok(TcpStream::connect_timeout(address, CONNECT_TIMEOUT));
            outcome = match run_in_namespace(&self.namespace, connect) {
                Ok(Ok(_)) => return Outcome::Reached(address.to_string()),
                Ok(Err(error)) => Outcome::Failed(format!("{address}: {error}")),
                Err(error) => Outcome::Failed(error.to_string()),
            };
        }
        outcome
    }
}

impl Adoptions {
    /// Tries each recorded connection once, and answers with the results.
    pub(super) async fn check(&self, names: &[String], replies: &Replies) -> Result<()> {
        let records = self.records.require(names).await?;
        let slots = list_slots(&records)?;
        let mut attempts = Vec::new();
        for connection in records.iter().flat_map(|record| &record.connections) {
            attempts.push(self.try_connection(&records, &slots, connection));
        }
        let connections = join_all(attempts).await.into_iter().collect::<Result<_>>()?;
        let mut check = AdoptionCheck { connections, ..AdoptionCheck::default() };
        for task in self.worker.assignments() {
            let has_check =
                || self.worker.prepared(task.id).is_some_and(|prepared| prepared.health.is_some());
            if records.iter().any(|record| record.stack == task.stack) && has_check() {
                check.services_with_health_check.push(task.service.clone());
            }
        }
        replies.send(Reply::Check(check)).await;
        Ok(())
    }

    async fn try_connection(
        &self,
        records: &[AdoptionRecord],
        slots: &[(Inspection, AdoptedSlot)],
        connection: &AdoptedConnection,
    ) -> Result<TriedConnection> {
        let find_slot =
            |id: &str| slots.iter().find(|(container, _)| container.id == id).map(|(_, slot)| slot);
        let is_recorded = |id: &str| records.iter().flat_map(|it| &it.containers).any(|it| it.id == id);
        let (source, target) = (find_slot(&connection.source), find_slot(&connection.target));
        let address: SocketAddr = connection.address.parse().context("the record has an invalid address")?;
        let attempt = if !connection.is_through_machine && !is_recorded(&connection.target) {
            Err(format!("it is cut, because {} stays in Docker", connection.target_name))
        } else if is_recorded(&connection.source) {
            self.plan_attempt(source, target, address, connection.lookup())
        } else {
            let container = Docker::connect().await?.inspect_container(&connection.source).await?;
            let pid = container.and_then(|container| find_container_process(&container));
            let namespace = pid.map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
            let attempt = namespace.map(|namespace| Attempt { namespace, addresses: vec![address] });
            attempt.ok_or_else(|| "the client no longer runs".to_owned())
        };
        let outcome = match attempt {
            Ok(attempt) => run_blocking(move || anyhow::Ok(attempt.run())).await?,
            Err(obstacle) => Outcome::NotTried(obstacle),
        };
        let name =
            |slot: Option<&AdoptedSlot>, old: &str| slot.map_or(old, |it| it.service.as_str()).to_owned();
        Ok(TriedConnection {
            source: name(source, &connection.source_name),
            target: name(target, &connection.target_name),
            port: address.port().into(),
            outcome: Some(outcome),
        })
    }

    /// Returns the attempt for a client that was adopted, or the reason why there is none.
    fn plan_attempt(
        &self,
        source: Option<&AdoptedSlot>,
        target: Option<&AdoptedSlot>,
        address: SocketAddr,
        lookup: ConnectionLookup,
    ) -> Result<Attempt, String> {
        let find = |slot: Option<&AdoptedSlot>| {
            let task = self.worker.find_running_task(slot?)?;
            Some((self.worker.find_attachment(task.id)?, task))
        };
        let (client, task) = find(source).ok_or("the client has no task on this node")?;
        let mut hosts = task.container.iter().flat_map(|spec| &spec.extra_hosts);
        let addresses = match lookup {
            ConnectionLookup::HostGateway if hosts.any(|(_, address)| address == HOST_GATEWAY) => {
                vec![self.worker.gateway().into()]
            }
            ConnectionLookup::HostGateway | ConnectionLookup::Address => vec![address.ip()],
            ConnectionLookup::Name => {
                let (server, _) = find(target).ok_or("the server has no task on this node")?;
                let own = client.network_addresses();
                let shared = server.network_addresses().into_iter().filter(|(vni, _)| own.contains_key(vni));
                // Containers of Docker's default bridge are only in the node's own network.
                shared.map(|(_, address)| address).chain([server.address]).map(IpAddr::from).collect()
            }
        };
        let addresses = addresses.into_iter().map(|ip| SocketAddr::new(ip, address.port())).collect();
        Ok(Attempt { namespace: client.netns, addresses })
    }
}
