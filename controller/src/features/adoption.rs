//! Relays the steps of `wharf adopt` to the agent of a node, and stores what the admin has asked for.
//!
//! * `relay`: takes a step, and stores its intent and its stage
//! * `progress`: limits the node's reports to that intent
//! * `volumes`: assigns delivered volumes to their node, and checks that they are there for the way back

mod progress;
mod relay;
mod volumes;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    access::{Call, ResponseStream, audit},
    core::Core,
    leader::{Feature, dispatcher::require_sessions},
};
use relay::Relay;
use wharf_model::ids::NodeId;
use wharf_proto::{
    missing_error,
    v1::{
        AdoptionReply, AdoptionRequest,
        adoption_api_server::{AdoptionApi, AdoptionApiServer},
        adoption_request::Step,
    },
};

/// Number of replies that can wait for the client.
const QUEUED_REPLIES: usize = 8;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(AdoptionApiServer::new(AdoptionService {
            core: core.clone(),
            stops: Mutex::default(),
        }))
    }
}

/// Handles the steps. The gate admits only admins.
struct AdoptionService {
    core: Arc<Core>,
    /// Each stop that is under way on a node holds a receiver of that node's channel.
    stops: Mutex<BTreeMap<NodeId, Arc<watch::Sender<()>>>>,
}

#[tonic::async_trait]
impl AdoptionApi for AdoptionService {
    type RunAdoptionStepStream = ResponseStream<AdoptionReply>;

    async fn run_adoption_step(
        &self,
        request: Request<AdoptionRequest>,
    ) -> Result<Response<Self::RunAdoptionStepStream>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let sessions = require_sessions(&self.core)?;
        let AdoptionRequest { node, step, .. } = request.into_inner();
        let step = step.ok_or_else(|| {
            Status::invalid_argument("the request has no step that the controllers know: upgrade them")
        })?;
        let found = self.core.published.state().find_node(&node).map(|found| (found.id, found.name.clone()));
        let (node, name) = found.ok_or_else(|| missing_error("node", format!("{node:.80}")))?;
        let stops = self.stops.lock().entry(node).or_insert_with(|| Arc::new(watch::channel(()).0)).clone();
        // A stop is under way from here on, although two commits precede the node's first word of it.
        let own_stop = matches!(step, Step::Stop(_)).then(|| stops.subscribe());
        if !matches!(step, Step::List(_)) {
            let mut entry = audit::describe("node.adopt", name.clone());
            entry.detail = describe_step(&step);
            call.record_decision(entry, Ok(())).await?;
        }
        let (replies, queue) = mpsc::channel(QUEUED_REPLIES);
        let relay = Relay { call, sessions, node, name, replies };
        // This goes on without the client, so that the state follows the node in any case.
        tokio::spawn(async move {
            if matches!(step, Step::List(_)) {
                relay.wait_for_stops(&stops).await;
            }
            let result = Box::pin(relay.run(step)).await;
            drop(own_stop);
            if let Err(status) = result {
                let _ = relay.replies.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(queue))))
    }
}

/// Describes a step for the audit log.
fn describe_step(step: &Step) -> String {
    let (verb, names) = match step {
        Step::Survey(_) => ("survey", Vec::new()),
        Step::ReadFiles(files) => {
            let in_containers = files.container_files.iter().map(|file| &file.path);
            ("read", files.paths.iter().chain(in_containers).cloned().collect())
        }
        Step::Begin(new) => ("begin", new.records.iter().map(|record| record.name.clone()).collect()),
        Step::TakeImages(new) => ("take", new.images.iter().map(|image| image.name.clone()).collect()),
        Step::TakeOver(old) => ("take over", old.records.iter().map(|record| record.name.clone()).collect()),
        Step::Finish(finish) => {
            (if finish.is_dry_run { "plan to finish" } else { "finish" }, finish.names.clone())
        }
        Step::List(projects) => ("list", projects.names.clone()),
        Step::Copy(projects) => ("copy", projects.names.clone()),
        Step::Stop(projects) => ("stop", projects.names.clone()),
        Step::Deliver(projects) => ("deliver", projects.names.clone()),
        Step::Check(projects) => ("check", projects.names.clone()),
        Step::ListOwnFiles(projects) => ("list own files", projects.names.clone()),
        Step::Confirm(projects) => ("confirm", projects.names.clone()),
        Step::CopyBack(projects) => ("copy back", projects.names.clone()),
        Step::GiveBack(projects) => ("give back", projects.names.clone()),
        Step::Resume(projects) => ("resume", projects.names.clone()),
    };
    format!("{verb} {}", names.join(", ")).trim_end().to_owned()
}
