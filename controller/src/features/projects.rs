//! Files of Compose projects. `wharf apply` uploads the files that a stack mounts by relative paths, such as
//! `./conf`, and agents fetch them for their tasks. This file has the gRPC service for both.
//!
//! Files are stored encrypted in the replicated state, as *chunks*. A *listing* is a tree of files with their
//! chunks, and its id is the *version* of these files.
//!
//! * `staging`: prepares the project of a request for a plan, or for applying it
//! * `contents`: encrypts and decrypts the chunks and listings of a stack
//! * `versions`: compares files with their previous version
//! * `last_apply`: finds the files of the last apply that a request leaves out
//! * `limits`: limits the files that nodes keep in memory
//! * `directories`: turns writable relative paths into volumes
//! * `node_paths`: finds the mounts that remain paths of a node; `source_contents`: finds the files for a
//!   volume
//! * `existing_data`, `uploads`: plan and receive the one-time upload of the data in such a path
//! * `uploaded_data`: refuses changes of a path that was uploaded once
//! * `in_place`: uses a directory that is already on a node, instead of uploading it
//! * `mount_kinds`: decides about the other mounts, and about the mounts of older stacks

mod contents;
mod directories;
mod existing_data;
mod in_place;
mod last_apply;
mod limits;
mod mount_kinds;
mod node_paths;
mod source_contents;
mod staging;
mod uploaded_data;
mod uploads;
mod versions;

pub use contents::Contents;
pub(crate) use last_apply::{LastApply, Origin};
pub(crate) use limits::check_stack_files;
pub use staging::StagedProject;

use std::{collections::BTreeMap, sync::Arc};

use tonic::{Request, Response, Status, Streaming, service::Routes};

use crate::{
    access::{Call, ResponseStream, audit, gate::find_node_id, refuse},
    core::Core,
    leader::Feature,
};
use wharf_model::ids::NodeId;
use wharf_proto::{
    convert::check_name,
    project::{CHUNK_BYTES, MAX_BATCH_BYTES, MAX_BATCH_CHUNKS},
    v1::{
        LocateDirectoryRequest, LocateDirectoryResponse, Project, ReadProjectRequest, ReadProjectResponse,
        ReadTaskFilesRequest, ReadTaskFilesResponse, UploadDirectoryRequest, UploadDirectoryResponse,
        UploadProjectRequest, UploadProjectResponse,
        project_api_server::{ProjectApi, ProjectApiServer},
    },
};
use wharf_replicated::{access::Action, command::Command, state::State};

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(ProjectService::server(core.clone()))
    }
}

/// Handles requests for the contents of projects.
pub(crate) struct ProjectService(Arc<Core>);

impl ProjectService {
    /// Creates the gRPC service of this controller.
    pub(crate) fn server(core: Arc<Core>) -> ProjectApiServer<Self> {
        ProjectApiServer::new(ProjectService(core))
    }
}

#[tonic::async_trait]
impl ProjectApi for ProjectService {
    type UploadDirectoryStream = ResponseStream<UploadDirectoryResponse>;

    async fn upload_directory(
        &self,
        request: Request<Streaming<UploadDirectoryRequest>>,
    ) -> Result<Response<Self::UploadDirectoryStream>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        uploads::start(&call, request.into_inner()).await.map(Response::new)
    }

    async fn locate_directory(
        &self,
        request: Request<LocateDirectoryRequest>,
    ) -> Result<Response<LocateDirectoryResponse>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        in_place::locate(&call, request.into_inner()).await.map(Response::new)
    }

    /// Encrypts and stores chunks that the cluster lacks. They have no effect until a stack is applied with
    /// them.
    async fn upload_project(
        &self,
        request: Request<UploadProjectRequest>,
    ) -> Result<Response<UploadProjectResponse>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        let UploadProjectRequest { stack, chunks } = request.into_inner();
        check_name("stack", &stack)?;
        call.rights().check_creation(&stack).map_err(refuse)?;
        if chunks.iter().any(|chunk| chunk.len() > CHUNK_BYTES) {
            return Err(Status::invalid_argument("chunks: one has more than 256 KiB"));
        }
        check_batch(chunks.len(), chunks.iter().map(bytes::Bytes::len).sum())?;
        let state = call.published.state();
        let contents = Contents::new(call.vault.key_for_new_data(&state)?, &state, &stack);
        let missing = contents.seal_missing_chunks(&chunks)?;
        if !missing.is_empty() {
            store(&call, Command::StoreProjectContents { stack: stack.clone(), contents: missing }).await?;
        }
        Ok(Response::new(UploadProjectResponse {}))
    }

    /// Returns the project of a stack as it was last applied, with the contents of all its files.
    async fn read_project(
        &self,
        request: Request<ReadProjectRequest>,
    ) -> Result<Response<ReadProjectResponse>, Status> {
        let call = Call::from_request(&self.0, &request)?;
        let stack = request.into_inner().stack;
        check_name("stack", &stack)?;
        let state = call.read_latest().await?.state;
        // A project contains secrets. Users who may deploy can read them anyway, by mounting them.
        let mut entry = audit::describe("project.read", stack.as_str());
        entry.stack.clone_from(&stack);
        call.record_decision(entry, call.rights().check(Action::Deploy, &stack).map_err(refuse)).await?;
        let Some(version) = state.find_last_project(&stack) else {
            return Ok(Response::new(ReadProjectResponse::default()));
        };
        let contents = Contents::new(call.vault.key_for_stored_data(&state)?, &state, &stack);
        let listing = contents.read_listing(version)?;
        let mut chunks = BTreeMap::new();
        for (digest, _) in listing.chunks() {
            chunks.insert(digest.to_owned(), contents.read(&contents.compute_chunk_id(digest))?.into());
        }
        let project = Project { listing: Some(listing), chunks, ..Project::default() };
        Ok(Response::new(ReadProjectResponse { project: Some(project) }))
    }

    /// Answers an agent that fetches files for one of its tasks. A request without `chunks` asks for the
    /// listing of a version. A request with digests in `chunks` asks for these chunks of the version.
    async fn read_task_files(
        &self,
        request: Request<ReadTaskFilesRequest>,
    ) -> Result<Response<ReadTaskFilesResponse>, Status> {
        let node = find_node_id(&request)?;
        let ReadTaskFilesRequest { task, version, chunks } = request.into_inner();
        let state = self.0.published.state();
        // This controller's state may be older than the agent's assignment. The agent asks again after this
        // error.
        let stack = find_stack_of_files(&state, node, &task, &version)
            .ok_or_else(|| Status::failed_precondition("this node has no task with these files"))?;
        let contents = Contents::new(self.0.vault.key_for_stored_data(&state)?, &state, &stack);
        if chunks.is_empty() {
            let listing = Some(contents.read_listing(&version)?);
            return Ok(Response::new(ReadTaskFilesResponse { listing, chunks: Vec::new() }));
        }
        // The agent may only read the chunks of this version, not others of the stack.
        let allowed_ids = &contents.find(&version)?.parts;
        let mut found = Vec::new();
        let mut bytes = 0;
        for digest in &chunks {
            let id = contents.compute_chunk_id(digest);
            if allowed_ids.binary_search(&id).is_err() {
                return Err(Status::invalid_argument("chunks: one is not part of these files"));
            }
            let chunk = contents.read(&id)?;
            bytes += chunk.len();
            check_batch(chunks.len(), bytes)?;
            found.push(chunk.into());
        }
        Ok(Response::new(ReadTaskFilesResponse { listing: None, chunks: found }))
    }
}

/// Returns the stack of a task, if `node` may read a version of files for it: the task must be on that node
/// or be moving to it, and it must mount the version.
fn find_stack_of_files(state: &State, node: NodeId, task_id: &str, version: &str) -> Option<Arc<str>> {
    let task = state.task(task_id.parse().ok()?)?;
    let is_on_node = task.node == Some(node) || task.moving.as_ref().is_some_and(|moving| moving.to == node);
    if !is_on_node || !state.template_of(task)?.container.project_versions().any(|used| used == version) {
        return None;
    }
    // A one-off mounts the files of its service's stack.
    let service = state.service(task.service)?;
    Some(service.spec.find_origin().unwrap_or_else(|| service.name.clone()).stack)
}

fn check_batch(chunks: usize, bytes: usize) -> Result<(), Status> {
    if chunks > MAX_BATCH_CHUNKS || bytes > MAX_BATCH_BYTES {
        let limit = MAX_BATCH_BYTES >> 10;
        return Err(Status::invalid_argument(format!(
            "chunks: at most {MAX_BATCH_CHUNKS} with {limit} KiB are allowed"
        )));
    }
    Ok(())
}

/// Proposes a command that stores contents. It has no entry in the audit log, because only applying the stack
/// has an effect.
pub(crate) async fn store(call: &Call, command: Command) -> Result<(), Status> {
    call.check(&call.published.state(), &command)?;
    call.proposer.propose(/* request */ None, command).await?;
    Ok(())
}

/// Returns the options with which `wharf apply` has last chosen the files of a stack. There are none if the
/// cluster has no readable project of it.
pub(crate) fn find_apply_options(call: &Call, state: &State, stack: &str) -> Vec<String> {
    let read_listing = |version: &str| {
        Contents::new(call.vault.key_for_stored_data(state).ok()?, state, stack).read_listing(version).ok()
    };
    let Some(version) = state.find_last_project(stack) else { return Vec::new() };
    read_listing(version).map(|listing| last_apply::list_apply_options(&listing)).unwrap_or_default()
}
