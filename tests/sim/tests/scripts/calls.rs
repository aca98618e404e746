//! Connects the client library to the controller's handlers, within this thread.

use super::{drain_plan, nodes, stacks, undo};
use crate::{
    access::Call,
    features::{plans, projects},
};
use futures::TryFutureExt;
use prost::Message;
use tonic::{Request, Response, Status, body::Body, codegen::http, server::Grpc};
use tonic_prost::ProstCodec;
use tower::service_fn;
use wharf_client::{Client, Transport};
use wharf_model::Service;
use wharf_proto::v1::{self, Kind, object::Object};
use wharf_replicated::state::State;

/// Returns a client whose calls arrive at the handlers.
pub fn connect(call: Call) -> Client {
    Client::over(Transport::new(service_fn(move |request| {
        let call = call.clone();
        async move { Ok(route(&call, request).await) }
    })))
}

async fn route(call: &Call, request: http::Request<Body>) -> http::Response<Body> {
    let path = request.uri().path().to_owned();
    match path.rsplit('/').next().unwrap_or_default() {
        "PlanStack" => answer(request, |message| plan_stack(call, message)).await,
        "ApplyStack" => answer(request, |message| stacks::apply_stack(call, message)).await,
        "UploadProject" => answer(request, |message| projects::upload(call, message)).await,
        "RemoveStack" => answer(request, |message| stacks::remove_stack(call, message)).await,
        "ScaleServices" => answer(request, |message| stacks::scale_services(call, message)).await,
        "SwitchServices" => answer(request, |message| stacks::switch_services(call, message)).await,
        "RestartService" => answer(request, |message| stacks::restart_service(call, message)).await,
        "RestartServices" => answer(request, |message| stacks::restart_services(call, message)).await,
        "PlanUndo" => answer(request, |message| undo::plan_undo(call, message)).await,
        "UndoRollout" => answer(request, |message| undo::undo_rollout(call, message)).await,
        "SetAvailability" => answer(request, |message| nodes::set_availability(call, message)).await,
        "SetNodeLabels" => answer(request, |message| nodes::set_node_labels(call, message)).await,
        "PlanDrain" => answer(request, |message| async move { drain_plan::plan(call, &message).await }).await,
        "Get" => answer(request, |message| async move { Ok(list(&call.published.state(), &message)) }).await,
        "NodeImages" => answer(request, |message| async move { Ok(call.registry.answer(&message)) }).await,
        // The client ignores some errors, so an error here could go unnoticed.
        _ => panic!("scripts have no handler for {path}; add it in {}", file!()),
    }
}

async fn plan_stack(call: &Call, request: v1::PlanStackRequest) -> Result<v1::PlanStackResponse, Status> {
    plans::plan_stack(&call.to_requester(), &call.registry, &call.published.state(), request).await
}

/// Decodes a request, and encodes the response. To the client, that equals a stream with one response.
async fn answer<Q, R, F>(request: http::Request<Body>, handle: impl Fn(Q) -> F) -> http::Response<Body>
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>>,
{
    let service = service_fn(|request: Request<Q>| handle(request.into_inner()).map_ok(Response::new));
    Grpc::new(ProstCodec::<R, Q>::default()).unary(service, request).await
}

/// Lists objects, with only the fields that the client reads before a plan.
fn list(state: &State, request: &v1::GetRequest) -> v1::GetResponse {
    let convert = |service: &Service| {
        let spec = Some(v1::ServiceSpec::from(&*service.spec));
        Object::Service(Box::new(v1::Service { name: service.name.to_string(), spec, ..Default::default() }))
    };
    let objects: Vec<Object> = match request.kind() {
        Kind::Service => state.services_of(&request.stack).map(|service| convert(service)).collect(),
        // No step adds a registry. Without controllers, the client assumes the newest feature level.
        Kind::Registry | Kind::Controller => Vec::new(),
        other => panic!("scripts cannot list {other:?}; add it in {}", file!()),
    };
    let objects = objects.into_iter().map(|object| v1::Object { object: Some(object) }).collect();
    v1::GetResponse { objects, index: 0 }
}
