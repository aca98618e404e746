//! Progress of pulls, pushes and builds as the JSON messages that Docker's clients show.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use wharf_proto::v1::{LayerProgress, image_reply::Reply as ImageReply};

use super::{describe::short_id, next_reply};
use crate::{error::ApiError, reply, session::Session};

/// Largest number of messages that wait for a slow client.
const MAX_WAITING: usize = 64;

/// Converts the progress of layers into messages. A node reports phases: `exists` for a layer that needs no
/// transfer, a phase for the running transfer, `extracting` (only in a pull), and `complete`.
#[derive(Default)]
pub(super) struct Layers {
    /// Last phase of each layer.
    phases: BTreeMap<String, String>,
}

impl Layers {
    /// Returns the messages for the progress of a layer in a pull. Clients expect every phase, so phases that
    /// the node has skipped are added.
    pub(super) fn pull(&mut self, progress: &LayerProgress) -> Vec<Value> {
        let previous = self.phases.insert(progress.layer.clone(), progress.phase.clone()).unwrap_or_default();
        let mut statuses = Vec::new();
        if previous.is_empty() && progress.phase != "exists" {
            statuses.push("Pulling fs layer");
        }
        let is_downloaded = matches!(progress.phase.as_str(), "extracting" | "complete");
        if is_downloaded && !matches!(previous.as_str(), "extracting" | "complete" | "exists") {
            statuses.push("Download complete");
        }
        statuses.push(match progress.phase.as_str() {
            "exists" => "Already exists",
            "extracting" => "Extracting",
            "complete" => "Pull complete",
            _ => "Downloading",
        });
        statuses.into_iter().map(|status| message(progress, status)).collect()
    }

    /// Returns the messages for the progress of a layer in a push.
    pub(super) fn push(&mut self, progress: &LayerProgress) -> Vec<Value> {
        let previous = self.phases.insert(progress.layer.clone(), progress.phase.clone());
        let mut statuses = Vec::new();
        if previous.is_none() {
            statuses.push("Preparing");
        }
        statuses.push(match progress.phase.as_str() {
            "exists" => "Layer already exists",
            "complete" => "Pushed",
            _ => "Pushing",
        });
        statuses.into_iter().map(|status| message(progress, status)).collect()
    }
}

fn message(progress: &LayerProgress, status: &str) -> Value {
    let is_running = matches!(status, "Downloading" | "Extracting" | "Pushing");
    let detail =
        if is_running { json!({ "current": progress.current, "total": progress.total }) } else { json!({}) };
    json!({ "status": status, "progressDetail": detail, "id": short_id(&progress.layer) })
}

/// Returns the message for an error after the start of the response.
pub(super) fn error_message(error: &ApiError) -> Value {
    let detail = match error.exit_code {
        Some(code) => json!({ "code": code, "message": error.message }),
        None => json!({ "message": error.message }),
    };
    json!({ "errorDetail": detail, "error": error.message })
}

/// Responds with a single message about an error, because clients expect one instead of an HTTP status.
pub(super) fn respond_with_error(error: &ApiError) -> reply::Reply {
    Ok(reply::json_stream(futures::stream::iter([error_message(error)])))
}

/// Responds with a stream of messages for the node's replies in `session`.
///
/// `convert` returns the messages for one reply. At the end, it is called with `None` and returns the last
/// messages. An error before the first reply sets the HTTP status, and a later error is sent as a message. If
/// the client disconnects, the action on the node is cancelled.
pub(super) async fn respond(
    session: Session,
    mut convert: impl FnMut(Option<ImageReply>) -> Vec<Value> + Send + 'static,
) -> reply::Reply {
    respond_to_results(session, move |result| match result {
        Ok(reply) => convert(reply),
        Err(error) => vec![error_message(&error)],
    })
    .await
}

/// Works like [`respond`], except that `convert` also gets an error that occurs after the first reply.
pub(super) async fn respond_to_results(
    mut session: Session,
    mut convert: impl FnMut(Result<Option<ImageReply>, ApiError>) -> Vec<Value> + Send + 'static,
) -> reply::Reply {
    // The first reply is awaited before the response starts, so that an early error can set the HTTP status.
    let mut next = Ok(next_reply(&mut session).await?);
    let (sender, messages) = mpsc::channel(MAX_WAITING);
    tokio::spawn(async move {
        loop {
            let is_last = !matches!(next, Ok(Some(_)));
            for message in convert(next) {
                if sender.send(message).await.is_err() {
                    return;
                }
            }
            if is_last {
                return;
            }
            next = tokio::select! {
                reply = next_reply(&mut session) => reply,
                () = sender.closed() => return,
            };
        }
    });
    Ok(reply::json_stream(ReceiverStream::new(messages)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(layer: &str, phase: &str) -> LayerProgress {
        LayerProgress { layer: format!("sha256:{layer}"), phase: phase.to_owned(), current: 5, total: 9 }
    }

    #[test]
    fn layers_have_the_phases_of_docker() {
        let mut layers = Layers::default();
        let mut statuses = |layer: &str, phase: &str| -> Vec<String> {
            let messages = layers.pull(&progress(layer, phase));
            messages.iter().map(|message| message["status"].as_str().unwrap().to_owned()).collect()
        };
        assert_eq!(statuses("a", "downloading"), ["Pulling fs layer", "Downloading"]);
        assert_eq!(statuses("a", "downloading"), ["Downloading"]);
        assert_eq!(statuses("a", "extracting"), ["Download complete", "Extracting"]);
        assert_eq!(statuses("a", "complete"), ["Pull complete"]);
        assert_eq!(statuses("b", "exists"), ["Already exists"]);
        assert_eq!(statuses("c", "complete"), ["Pulling fs layer", "Download complete", "Pull complete"]);
    }

    #[test]
    fn messages_have_the_sizes_of_running_transfers() {
        let mut layers = Layers::default();
        let messages = layers.push(&progress(&"ab".repeat(32), "uploading"));
        let expected = json!({ "status": "Pushing", "progressDetail": { "current": 5, "total": 9 }, "id": "abababababab" });
        assert_eq!(messages.last(), Some(&expected));
    }

    #[test]
    fn errors_contain_the_exit_code_of_a_command() {
        let cause = wharf_proto::v1::Cause { exit_code: Some(7), ..Default::default() };
        let message = error_message(&cause.attach(tonic::Status::internal("the command failed")).into());
        assert_eq!(message["errorDetail"]["code"], 7);
        let message = error_message(&ApiError::internal("no space"));
        assert_eq!(message, json!({ "errorDetail": { "message": "no space" }, "error": "no space" }));
    }
}
