//! Control API behind the node's Docker socket. The engine (crate `wharf-engine`) converts requests of
//! Docker's API to calls of the controllers' API. This module answers these calls, limited to the containers
//! of this node:
//!
//! * interactions with containers and their logs are served here, also while no controller responds.
//!   If one does, it checks the start of a database
//! * reads and writes go to the controllers, which limit them to the caller's node ([`controllers`]). Their
//!   answers are updated with states of containers that this node has not reported yet. While no controller
//!   responds, reads are answered from the node's own data ([`local_objects`])

mod controllers;
mod interactions;
mod local_objects;

use std::convert::Infallible;
use std::future::ready;
use std::mem;
use std::sync::Arc;

use http_body_util::{BodyExt, Full, Limited};
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::Bytes;
use tonic::server::Grpc;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::{Service, service_fn};
use wharf_build::exec::Builder;
use wharf_identity::Dialer;
use wharf_proto::v1::{ClientFrame, GetRequest, GetResponse, LogEntry, LogsRequest, ServerFrame};

use crate::worker::Worker;
use controllers::Controllers;
pub(crate) use local_objects::LocalObjects;
use local_objects::update_containers;

/// Size limit of a request in bytes. Controllers do not accept larger requests.
const MAX_REQUEST_BYTES: usize = 8 << 20;

/// Control API for the containers of this node.
pub(crate) struct LocalApi {
    worker: Arc<Worker>,
    builder: Builder,
    controllers: Controllers,
    local_objects: LocalObjects,
}

impl LocalApi {
    pub(crate) fn new(
        worker: Arc<Worker>,
        builder: Builder,
        dialer: Dialer,
        local_objects: LocalObjects,
    ) -> Arc<Self> {
        // Users of the node's own socket may neither push to the cluster's registry nor use the cluster's
        // logins.
        let builder = builder.for_machine_users();
        Arc::new(LocalApi { worker, builder, controllers: Controllers::new(dialer), local_objects })
    }

    /// Returns the API as a gRPC service.
    pub(crate) fn into_service(
        self: Arc<Self>,
    ) -> impl Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + 'static {
        service_fn(move |request| {
            let api = self.clone();
            async move { Ok(api.handle(request).await.unwrap_or_else(Status::into_http)) }
        })
    }

    /// Handles a call. The last part of the path is the name of the method.
    async fn handle(self: Arc<Self>, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let path = request.uri().path().to_owned();
        match path.rsplit('/').next().unwrap_or_default() {
            "Get" => self.get(read_body(request).await?).await,
            "Watch" => self.controllers.watch(read_body(request).await?).await,
            "Interact" => {
                let interact = service_fn(|request: Request<Streaming<ClientFrame>>| {
                    interactions::interact(self.clone(), request.into_inner())
                });
                let codec = ProstCodec::<ServerFrame, ClientFrame>::default();
                Ok(Grpc::new(codec).streaming(interact, request).await)
            }
            "Logs" => {
                let send_logs = service_fn(|request: Request<LogsRequest>| {
                    ready(Ok(interactions::send_logs(self.worker.clone(), request.into_inner())))
                });
                let codec = ProstCodec::<LogEntry, LogsRequest>::default();
                Ok(Grpc::new(codec).server_streaming(send_logs, request).await)
            }
            method @ ("CreateContainer" | "RenameContainer" | "RemoveService" | "CreateVolume"
            | "RemoveVolume" | "CreateNetwork" | "RemoveNetwork" | "ConnectTask"
            | "DisconnectTask") => self.controllers.write(method, read_body(request).await?).await,
            _ => Err(Status::unimplemented(
                "this endpoint manages only the containers of its node; to manage the cluster, use `wharf`, or `docker` with \
                 the context that `wharf context docker` creates",
            )),
        }
    }

    /// Answers a call of `Get`, whose request is `body`. The answer is:
    ///
    /// * the controller's response, if the controllers have stored all task states of this node;
    /// * that response with this node's newer states, if they have not;
    /// * this node's own data, if no controller responds.
    async fn get(&self, body: Bytes) -> Result<http::Response<Body>, Status> {
        let reports = self.worker.reports();
        // The controllers may not have stored the latest states of these tasks. They are listed before the
        // read. Otherwise, a state that is stored right after the controllers have answered would be missed.
        let unstored = reports.unstored_tasks();
        match self.controllers.read(body.clone()).await {
            Ok(response) if unstored.is_empty() => Ok(response),
            Ok(response) => {
                let mut objects = decode_objects(response).await?;
                update_containers(&mut objects, |task| {
                    let status = reports.get(task)?;
                    unstored.contains(&task).then(|| status.report(task))
                });
                // The closure runs once, but must be `FnMut`, so it takes the objects instead of moving them.
                Ok(answer(body, |_| Ok(mem::take(&mut objects))).await)
            }
            Err(error) => {
                tracing::debug!(%error, "no controller responds: answering from this node's data");
                Ok(answer(body, |request| self.local_objects.get(&self.worker, &request)).await)
            }
        }
    }
}

/// Answers a call of `Get` with the objects that `get` returns. tonic's `unary` both decodes the request and
/// encodes the response, so this needs the request's `body` even if `get` ignores it.
async fn answer(
    body: Bytes,
    mut get: impl FnMut(GetRequest) -> Result<GetResponse, Status>,
) -> http::Response<Body> {
    let get = service_fn(|request: Request<GetRequest>| ready(get(request.into_inner()).map(Response::new)));
    let request = http::Request::new(Body::new(Full::new(body)));
    Grpc::new(ProstCodec::<GetResponse, GetRequest>::default()).unary(get, request).await
}

/// Decodes a controller's response to a call of `Get`.
async fn decode_objects(response: http::Response<Body>) -> Result<GetResponse, Status> {
    let (parts, body) = response.into_parts();
    // gRPC puts the status into the headers if a response has no message, as after an error.
    if let Some(error) = Status::from_header_map(&parts.headers).filter(|status| status.code() != Code::Ok) {
        return Err(error);
    }
    let decoder = ProstCodec::<GetRequest, GetResponse>::default().decoder();
    // The response was received completely, so its size is not limited here.
    let mut messages = Streaming::new_response(decoder, body, parts.status, None, Some(usize::MAX));
    messages.message().await?.ok_or_else(|| Status::internal("the response of the controller is empty"))
}

/// Reads the single message of a call, with its gRPC frame.
async fn read_body(request: http::Request<Body>) -> Result<Bytes, Status> {
    let body = Limited::new(request.into_body(), MAX_REQUEST_BYTES).collect().await;
    body.map(http_body_util::Collected::to_bytes)
        .map_err(|error| Status::invalid_argument(format!("cannot read the request: {error}")))
}
