//! gRPC service for historical usage metrics and the logs of removed tasks. The leader handles all calls: it
//! asks the agents that may have the data, and merges their answers.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::{
    Reported, list_removed_logs,
    usage::{UsageSum, choose_steps},
};
use crate::{
    access::{Call, readable::list_readable_stacks, refuse},
    base::clock,
    core::Core,
    leader::{
        agent_queries::ask_agents,
        dispatcher::{Sessions, require_sessions},
    },
};
use wharf_model::ids::NodeId;
use wharf_proto::{
    missing_error,
    v1::{
        Kind, NodeUse, NodeUseList, NodeUseRequest, RemovedLogs, RemovedLogsRequest, UsageHistory,
        UsageRequest,
        history_api_server::{HistoryApi, HistoryApiServer},
        open_stream::What,
        stream_data::Data,
    },
};
use wharf_replicated::access::{Action, Rights};

/// Largest number of names in a request.
const MAX_NAMES: usize = 100;
/// Longest name in a request, in bytes.
const MAX_NAME_LENGTH: usize = 1024;

/// Handles requests about the past.
pub(crate) struct HistoryService(Arc<Core>);

impl HistoryService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> HistoryApiServer<Self> {
        HistoryApiServer::new(HistoryService(core))
    }

    /// Checks that the caller may take an action in some stack, and returns its rights and the agents'
    /// sessions.
    fn begin<T>(&self, request: &Request<T>, action: Action) -> Result<(Rights, Arc<Sessions>), Status> {
        let rights = Call::from_request(&self.0, request)?.rights().clone();
        rights.check_anywhere(action).map_err(refuse)?;
        Ok((rights, require_sessions(&self.0)?))
    }
}

/// Checks names before they are sent to agents.
fn check_names(names: &[String]) -> Result<(), Status> {
    if names.len() > MAX_NAMES || names.iter().any(|name| name.len() > MAX_NAME_LENGTH) {
        let message = format!("give at most {MAX_NAMES} names, each with at most {MAX_NAME_LENGTH} bytes");
        return Err(Status::invalid_argument(message));
    }
    Ok(())
}

#[tonic::async_trait]
impl HistoryApi for HistoryService {
    async fn read_usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageHistory>, Status> {
        let (rights, sessions) = self.begin(&request, Action::Read)?;
        let request = request.into_inner();
        let state = self.0.published.state();
        check_names(&request.names)?;
        let mut query = choose_steps(&request, clock::now().0).ok_or_else(|| {
            Status::invalid_argument("the time must begin before its end, and end within the last 8 days")
        })?;
        // The agents filter their data by this list.
        query.readable = Some(list_readable_stacks(&state, &rights, Action::Read));
        let is_for_nodes = request.kind() == Kind::Node;
        let names_nodes = is_for_nodes && !request.names.is_empty();
        // Choose the nodes to ask. Names of nodes select them directly. Names of services and routes are
        // passed on in the query, to the nodes that may have data for them.
        let nodes = match request.kind() {
            Kind::Node if !request.names.is_empty() => {
                let find = |name: &String| {
                    state.find_node(name).map(|node| node.id).ok_or_else(|| missing_error("node", name))
                };
                let mut nodes = request.names.iter().map(find).collect::<Result<Vec<_>, _>>()?;
                nodes.sort_unstable();
                nodes.dedup();
                nodes
            }
            Kind::Node | Kind::Service | Kind::Route => {
                query.names = request.names;
                sessions.extension::<Reported>().select_nodes(&state, &query.names)
            }
            _ => {
                return Err(Status::invalid_argument("kind: only nodes, services and routes have a history"));
            }
        };
        let question = What::UsageHistory(query.clone());
        let mut sum = UsageSum::default();
        let mut add_answer = |node: NodeId, answer: Data| {
            let Data::UsageHistory(mut part) = answer else { return };
            if is_for_nodes {
                // A node's series get their name from the state, whatever the agent has sent.
                for series in &mut part.series {
                    series.name = state.node_name(node);
                }
            }
            sum.add(&query, part);
        };
        let mut coverage = ask_agents(&sessions, &state, nodes, &question, &mut add_answer).await;
        if !names_nodes {
            coverage = coverage.add_removed(&state, query.since);
        }
        let missing_nodes = coverage.require_answer("measurements")?;
        Ok(Response::new(sum.finish(&query, missing_nodes)))
    }

    async fn list_node_use(&self, request: Request<NodeUseRequest>) -> Result<Response<NodeUseList>, Status> {
        let (_, sessions) = self.begin(&request, Action::Read)?;
        let nodes = sessions.extension::<Reported>().read_recent().nodes.into_iter();
        let nodes = nodes.filter(|(node, _)| sessions.is_responding(*node));
        let nodes = nodes.map(|(node, used)| (node.to_string(), NodeUse::clone(&used))).collect();
        Ok(Response::new(NodeUseList { nodes }))
    }

    async fn list_removed_logs(
        &self,
        request: Request<RemovedLogsRequest>,
    ) -> Result<Response<RemovedLogs>, Status> {
        let (rights, sessions) = self.begin(&request, Action::Logs)?;
        let name = request.into_inner().name;
        let state = self.0.published.state();
        check_names(std::slice::from_ref(&name))?;
        Ok(Response::new(list_removed_logs(&sessions, &state, &rights, &name, /* since */ 0).await))
    }
}
