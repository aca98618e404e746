//! Collects the parts of a scrape: from each controller its own series, and through the leader the counters
//! of all agents.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};
use tonic::{Request, Response, Status};

use super::controllers::{describe_controller, format_controller_label};
use crate::{
    core::Core,
    leader::{agent_queries::ask_agents_within, dispatcher::Dispatcher},
};
use wharf_identity::CredentialsCell;
use wharf_metrics::{Labels, Page};
use wharf_model::{Controller, ids::NodeId};
use wharf_proto::v1::{
    ClusterUsage, ControllerMetrics, GetMetricsRequest, ListProblemsRequest, Problems,
    metrics_api_client::MetricsApiClient, metrics_api_server::MetricsApi, open_stream, stream_data::Data,
};

/// Longest wait for the agents. It is shorter than `CONTROLLER_TIMEOUT`, so that the leader can answer in
/// time.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for another controller. Prometheus gives up after 10 s.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which scrapes share the counters of the agents, so that frequent scrapes cannot overload the
/// agents.
const USAGE_LIFETIME: Duration = Duration::from_secs(1);
/// Largest size of the counters of all nodes in bytes. A container needs about 200.
const MAX_USAGE_BYTES: usize = 256 << 20;

/// Collects the metrics of this controller and of the agents.
pub(crate) struct Collector {
    pub(super) core: Arc<Core>,
    pub(super) credentials: CredentialsCell,
    data_dir: PathBuf,
    /// Last counters of the agents, with the time at which they were complete.
    usage: Mutex<Option<(Instant, ClusterUsage)>>,
}

impl Collector {
    pub(crate) fn new(core: Arc<Core>, credentials: CredentialsCell, data_dir: PathBuf) -> Arc<Self> {
        Arc::new(Collector { core, credentials, data_dir, usage: Mutex::default() })
    }

    /// Returns the series of all controllers that answer.
    pub(super) async fn collect_controllers(&self) -> Page {
        let state = self.core.published.state();
        let mut page = Page::default();
        let texts = join_all(state.controllers().map(|controller| self.ask_controller(controller))).await;
        for (controller, text) in state.controllers().zip(texts) {
            let labels =
                Labels::default().with("controller", &format_controller_label(&state, controller.id));
            page.add(
                "wharf_controller_up",
                "1 if the controller has sent its metrics.",
                &labels,
                u8::from(text.is_some()),
            );
            page.merge(&text.unwrap_or_default());
        }
        page
    }

    async fn ask_controller(&self, controller: &Controller) -> Option<String> {
        if controller.id == self.core.id {
            return Some(self.describe_own());
        }
        let mut client = MetricsApiClient::new(self.core.peers.channel(controller.id.0).ok()?);
        let response =
            timeout(CONTROLLER_TIMEOUT, client.get_controller_metrics(GetMetricsRequest::default())).await;
        Some(response.ok()?.ok()?.into_inner().text)
    }

    fn describe_own(&self) -> String {
        describe_controller(&self.core, &self.credentials.get(), &self.data_dir)
    }

    /// Returns the counters of the agents, or `None` if no leader answers.
    pub(super) async fn collect_usage(&self) -> Option<ClusterUsage> {
        let leader = self.core.leadership.borrow().leader?;
        if leader == self.core.id.0 {
            return self.ask_agents().await;
        }
        let client = MetricsApiClient::new(self.core.peers.channel(leader).ok()?);
        let mut client = client.max_decoding_message_size(MAX_USAGE_BYTES);
        let response = timeout(CONTROLLER_TIMEOUT, client.collect_usage(GetMetricsRequest::default())).await;
        Some(response.ok()?.ok()?.into_inner())
    }

    /// Returns the counters of all responding agents, or `None` if this controller is not the leader.
    /// Concurrent scrapes wait for the lock of the cache, and so share one round of requests.
    async fn ask_agents(&self) -> Option<ClusterUsage> {
        let sessions = self.core.extension::<Dispatcher>().current_sessions()?;
        let mut cached = self.usage.lock().await;
        if let Some((_, usage)) = cached.as_ref().filter(|(at, _)| at.elapsed() < USAGE_LIFETIME) {
            return Some(usage.clone());
        }
        let state = self.core.published.state();
        let responding: Vec<NodeId> =
            state.nodes().map(|node| node.id).filter(|id| sessions.is_responding(*id)).collect();
        let count = u32::try_from(responding.len()).unwrap_or(u32::MAX);
        let mut nodes = BTreeMap::new();
        let mut add_answer = |node: NodeId, answer: Data| {
            if let Data::Usage(usage) = answer {
                nodes.insert(node.to_string(), *usage);
            }
        };
        let question = open_stream::What::Usage(GetMetricsRequest::default());
        // A scrape shows a missing node by the absence of its series.
        ask_agents_within(AGENTS_TIMEOUT, &sessions, &state, responding, &question, &mut add_answer).await;
        let usage = ClusterUsage { nodes, sessions: count };
        *cached = Some((Instant::now(), usage.clone()));
        Some(usage)
    }
}

/// Handles the requests of other controllers.
pub(crate) struct MetricsService(pub(crate) Arc<Collector>);

#[tonic::async_trait]
impl MetricsApi for MetricsService {
    async fn get_controller_metrics(
        &self,
        _: Request<GetMetricsRequest>,
    ) -> Result<Response<ControllerMetrics>, Status> {
        Ok(Response::new(ControllerMetrics { text: self.0.describe_own() }))
    }

    async fn collect_problems(
        &self,
        request: Request<ListProblemsRequest>,
    ) -> Result<Response<Problems>, Status> {
        crate::features::problems::read_own_problems(&self.0.core, request.get_ref()).await.map(Response::new)
    }

    async fn collect_usage(&self, _: Request<GetMetricsRequest>) -> Result<Response<ClusterUsage>, Status> {
        self.0
            .ask_agents()
            .await
            .map(Response::new)
            .ok_or_else(|| Status::unavailable("this controller is not the leader"))
    }
}
