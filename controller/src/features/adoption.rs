//! Relays the steps of `wharf adopt` to the agent of a node, which keeps their records.
//!
//! The leader adds what only the cluster knows. It assigns delivered volumes to their node, so that they
//! never start empty elsewhere. And it refuses to give data back to Docker while a volume is on another node.

use std::{sync::Arc, time::Duration};

use ring::rand::{SecureRandom, SystemRandom};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    access::{Call, ResponseStream, audit, write},
    core::Core,
    leader::{
        Feature,
        dispatcher::{Sessions, require_sessions},
    },
};
use wharf_cluster::{command::Command, ids::NodeId};
use wharf_proto::{
    missing_error,
    v1::{
        AdoptedProjects, AdoptionPhase, AdoptionRecord, AdoptionReply, AdoptionRequest,
        adoption_api_server::{AdoptionApi, AdoptionApiServer},
        adoption_reply::Reply,
        adoption_request::Step,
        open_stream::What,
        stream_data::Data,
    },
};

/// Longest wait for a node's report of the volumes that it has got.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of replies that can wait for the client.
const QUEUED_REPLIES: usize = 8;

type Replies = mpsc::Sender<Result<AdoptionReply, Status>>;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(AdoptionApiServer::new(AdoptionService(core.clone())))
    }
}

/// Handles the steps. The gate admits only admins.
struct AdoptionService(Arc<Core>);

#[tonic::async_trait]
impl AdoptionApi for AdoptionService {
    type RunAdoptionStepStream = ResponseStream<AdoptionReply>;

    async fn run_adoption_step(
        &self,
        request: Request<AdoptionRequest>,
    ) -> Result<Response<Self::RunAdoptionStepStream>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        let sessions = require_sessions(&self.0)?;
        let AdoptionRequest { node, step } = request.into_inner();
        let step = step.ok_or_else(|| {
            Status::invalid_argument("the request has no step that the controllers know: upgrade them")
        })?;
        let found = self.0.published.state().find_node(&node).map(|found| (found.id, found.name.clone()));
        let (node, name) = found.ok_or_else(|| missing_error("node", format!("{node:.80}")))?;
        if !matches!(step, Step::List(_)) {
            let mut entry = audit::describe("node.adopt", name.clone());
            entry.detail = describe_step(&step);
            call.record_decision(entry, Ok(())).await?;
        }
        let relay = Relay { core: self.0.clone(), call, sessions, node, name };
        let (replies, queue) = mpsc::channel(QUEUED_REPLIES);
        // This goes on without the client, so that delivered volumes are assigned in any case.
        tokio::spawn(async move {
            if let Err(status) = relay.run(step, &replies).await {
                let _ = replies.send(Err(status)).await;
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
        Step::List(projects) => ("list", projects.names.clone()),
        Step::Copy(projects) => ("copy", projects.names.clone()),
        Step::Stop(projects) => ("stop", projects.names.clone()),
        Step::Deliver(projects) => ("deliver", projects.names.clone()),
        Step::Confirm(projects) => ("confirm", projects.names.clone()),
        Step::CopyBack(projects) => ("copy back", projects.names.clone()),
        Step::GiveBack(projects) => ("give back", projects.names.clone()),
        Step::Resume(projects) => ("resume", projects.names.clone()),
    };
    format!("{verb} {}", names.join(", ")).trim_end().to_owned()
}

/// One step on one node.
struct Relay {
    core: Arc<Core>,
    call: Call,
    sessions: Arc<Sessions>,
    node: NodeId,
    /// Name of the node.
    name: String,
}

impl Relay {
    async fn run(&self, step: Step, replies: &Replies) -> Result<(), Status> {
        if let Step::CopyBack(projects) | Step::GiveBack(projects) = &step {
            let records = self.ask(Step::List(projects.clone()), /* replies */ None).await?;
            self.check_volumes_are_here(&records, projects)?;
        }
        let is_delivery = matches!(step, Step::Deliver(_));
        let records = self.ask(step, Some(replies)).await?;
        let delivered =
            records.iter().filter(|record| is_delivery && record.phase() == AdoptionPhase::Delivered);
        let volumes: Vec<String> =
            delivered.flat_map(|record| &record.volumes).map(|volume| volume.target.clone()).collect();
        for name in volumes {
            self.assign_volume(name).await?;
        }
        Ok(())
    }

    /// Has the agent take a step, passes its replies on, and returns the records among them.
    async fn ask(&self, step: Step, replies: Option<&Replies>) -> Result<Vec<AdoptionRecord>, Status> {
        let name = &self.name;
        let request = What::Adoption(AdoptionRequest { node: String::new(), step: Some(step) });
        let opened = self.sessions.open_stream(self.node, request).await;
        let mut stream = opened.map_err(|error| Status::unavailable(format!("node {name}: {error}")))?;
        let mut records = Vec::new();
        while let Ok(Some(message)) = stream.inbound.message().await {
            match message.data {
                Some(Data::Adoption(reply)) => {
                    if let Some(Reply::Record(found)) = &reply.reply {
                        records.extend(found.records.iter().cloned());
                    }
                    if let Some(replies) = replies {
                        // The client may have gone.
                        let _ = replies.send(Ok(reply)).await;
                    }
                }
                Some(Data::AdoptionDone(_)) => return Ok(records),
                Some(Data::Error(error)) => {
                    return Err(Status::failed_precondition(format!("node {name}: {error}")));
                }
                _ => {}
            }
        }
        Err(Status::unavailable(format!("the connection to the agent of node {name} was lost")))
    }

    /// Fails unless the node has the newest data of each volume that would return to Docker.
    fn check_volumes_are_here(
        &self,
        records: &[AdoptionRecord],
        projects: &AdoptedProjects,
    ) -> Result<(), Status> {
        let state = self.core.published.state();
        let records = records.iter().filter(|record| {
            projects.names.contains(&record.name) && record.phase() >= AdoptionPhase::Delivered
        });
        for adopted in records.flat_map(|record| &record.volumes).filter(|volume| !volume.is_returned) {
            let (name, node) = (&adopted.target, &self.name);
            let Some(volume) = state.volume(name).filter(|volume| volume.data.has_home()) else { continue };
            let has_data = state.node(self.node).is_some_and(|node| node.volumes.has_data_of(name));
            if !volume.data.is_on(self.node) || volume.moving.is_some() || !has_data {
                return Err(Status::failed_precondition(format!(
                    "the data of volume {name} is not on node {node}, where Docker needs it; first run: \
                     wharf volume move {name} --to {node}"
                )));
            }
        }
        Ok(())
    }

    /// Assigns a delivered volume to the node. The name comes from the node, so it must be one that the
    /// cluster knows only from the report of this node.
    async fn assign_volume(&self, name: String) -> Result<(), Status> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let is_reported = || {
            self.core.published.state().node(self.node).is_some_and(|node| node.volumes.has_data_of(&name))
        };
        while !is_reported() {
            if Instant::now() > deadline {
                return Err(Status::unavailable(format!(
                    "node {} has not reported volume {name}",
                    self.name
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (is_assigned, is_new) = {
            let state = self.core.published.state();
            let volume = state.volume(&name);
            let is_only_here = state.nodes_with_volume_data(&name).all(|node| node.id == self.node);
            (
                volume.is_some_and(|volume| volume.data.is_on(self.node)),
                is_only_here && volume.is_none_or(|volume| volume.found && !volume.data.has_home()),
            )
        };
        if is_assigned {
            return Ok(());
        }
        if !is_new {
            return Err(Status::failed_precondition(format!(
                "the cluster already has a volume {name}; to take the data from Docker, run: \
                 wharf volume use {name} --node {}",
                self.name
            )));
        }
        let mut request = [0_u8; 16];
        let filled = SystemRandom::new().fill(&mut request);
        filled.map_err(|_| Status::internal("this controller cannot generate random numbers"))?;
        write(&self.call, &request, Command::UseVolume { name, node: self.node }).await.map(drop)
    }
}
