//! Tells an open page that its controller is there, and has a quorum. A page without changes gets no other
//! message, and a connection to a machine that is cut off does not end.

use std::time::Duration;

use maud::PreEscaped;
use tokio::time::{sleep, timeout};
use tonic::Code;
use wharf_proto::v1::Kind;

use super::Output;
use crate::api::{Visitor, list_request};

/// Pause between two beats. With `READ_TIMEOUT`, it stays below `MAX_SILENCE` of `console.js`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a quorum.
const READ_TIMEOUT: Duration = Duration::from_millis(2500);

/// Sends beats for ever.
pub(super) async fn send_beats(visitor: &Visitor, mut output: Output) {
    loop {
        // A majority confirms each read before it is checked, so even a refusal shows that there is a quorum.
        // Registries are the shortest list.
        let read = timeout(READ_TIMEOUT, visitor.api().get(list_request(Kind::Registry))).await;
        let has_quorum = match read {
            Ok(Ok(_)) => true,
            Ok(Err(status)) => !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled),
            Err(_) => false,
        };
        output.send(PreEscaped(if has_quorum { "alive" } else { "no-quorum" }.to_owned())).await;
        sleep(INTERVAL).await;
    }
}
