//! Refuses controllers, agents and clients that are older than the previous release.
//!
//! Registries are not checked: those of feature levels 8 and 9 send the same messages.

use tonic::{Request, Status};

use wharf_model::level::Level;
use wharf_proto::v1::{GetRequest, Kind, NodeDescription};

/// Checks a controller that joins or opens a stream, and supports `level`.
pub(super) fn check_controller(level: u32) -> Result<(), Status> {
    if Level::is_compatible(level) {
        return Ok(());
    }
    Err(refuse("controller", "upgrade all controllers and agents together (docs/upgrading.md)"))
}

/// Checks an agent that joins or opens a session, and reports `level`.
pub(super) fn check_agent(level: u32, description: Option<&NodeDescription>) -> Result<(), Status> {
    // A message without a description tells nothing, and opens no session.
    if Level::is_compatible(level) || description.is_none_or(NodeDescription::has_compatible_agent) {
        return Ok(());
    }
    Err(refuse("agent", "install the controllers' version on its machine; its containers keep running"))
}

/// Checks a client that reads objects. Clients below level 9 send no level.
pub(super) fn check_client(request: &Request<GetRequest>) -> Result<(), Status> {
    // Other programs know no levels. Every release of `wharf` has sent the default user agent of tonic.
    if request.metadata().get("user-agent").is_none_or(|agent| !agent.as_bytes().starts_with(b"tonic/")) {
        return Ok(());
    }
    let request = request.get_ref();
    // Clients of level 9 send none either when they ask for the controllers' addresses. A request without a
    // kind gets an error of its own.
    if Level::is_compatible(request.level) || matches!(request.kind(), Kind::Controller | Kind::Unspecified) {
        return Ok(());
    }
    Err(refuse("client", "install the client of the controllers' version"))
}

fn refuse(program: &str, way_on: &str) -> Status {
    let oldest = Level::PREVIOUS;
    Status::failed_precondition(format!(
        "the {program} is too old for this cluster, which needs feature level {oldest} or higher: {way_on}"
    ))
}
