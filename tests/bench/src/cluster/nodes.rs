//! Joins the nodes to the cluster, and runs each as a task of this process, with its own certificate and
//! connection.

use std::{net::Ipv4Addr, sync::Arc};

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::{sync::mpsc, task::JoinHandle};
use wharf_agent::tasks::reports::Reports;
use wharf_identity::{
    CredentialsCell, Dialer, IdentityDirectory, JoinDetails, JoinToken, Role, join_with_retries,
};
use wharf_proto::v1::{NodeDescription, Platform};

use super::{
    counters::Counters,
    node::{Incident, Node},
};
use crate::{connection::node_name, controllers::Controllers};

/// Number of simultaneous joins. A controller allows no more from one address.
const PARALLEL_JOINS: usize = 16;
/// Address that the first node reports. Nothing connects to it.
pub const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 10);

/// Running node. Dropping it ends its connection and its tasks.
pub struct RunningNode {
    /// Events that happen to the node.
    pub incidents: mpsc::UnboundedSender<Incident>,
    /// States of its tasks.
    pub reports: Arc<Reports>,
    task: JoinHandle<()>,
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Joins and starts this number of nodes.
pub async fn start_nodes(
    controllers: &Controllers,
    count: u32,
    counters: &Arc<Counters>,
) -> anyhow::Result<Vec<RunningNode>> {
    let token: JoinToken = controllers.token("agent").await?.parse()?;
    let nodes = (0..count).map(|number| start_node(number, controllers.addresses(), &token, counters));
    stream::iter(nodes).buffered(PARALLEL_JOINS).try_collect().await
}

async fn start_node(
    number: u32,
    addresses: &[String],
    token: &JoinToken,
    counters: &Arc<Counters>,
) -> anyhow::Result<RunningNode> {
    let description = NodeDescription {
        hostname: node_name(number as usize),
        address: Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number).to_string(),
        platform: Some(Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() }),
        nano_cpus: 16_000_000_000,
        memory: 64 << 30,
        cgroups: "v2".to_owned(),
        ..NodeDescription::default()
    };
    let details = JoinDetails {
        role: Role::Agent,
        name: description.hostname.clone(),
        advertise_address: String::new(),
        names: Vec::new(),
        description: Some(description.clone()),
        level: wharf_model::level::Level::NEWEST.0.into(),
    };
    // Real nodes would not write their identities to the disk of the controllers.
    let directory = tempfile::tempdir_in("/dev/shm").context("cannot create a directory in /dev/shm")?;
    let identity = IdentityDirectory::new(directory.path());
    let joined =
        join_with_retries(addresses, token, &details, &identity).await.context("a node cannot join")?;
    let dialer = Dialer::new(addresses.to_vec(), CredentialsCell::new(joined.credentials));
    let (incidents, receiver) = mpsc::unbounded_channel();
    let reports = Arc::new(Reports::default());
    let node = Node::new(description, counters.clone(), reports.clone(), receiver);
    Ok(RunningNode { incidents, reports, task: tokio::spawn(node.run(dialer)) })
}
