//! Progress of a build: steps with their output, which clients show while they run. BuildKit calls a step a
//! vertex.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{Stream, stream};
use tokio::sync::watch;
use wharf_proto::v1::{BuildProgress, LayerProgress};

use super::api::control::{StatusResponse, Timestamp, Vertex, VertexLog, VertexStatus};
use crate::{error::ApiError, ids, times};

/// Error of steps that did not end. Clients recognize this text, and show the steps as cancelled.
pub(super) const CANCELLED: &str = "context canceled";
/// Number of the standard output in logs.
const STDOUT: i64 = 1;
const NANOSECONDS: u64 = 1_000_000_000;

/// Progress of a build from its start, which clients may read at any time.
#[derive(Default)]
pub(super) struct Progress(watch::Sender<Messages>);

#[derive(Default)]
struct Messages {
    all: Vec<StatusResponse>,
    has_ended: bool,
}

impl Progress {
    /// Starts a step.
    pub(super) fn start(&self, name: &str) -> Step<'_> {
        let vertex = Vertex {
            // Clients use the digest only as an id of the step.
            digest: format!("sha256:{}", ids::random_id()),
            name: name.to_owned(),
            started: Some(now()),
            ..Vertex::default()
        };
        self.add(StatusResponse { vertexes: vec![vertex.clone()], ..StatusResponse::default() });
        Step { progress: self, vertex, layers: BTreeMap::new() }
    }

    /// Runs a part of the build as a step.
    pub(super) async fn run<T>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let step = self.start(name);
        let result = work.await;
        step.end(result.as_ref().err().map_or("", |error| error.message.as_str()));
        result
    }

    /// Marks the end of the build.
    pub(super) fn end(&self) {
        self.0.send_modify(|messages| messages.has_ended = true);
    }

    /// Returns a stream of all messages from the start of the build. It waits for new ones, and ends with the
    /// build.
    pub(super) fn messages(&self) -> impl Stream<Item = StatusResponse> + Send + use<> {
        stream::unfold((self.0.subscribe(), 0), |(mut receiver, position)| async move {
            let next = {
                let is_ready = |messages: &Messages| messages.all.len() > position || messages.has_ended;
                let messages = receiver.wait_for(is_ready).await.ok()?;
                messages.all.get(position).cloned()
            };
            Some((next?, (receiver, position + 1)))
        })
    }

    fn add(&self, message: StatusResponse) {
        self.0.send_modify(|messages| messages.all.push(message));
    }
}

/// Running step. It is cancelled if it is dropped before its end.
pub(super) struct Step<'a> {
    progress: &'a Progress,
    vertex: Vertex,
    /// Start of each layer's transfer, by the digest of the layer.
    layers: BTreeMap<String, Timestamp>,
}

impl Step<'_> {
    /// Adds output of the step.
    pub(super) fn add_output(&self, data: Bytes) {
        let vertex = self.vertex.digest.clone();
        let log = VertexLog { vertex, timestamp: Some(now()), stream: STDOUT, data };
        self.progress.add(StatusResponse { logs: vec![log], ..StatusResponse::default() });
    }

    /// Updates the progress of a layer's transfer.
    pub(super) fn update_layer(&mut self, layer: &LayerProgress) {
        let started = *self.layers.entry(layer.layer.clone()).or_insert_with(now);
        let is_complete = matches!(layer.phase.as_str(), "complete" | "exists");
        let size = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let part = VertexStatus {
            id: format!("layer {}", ids::short(layer.layer.trim_start_matches("sha256:"))),
            vertex: self.vertex.digest.clone(),
            current: size(layer.current),
            total: size(layer.total),
            timestamp: Some(now()),
            started: Some(started),
            completed: is_complete.then(now),
        };
        self.progress.add(StatusResponse { statuses: vec![part], ..StatusResponse::default() });
    }

    /// Ends the step. `error` is empty if it succeeded.
    pub(super) fn end(mut self, error: &str) {
        self.complete(error);
    }

    fn complete(&mut self, error: &str) {
        self.vertex.completed = Some(now());
        self.vertex.error = error.to_owned();
        let vertexes = vec![self.vertex.clone()];
        self.progress.add(StatusResponse { vertexes, ..StatusResponse::default() });
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        if self.vertex.completed.is_none() {
            self.complete(CANCELLED);
        }
    }
}

/// Steps that a node runs.
pub(super) struct NodeSteps<'a> {
    progress: &'a Progress,
    /// Steps that have not ended, by the number that the node has given them.
    running: BTreeMap<u32, Step<'a>>,
}

impl<'a> NodeSteps<'a> {
    pub(super) fn new(progress: &'a Progress) -> Self {
        NodeSteps { progress, running: BTreeMap::new() }
    }

    /// Handles a message of the node. One message can start a step (if it has a text), add output to it, and
    /// end it.
    pub(super) fn update(&mut self, message: BuildProgress) {
        let BuildProgress { step: number, text, output, cached, ended, error, .. } = message;
        if number == 0 {
            // Number 0 is a note on the whole build. It is shown as a step that ends at once.
            self.progress.start(&text).end("");
            return;
        }
        if !text.is_empty() {
            self.running.insert(number, self.progress.start(&text));
        }
        if !output.is_empty()
            && let Some(step) = self.running.get(&number)
        {
            step.add_output(output);
        }
        if (cached || ended)
            && let Some(mut step) = self.running.remove(&number)
        {
            step.vertex.cached = cached;
            step.end(&error);
        }
    }

    /// Ends the steps that are still running. `error` is the reason why the build failed, or empty.
    pub(super) fn end(self, error: &str) {
        for step in self.running.into_values() {
            step.end(error);
        }
    }
}

fn now() -> Timestamp {
    let now = times::now();
    Timestamp {
        seconds: i64::try_from(now / NANOSECONDS).unwrap_or(i64::MAX),
        nanoseconds: i32::try_from(now % NANOSECONDS).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;

    #[tokio::test]
    async fn clients_get_all_messages_from_the_start() {
        let progress = Progress::default();
        let mut steps = NodeSteps::new(&progress);
        let message =
            |step, text: &str| BuildProgress { step, text: text.to_owned(), ..BuildProgress::default() };
        steps.update(message(1, "[1/2] FROM busybox"));
        steps.update(message(2, "[2/2] RUN make"));
        steps.update(BuildProgress { step: 1, cached: true, ..BuildProgress::default() });
        steps.update(BuildProgress { step: 2, output: "hi\n".into(), ..BuildProgress::default() });
        steps.update(BuildProgress { step: 9, output: "unknown".into(), ..BuildProgress::default() });
        steps.end("exit code 7");
        progress.end();
        // Each reader gets all messages.
        for _ in 0..2 {
            let messages: Vec<StatusResponse> = progress.messages().collect().await;
            let vertexes: Vec<&Vertex> = messages.iter().flat_map(|message| &message.vertexes).collect();
            let shown: Vec<(&str, bool, bool, &str)> = vertexes
                .iter()
                .map(|vertex| {
                    (vertex.name.as_str(), vertex.completed.is_some(), vertex.cached, vertex.error.as_str())
                })
                .collect();
            assert_eq!(
                shown,
                [
                    ("[1/2] FROM busybox", false, false, ""),
                    ("[2/2] RUN make", false, false, ""),
                    ("[1/2] FROM busybox", true, true, ""),
                    ("[2/2] RUN make", true, false, "exit code 7"),
                ]
            );
            assert_eq!(vertexes[0].digest, vertexes[2].digest);
            let logs: Vec<&VertexLog> = messages.iter().flat_map(|message| &message.logs).collect();
            assert_eq!(
                (logs.len(), &logs[0].data, &logs[0].vertex),
                (1, &"hi\n".into(), &vertexes[1].digest)
            );
        }
    }

    #[tokio::test]
    async fn readers_wait_for_new_messages() {
        let progress = Progress::default();
        let reader = tokio::spawn(progress.messages().count());
        let failed = progress.run("load", async { Err::<(), _>(ApiError::invalid("no file")) }).await;
        assert!(failed.is_err());
        progress.end();
        // The start and the end of the step.
        assert_eq!(reader.await.unwrap(), 2);
    }
}
