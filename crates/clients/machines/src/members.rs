//! Lists the controllers and nodes of a cluster, and matches them to machines. A machine's `Facts` are what
//! it reports about itself, including the cluster and id in each of its certificates.

use crate::{
    client::{Client, into_controllers, into_nodes, list_request, request_id},
    facts::{AGENT, CONTROLLER, Facts},
    failure::{Failure, Result},
    operations::join_tokens,
    output::{advise_wharf, time::now_millis},
    proof::ProvenNode,
};

use std::collections::BTreeMap;
use wharf_proto::v1::{
    Controller, GetProxyRequest, GetRequest, Kind, Node, ProxyDescription, SetNodeLabelsRequest,
};

pub(super) use wharf_model::SSH_LABEL;

#[derive(Debug)]
pub(super) struct Members {
    /// Id of the cluster.
    pub(super) cluster: String,
    pub(super) controllers: Vec<Controller>,
    pub(super) nodes: Vec<Node>,
}

impl Members {
    pub(super) async fn fetch(client: &Client) -> Result<Self> {
        Self::read(client, /* stale */ false).await
    }

    /// Fetches the members. With `stale`, a controller also answers without a leader, perhaps with outdated
    /// data.
    pub(super) async fn read(client: &Client, stale: bool) -> Result<Self> {
        let request = |kind| GetRequest { stale, ..list_request(kind) };
        Ok(Members {
            cluster: client.credentials.get().identity().cluster.clone(),
            controllers: into_controllers(client.get(&request(Kind::Controller)).await?),
            nodes: into_nodes(client.get(&request(Kind::Node)).await?),
        })
    }

    /// Returns the addresses of the controllers.
    pub(super) fn list_addresses(&self) -> Vec<String> {
        self.controllers.iter().map(|controller| controller.address.clone()).collect()
    }

    pub(super) fn count_voters(&self) -> usize {
        self.controllers.iter().filter(|controller| controller.role != "learner").count()
    }

    /// Returns the node that a machine claims to be. Tokens and labels need a [`ProvenNode`].
    pub(super) fn find_node(&self, facts: &Facts) -> Option<&Node> {
        self.nodes.iter().find(|node| self.is_own_machine(facts) && facts.find_id(AGENT) == Some(&node.id))
    }

    pub(super) fn find_controller(&self, facts: &Facts) -> Option<&Controller> {
        self.controllers.iter().find(|controller| {
            self.is_own_machine(facts) && facts.find_id(CONTROLLER) == Some(&controller.id)
        })
    }

    /// Returns the `ssh` destination for a machine that the user has named. If `word` is the name of a node,
    /// that is the destination in the node's label. Otherwise it is `word` itself.
    pub(super) fn find_destination<'a>(&'a self, word: &'a str) -> &'a str {
        let node = self.nodes.iter().find(|node| node.name == word);
        node.and_then(|node| node.labels.get(SSH_LABEL)).map_or(word, String::as_str)
    }

    /// Returns whether no program of a machine belongs to another cluster. Ids are only unique within a
    /// cluster, so a matching id alone proves nothing.
    fn is_own_machine(&self, facts: &Facts) -> bool {
        facts.list_clusters().all(|cluster| cluster == self.cluster)
    }
}

/// Returns the settings and the ports of the proxies. Returns `None` if the request fails.
pub(super) async fn fetch_proxy(client: &Client) -> Option<ProxyDescription> {
    client.call_proxy(async |mut api| api.get_proxy(GetProxyRequest {}).await).await.ok()
}

/// Sets a label that leads later commands to the machine of a node.
pub(super) async fn label_node(client: &Client, node: &ProvenNode, name: &str, value: String) -> Result<()> {
    change_labels(client, node, [(name.to_owned(), value)].into(), Vec::new()).await
}

pub(super) async fn remove_label(client: &Client, node: &ProvenNode, name: &str) -> Result<()> {
    change_labels(client, node, BTreeMap::new(), vec![name.to_owned()]).await
}

async fn change_labels(
    client: &Client,
    node: &ProvenNode,
    set: BTreeMap<String, String>,
    remove: Vec<String>,
) -> Result<()> {
    let request = SetNodeLabelsRequest { request_id: request_id(), node: node.id().to_owned(), set, remove };
    client.write(request, |mut api, request| async move { api.set_node_labels(request).await }).await?;
    Ok(())
}

/// Returns the join token for a new node, whose machine has no identity yet.
pub(super) async fn fetch_node_token(client: &Client) -> Result<String> {
    fetch_valid_token(client, AGENT).await
}

/// Returns the join token of a controller or a registry for the machine of a node, if that node is trusted.
pub(super) async fn fetch_token(client: &Client, role: &str, receiver: &ProvenNode) -> Result<String> {
    let nodes = Members::fetch(client).await?.nodes;

    if !nodes.iter().any(|node| node.id == receiver.id() && !node.untrusted) {
        return Err(Failure::failed(format!(
            "node {} is not trusted, so its machine gets no {role}; see: {}",
            receiver.id(),
            advise_wharf(["get", "nodes"])
        )));
    }
    fetch_valid_token(client, role).await
}

/// Returns the join token of a role, if it is still valid.
async fn fetch_valid_token(client: &Client, role: &str) -> Result<String> {
    let response = join_tokens::fetch(client, role).await?;
    if response.expires.is_some_and(|expires| expires <= now_millis()) {
        return Err(Failure::failed(format!(
            "the join token has expired; run: {}",
            advise_wharf(["token", "rotate", "--role", role])
        )));
    }
    Ok(response.token)
}

#[cfg(test)]
impl Members {
    /// Returns the healthy cluster `home`. Machine `m1` has the node `n1` and the controller `c1`, which
    /// leads, and so on.
    pub(super) fn example(machines: usize) -> Self {
        let create_controller = |number| Controller {
            id: format!("c{number}"),
            name: format!("m{number}"),
            role: if number == 1 { "leader" } else { "voter" }.to_owned(),
            reachable: true,
            version: "1".to_owned(),
            ..Controller::default()
        };
        let create_node = |number| Node {
            id: format!("n{number}"),
            name: format!("m{number}"),
            state: "ready".to_owned(),
            ..Node::default()
        };
        let (controllers, nodes) =
            (1..=machines).map(|number| (create_controller(number), create_node(number))).unzip();
        Members { cluster: "home".to_owned(), controllers, nodes }
    }
}
