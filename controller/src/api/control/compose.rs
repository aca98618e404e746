//! Plans and applies stacks that a request gives as a Compose file. The controller takes the steps of a
//! client, and makes their calls in the caller's name. So they pass the same checks as those of `wharf
//! apply`.

use std::convert::Infallible;

use tonic::{Status, body::Body};
use tower::ServiceExt;

use crate::{
    access::{
        Call,
        gate::{Gate, OwnEndpoint},
        refuse,
    },
    core::propose::parse_request_id,
};
use wharf_client::{Client, Transport, plan::PlannedStack};
use wharf_console::plan_file;
use wharf_proto::v1::{ApplyStackRequest, ComposeFile, PlanStackRequest, PlanStackResponse, WriteResponse};
use wharf_replicated::access::Action;

/// Applies the stack of a request, in whichever form it has it.
pub(super) async fn apply_stack(
    call: &Call,
    mut request: ApplyStackRequest,
) -> Result<WriteResponse, Status> {
    match request.compose.take() {
        Some(file) => Box::pin(apply(call, file, request)).await,
        None => super::stacks::apply_stack(call, request).await,
    }
}

/// Returns the plan of `file`. `request` has the other fields of the call.
pub(super) async fn plan(
    call: &Call,
    file: ComposeFile,
    request: PlanStackRequest,
) -> Result<PlanStackResponse, Status> {
    if request.spec.is_some() || request.changes.is_some() || request.operation.is_some() {
        return Err(refuse_combination());
    }
    let client = create_client(call)?;
    Ok(plan_file(&client, file, request.show_values).await?.plan)
}

/// Plans `file`, and applies it. `request` has the other fields of the call.
async fn apply(
    call: &Call,
    file: ComposeFile,
    mut request: ApplyStackRequest,
) -> Result<WriteResponse, Status> {
    if request.spec.is_some() || request.changes.is_some() {
        return Err(refuse_combination());
    }
    let client = create_client(call)?;
    parse_request_id(&request.request_id)?;
    let PlannedStack { spec, plan } = plan_file(&client, file, /* show_values */ false).await?;
    // The plan has amended the spec for this version of the stack.
    request.expected_version = request.expected_version.or(Some(plan.version));
    let response = client.send_stack(spec, request).await?;
    Ok(WriteResponse { notes: plan.notes, ..response })
}

fn refuse_combination() -> Status {
    Status::invalid_argument("compose: cannot be combined with spec, changes or operation")
}

/// Returns a client whose calls pass the gate in the name of the caller. Fails unless the caller may deploy,
/// because the parser takes time before any call is authorized.
fn create_client(call: &Call) -> Result<Client, Status> {
    call.rights().check_anywhere(Action::Deploy).map_err(refuse)?;
    let caller = call.caller.clone();
    let cluster = caller.as_ref().and_then(|caller| Some(caller.identity()?.cluster.clone()));
    let Some((caller, cluster)) = caller.zip(cluster) else {
        return Err(Status::unauthenticated("this call needs a certificate of this cluster"));
    };
    let marker = OwnEndpoint { cluster: cluster.as_str().into() };
    let gate = Gate::new((call.core.own_services)(&call.core), call.core.clone());
    let marked = gate.map_request(move |mut request: http::Request<Body>| {
        request.extensions_mut().insert(marker.clone());
        caller.set_forwarded_for(request.headers_mut());
        request
    });
    Ok(Client::over(Transport::new(
        marked.map_err(|never: Infallible| -> tonic::transport::Error { match never {} }),
    )))
}
