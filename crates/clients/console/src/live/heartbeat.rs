//! Tells an open page that its controller is there, and has a quorum. A page without changes gets no other
//! message, and a connection to a machine that is cut off does not end.

use std::time::Duration;

use maud::PreEscaped;
use tokio::time::{sleep, timeout};
use tonic::Code;
use wharf_proto::v1::{Kind, Registry};

use super::Output;
use crate::api::{Visitor, list_request};

/// Pause between two beats. With `READ_TIMEOUT`, it stays below `MAX_SILENCE` of `console.js`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a quorum.
const READ_TIMEOUT: Duration = Duration::from_millis(2500);

/// Sends beats for ever.
pub(super) async fn send_beats(visitor: &Visitor, mut output: Output) {
    // Each refusal is an entry of the audit log, so none is repeated.
    let mut is_refused = false;
    loop {
        let code = if is_refused { Code::Ok } else { confirm_quorum(visitor).await };
        is_refused |= matches!(code, Code::PermissionDenied | Code::Unauthenticated);
        let has_quorum = !matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled);
        output.send(PreEscaped(if has_quorum { "alive" } else { "no-quorum" }.to_owned())).await;
        sleep(INTERVAL).await;
    }
}

/// Reads the shortest list, because a majority has to confirm each read. Returns the result's code.
async fn confirm_quorum(visitor: &Visitor) -> Code {
    match timeout(READ_TIMEOUT, visitor.get::<Registry>(list_request(Kind::Registry))).await {
        Ok(Ok(_)) => Code::Ok,
        Ok(Err(status)) => status.code(),
        Err(_) => Code::Unavailable,
    }
}
