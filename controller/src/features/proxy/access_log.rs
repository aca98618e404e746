//! Searches the access logs of the nodes' proxies, and keeps the latest requests of all of them.

use std::collections::BTreeMap;

use tonic::Status;

use crate::{
    access::readable::{list_existing_stacks, list_readable_stacks},
    leader::{agent_queries::ask_agents, dispatcher::Sessions},
};
use wharf_leader::routing::runs_proxy;
use wharf_model::ids::NodeId;
use wharf_proto::{
    missing_error,
    proxy_log::{LoggedRequest, MAX_LINES, RequestFilter},
    v1::{ProxyLog, ReadProxyLogRequest, open_stream::What, stream_data::Data},
};
use wharf_replicated::{
    access::{Action, Rights},
    state::State,
};

/// Largest number of names, and of statuses, in a request.
const MAX_CONDITIONS: usize = 100;
/// Longest name in a request, in bytes.
const MAX_NAME_LENGTH: usize = 1024;
/// Largest size of the lines in a response. A controller that forwards it accepts 4 MiB.
const MAX_BYTES: usize = 3 << 20;

/// Returns the matching requests of one node, or of all nodes that may have run a proxy.
pub(super) async fn search(
    sessions: &Sessions,
    state: &State,
    rights: &Rights,
    mut request: ReadProxyLogRequest,
) -> Result<ProxyLog, Status> {
    if request.names.len().max(request.statuses.len()) > MAX_CONDITIONS
        || request.names.iter().any(|name| name.is_empty() || name.len() > MAX_NAME_LENGTH)
    {
        return Err(Status::invalid_argument(format!(
            "give at most {MAX_CONDITIONS} statuses and names, each name with 1 to {MAX_NAME_LENGTH} bytes"
        )));
    }
    let is_for_all = request.node.is_empty();
    // A node that responds is asked even without a proxy, because it may have run one earlier.
    let nodes = state.nodes().filter(|node| {
        if is_for_all {
            sessions.is_responding(node.id) || runs_proxy(state, node)
        } else {
            node.name == request.node
        }
    });
    let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();
    if nodes.is_empty() && !is_for_all {
        return Err(missing_error("node", format!("{:.80}", request.node)));
    }
    // Even `view:*` does not include the requests of the console, nor those without a route.
    request.readable = Some(if rights.is_admin() {
        list_readable_stacks(state, rights, Action::Logs)
    } else {
        list_existing_stacks(state, rights, Action::Logs)
    });
    let limit = request.tail.min(MAX_LINES);
    // The additional line shows whether there are earlier ones.
    request.tail = limit + 1;
    let filter = RequestFilter::new(&request);
    let mut latest = LatestLines { limit: limit as usize, ..LatestLines::default() };
    let mut add_answer = |node: NodeId, answer: Data| {
        if let Data::Bytes(lines) = answer {
            latest.add(&filter, node, &String::from_utf8_lossy(&lines));
        }
    };
    let question = What::ProxyLog(request.clone());
    let mut coverage = ask_agents(sessions, state, nodes, &question, &mut add_answer).await;
    if let Some(since) = request.since.filter(|_| is_for_all) {
        coverage = coverage.add_removed(state, since);
    }
    let missing_nodes = coverage.require_answer("requests")?;
    let mut log = ProxyLog { truncated: latest.is_truncated, missing_nodes, ..ProxyLog::default() };
    for (node, line) in latest.lines.into_values() {
        let text = log.nodes.entry(state.node_name(node)).or_default();
        text.push_str(&line);
        text.push('\n');
    }
    Ok(log)
}

/// The latest of the lines that nodes have sent so far.
#[derive(Default)]
struct LatestLines {
    limit: usize,
    /// Lines by the start of their request, and a number that tells equal times apart.
    lines: BTreeMap<(String, usize), (NodeId, String)>,
    /// Number of the lines so far, including the dropped ones.
    count: usize,
    bytes: usize,
    /// Start of the latest dropped request. Earlier ones are dropped too, so that the result has no gap.
    dropped_until: String,
    is_truncated: bool,
}

impl LatestLines {
    fn add(&mut self, filter: &RequestFilter<'_>, node: NodeId, text: &str) {
        // An agent of the previous release does not filter, so its lines may all be dropped below.
        self.is_truncated |= text.lines().count() > self.limit;
        for line in text.lines() {
            let Ok(logged) = serde_json::from_str::<LoggedRequest>(line) else { continue };
            if !filter.selects(&logged) || logged.start < self.dropped_until {
                continue;
            }
            self.count += 1;
            self.bytes += line.len();
            self.lines.insert((logged.start, self.count), (node, line.to_owned()));
            while (self.lines.len() > self.limit || self.bytes > MAX_BYTES)
                && let Some(((start, _), (_, oldest))) = self.lines.pop_first()
            {
                self.bytes -= oldest.len();
                self.dropped_until = start;
                self.is_truncated = true;
            }
        }
    }
}
