//! Handles requests to read objects, such as nodes and services.

use http::HeaderMap;
use tonic::{Request, Response, Status, metadata::MetadataMap, transport::Channel};

use super::{
    ApiResult,
    selection::{Reader, Selection},
};
use crate::{
    access::gate::{Actor, Caller},
    api::compatibility::check_client,
    core::{Core, no_leader_error},
    replica::View,
};
use wharf_proto::v1::{GetRequest, GetResponse, Kind, control_api_client::ControlApiClient};

pub(super) async fn get(core: &Core, request: Request<GetRequest>) -> ApiResult<GetResponse> {
    check_client(&request)?;
    if let Some(response) =
        ask_leader(core, &request, |mut leader, request| async move { leader.get(request).await }).await?
    {
        return Ok(response);
    }
    let reader = Reader::Client(Actor::from_extensions(&request)?.rights.clone());
    read(core, request.into_inner(), reader).await
}

/// Returns the requested objects, as far as the reader may read them.
pub(super) async fn read(core: &Core, mut request: GetRequest, reader: Reader) -> ApiResult<GetResponse> {
    let View { index, state } =
        if request.stale { core.published.view() } else { core.read_latest().await? };
    // The users of a node have their own names for objects, which are translated to the names in the state.
    if let Reader::Node(scope) = &reader {
        scope.use_stored_names(&state, &mut request);
    }
    let selection = Selection::from_request(core, request, reader)?;
    let found = selection.find_first_objects(core, &state);
    selection.check_names(&state, &found)?;
    Ok(Response::new(GetResponse { objects: found.into_values().collect(), index }))
}

/// Forwards a request for controllers to the leader, which alone knows the status of all controllers. Repeats
/// the call if the leader changes before it has answered, because a machine without power would never answer.
/// Returns `None` if this controller should answer itself.
pub(super) async fn ask_leader<T, F>(
    core: &Core,
    request: &Request<GetRequest>,
    call: impl Fn(ControlApiClient<Channel>, Request<GetRequest>) -> F,
) -> Result<Option<T>, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut leadership = core.leadership.clone();
    loop {
        leadership.mark_unchanged();
        let Some((leader, forwarded)) = prepare_leader_request(core, request).await? else { return Ok(None) };
        tokio::select! {
            response = call(leader, forwarded) => return response.map(Some),
            Ok(()) = leadership.changed() => {}
        }
    }
}

/// Returns a gRPC client of the leader and the request for it, or `None` in these cases:
///
/// * the request is for another kind of object, or accepts stale data
/// * another controller has already forwarded the request
/// * this controller is the leader
async fn prepare_leader_request(
    core: &Core,
    request: &Request<GetRequest>,
) -> Result<Option<(ControlApiClient<Channel>, Request<GetRequest>)>, Status> {
    let caller = Caller::from_extensions(request)?;
    let requested = request.get_ref();
    if requested.kind() != Kind::Controller || requested.stale || caller.is_forwarded() {
        return Ok(None);
    }
    let mut leadership = core.leadership.clone();
    // A controller that was just elected is not `leading` until it has applied what earlier leaders
    // committed. So wait until this controller is leading, or another controller is the leader.
    let usable_leader = leadership
        .wait_for(|current| current.leading || current.leader.is_some_and(|leader| leader != core.id.0));
    let current = match tokio::time::timeout_at(core.leader_timeout.deadline(), usable_leader).await {
        Ok(Ok(current)) => *current,
        _ => return Err(no_leader_error()),
    };
    let leader = match current.leader {
        Some(leader) if !current.leading => leader,
        _ => return Ok(None),
    };
    let channel = core.peers.channel(leader)?;
    let mut headers = HeaderMap::new();
    caller.set_forwarded_for(&mut headers);
    let metadata = MetadataMap::from_headers(headers);
    let forwarded = Request::from_parts(metadata, http::Extensions::new(), requested.clone());
    Ok(Some((ControlApiClient::new(channel), forwarded)))
}
