//! BuildKit's gRPC service `Control`. With it, `docker build` starts a build (`solve`), follows its progress
//! (`status`), and learns what the builder supports (`list_workers`, `info`).
//!
//! `solve` has two forms. Either the request contains the options for the frontend, the part of BuildKit that
//! reads Dockerfiles. Or it names no frontend and waits, while the client passes the options in separate
//! calls to the service in `frontend`.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    api::control::{
        BytesMessage, DiskUsageRequest, DiskUsageResponse, InfoRequest, InfoResponse, ListWorkersRequest,
        ListWorkersResponse, Platform, PruneRequest, SolveRequest, SolveResponse, StatusRequest,
        StatusResponse, UsageRecord, Version, Worker, control_server::Control,
    },
    build::{self, Build},
    jobs::{ActiveJob, FrontendCall, Job},
    options::{self, Attributes, HOST_GATEWAY},
    output::{CacheExport, Output},
    sessions::{ID_HEADER, read_shared_key},
};
use crate::{engine::Engine, error::ApiError, images, system};

/// The only supported frontend. BuildKit's frontends convert a file, here a Dockerfile, into the steps of a
/// build.
pub(super) const FRONTEND: &str = "dockerfile.v0";
/// Entitlement that lets a Dockerfile use the node's network.
const HOST_NETWORK: &str = "network.host";
/// Version of BuildKit that this API corresponds to.
const VERSION: &str = "v0.25.1+wharf";
/// Label from which clients conclude that the builder can push images, and send them as archives.
const SNAPSHOTTER_LABEL: &str = "org.mobyproject.buildkit.worker.snapshotter";
/// Label with the address of the node for `--add-host NAME:host-gateway`.
const HOST_GATEWAY_LABEL: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";
/// Id and type of the build cache, which is a single record.
const CACHE_ID: &str = "wharf";
const CACHE_TYPE: &str = "regular";
/// Bytes that can wait in each direction of a session.
const SESSION_BUFFER: usize = 64 << 10;

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Service for one connection.
pub(super) struct ControlService(pub(super) Arc<Engine>);

/// Converts an error to a gRPC status. The code is always `Unknown`, because clients of BuildKit print any
/// other code before the message.
pub(super) fn to_status(error: ApiError) -> Status {
    Status::unknown(error.message)
}

/// Checks that a client calls the frontend for Dockerfiles, and nothing else.
pub(super) fn check_frontend(frontend: &str, has_definition: bool) -> Result<(), ApiError> {
    if has_definition {
        return Err(ApiError::unsupported(
            "Wharf builds only Dockerfiles: definitions in BuildKit's own language (LLB) are not supported",
        ));
    }
    if frontend != FRONTEND {
        return Err(ApiError::unsupported(format!(
            "Wharf builds only Dockerfiles: the frontend {frontend:?} is not supported"
        )));
    }
    Ok(())
}

impl ControlService {
    /// Registers the build as a `Job`, by which the client's other calls find it, and runs it.
    async fn build(&self, request: SolveRequest) -> Result<Attributes, ApiError> {
        let job = ActiveJob::start(&self.0, &request.id)?;
        let result = self.run(&job, request).await;
        // Other builds may wait for the image, or for the reason why there is none. This has no effect if
        // `run` has set the image already.
        job.set_image(image_id(&result));
        result
    }

    /// Determines the options of a build, and runs it on a node. The node builds twice if other builds need a
    /// stored image and the client has asked for another kind of output.
    async fn run(&self, job: &Job, request: SolveRequest) -> Result<Attributes, ApiError> {
        let has_definition = request.definition.is_some_and(|definition| !definition.operations.is_empty());
        let call = if request.frontend.is_empty() && !has_definition {
            // The client calls the frontend with separate requests. Then it selects the result of one call,
            // or none.
            let Some(call) = job.wait_for_selection().await? else { return Ok(Attributes::new()) };
            call
        } else {
            check_frontend(&request.frontend, has_definition)?;
            FrontendCall { attributes: request.frontend_attributes, ..FrontendCall::default() }
        };
        // An exporter is BuildKit's name for an output (`--output`).
        let mut exporters = request.exporters;
        // Old clients name a single exporter, in fields of its own.
        if exporters.is_empty() && !request.exporter.is_empty() {
            exporters.push(super::api::control::Exporter {
                r#type: request.exporter,
                attributes: request.exporter_attributes,
            });
        }
        let output = Output::parse(&exporters)?;
        let cache = CacheExport::parse(&request.cache.unwrap_or_default().exports)?;
        let mut definition = options::parse(&call.attributes)?;
        definition.image.allow_host_network = request.entitlements.iter().any(|name| name == HOST_NETWORK);
        let run_on_node = |output, cache| {
            let definition = definition.clone();
            let inputs = call.inputs.clone();
            let build = Build { definition, inputs, output, cache, upload: None };
            build::run(&self.0, &request.session, build, &job.progress)
        };
        if job.is_context() && !matches!(output, Output::Image { .. }) {
            // Other builds use the result as a build context. For them, the image is stored, although the
            // client has not requested it.
            let stored =
                run_on_node(Output::Image { names: Vec::new(), push: false }, CacheExport::default()).await;
            // The builds that wait for the image also have to learn of a failure, so it is returned only
            // after this.
            job.set_image(image_id(&stored));
            stored?;
            // The first run has filled the node's cache. If the client wants nothing else, no second run is
            // needed.
            if output == Output::Cache && cache == CacheExport::default() {
                return Ok(Attributes::new());
            }
        }
        run_on_node(output, cache).await
    }
}

/// Returns the id of the image from the result of a build.
fn image_id(result: &Result<Attributes, ApiError>) -> Result<String, ApiError> {
    let id = result.as_ref().map_err(Clone::clone)?.get(build::IMAGE_ID_KEY);
    id.cloned().ok_or_else(|| ApiError::invalid("the build has no image"))
}

/// Describes the build cache, or a deleted part of it.
fn cache_record(size: u64) -> UsageRecord {
    UsageRecord {
        id: CACHE_ID.to_owned(),
        size: i64::try_from(size).unwrap_or(i64::MAX),
        description: "build contexts and caches".to_owned(),
        record_type: CACHE_TYPE.to_owned(),
    }
}

#[tonic::async_trait]
impl Control for ControlService {
    type PruneStream = ResponseStream<UsageRecord>;
    type StatusStream = ResponseStream<StatusResponse>;
    type SessionStream = ResponseStream<BytesMessage>;

    async fn disk_usage(
        &self,
        _request: Request<DiskUsageRequest>,
    ) -> Result<Response<DiskUsageResponse>, Status> {
        let node = system::measure_disk_usage(&self.0).await.map_err(to_status)?;
        Ok(Response::new(DiskUsageResponse { records: vec![cache_record(node.build_cache)] }))
    }

    async fn prune(&self, _request: Request<PruneRequest>) -> Result<Response<Self::PruneStream>, Status> {
        let freed = images::delete_build_cache(&self.0).await.map_err(to_status)?;
        Ok(Response::new(Box::pin(stream::iter([Ok(cache_record(freed))]))))
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Result<Response<SolveResponse>, Status> {
        let result = self.build(request.into_inner()).await.map_err(|error| {
            tracing::debug!(%error, "build failed");
            to_status(error)
        })?;
        Ok(Response::new(SolveResponse { result }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<Self::StatusStream>, Status> {
        let id = request.into_inner().id;
        let job = self.0.buildkit.jobs.find(&id).await;
        let job = job.ok_or_else(|| Status::not_found(format!("no such job {id}")))?;
        Ok(Response::new(Box::pin(job.progress.messages().map(Ok))))
    }

    async fn session(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let id = request.metadata().get(ID_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default();
        let id = id.to_owned();
        if id.is_empty() {
            return Err(Status::invalid_argument("the id of the session is missing"));
        }
        let shared_key = read_shared_key(&request.metadata().clone().into_headers());
        let mut incoming = request.into_inner();
        // A session is an HTTP/2 connection on which the client serves files and secrets. Some clients open
        // it at `/session`. Here it is tunnelled through the messages of this call, so connect them to an
        // in-memory pipe.
        let (call_end, session_end) = tokio::io::duplex(SESSION_BUFFER);
        let (outgoing, mut writer) = tokio::io::split(call_end);
        tokio::spawn(async move {
            while let Ok(Some(message)) = incoming.message().await {
                if writer.write_all(&message.data).await.is_err() {
                    return;
                }
            }
            // Fails if the session has ended already.
            let _ = writer.shutdown().await;
        });
        let engine = self.0.clone();
        tokio::spawn(async move {
            if let Err(error) =
                engine.buildkit.sessions.serve(&id, shared_key, TokioIo::new(session_end)).await
            {
                tracing::debug!(%error, "session ended");
            }
        });
        let messages = ReaderStream::new(outgoing)
            .map(|data| data.map(|data| BytesMessage { data }).map_err(Status::from));
        Ok(Response::new(Box::pin(messages)))
    }

    async fn list_workers(
        &self,
        _request: Request<ListWorkersRequest>,
    ) -> Result<Response<ListWorkersResponse>, Status> {
        let labels = [(SNAPSHOTTER_LABEL, "overlayfs"), (HOST_GATEWAY_LABEL, HOST_GATEWAY)];
        let worker = Worker {
            id: "wharf".to_owned(),
            labels: labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            platforms: vec![Platform {
                architecture: system::architecture().to_owned(),
                os: "linux".to_owned(),
            }],
        };
        Ok(Response::new(ListWorkersResponse { workers: vec![worker] }))
    }

    async fn info(&self, _request: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        let version = Version { package: "wharf".to_owned(), version: VERSION.to_owned() };
        Ok(Response::new(InfoResponse { version: Some(version) }))
    }
}
