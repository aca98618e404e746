//! Log stream of a service or task, which continues at another controller if one fails.

use crate::{
    client::{Api, Client, is_transient},
    failure::Result,
};
use backon::ExponentialBackoff;
use futures::{Stream, stream::unfold};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;
use tonic::Streaming;
use wharf_client::retry_delays;
use wharf_proto::v1::{LogEntry, LogsContinuation, LogsRequest};

/// First delay before a broken stream is restarted. It grows while no lines arrive.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Log of a service or task.
pub(super) struct LogSource<'a> {
    client: &'a Client,
    request: LogsRequest,
    /// `None` until `next` opens the stream, and after it has broken.
    stream: Option<Streaming<LogEntry>>,
    /// Time of the last returned line of each task, in nanoseconds, by the task's id.
    last_returned: BTreeMap<String, u64>,
    /// Value of `last_returned` when the current stream started. A restarted stream repeats lines up to these
    /// times, which are skipped.
    resumes_after: BTreeMap<String, u64>,
    delays: ExponentialBackoff,
    is_incomplete: bool,
}

impl<'a> LogSource<'a> {
    pub(super) fn new(client: &'a Client, request: LogsRequest) -> Self {
        let last_returned = BTreeMap::new();
        let resumes_after = BTreeMap::new();
        LogSource {
            client,
            request,
            stream: None,
            last_returned,
            resumes_after,
            delays: retry_delays(RETRY_DELAY),
            is_incomplete: false,
        }
    }

    /// Returns whether the log of a task could not be read.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Continues with new lines after the last returned one.
    pub(super) fn follow(&mut self) {
        self.request.follow = true;
        self.stream = None;
    }

    /// Returns the stream of lines, which ends after the first error.
    pub(super) fn entries(self) -> impl Stream<Item = Result<LogEntry>> + 'a {
        unfold(Some(self), |source| async {
            let mut source = source?;
            match source.next().await {
                Ok(Some(entry)) => Some((Ok(entry), Some(source))),
                Ok(None) => None,
                Err(failure) => Some((Err(failure), None)),
            }
        })
    }

    /// Returns the next line, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<LogEntry>> {
        loop {
            let Some(stream) = &mut self.stream else {
                let request = &self.create_request();
                let open = |mut api: Api| async move { api.logs(request.clone()).await };
                self.stream = Some(self.client.call(open).await?);
                self.resumes_after.clone_from(&self.last_returned);
                continue;
            };
            match stream.message().await {
                Ok(Some(entry)) => {
                    self.delays = retry_delays(RETRY_DELAY);
                    self.is_incomplete |= entry.unreadable;
                    if self.resumes_after.get(&entry.task_id).is_some_and(|last| entry.at <= *last) {
                        continue;
                    }
                    // Messages of Wharf itself, such as an unreachable node, have the stream `wharf`. They
                    // have no position in the log.
                    if entry.stream != "wharf" {
                        self.last_returned.insert(entry.task_id.clone(), entry.at);
                    }
                    return Ok(Some(entry));
                }
                Ok(None) => return Ok(None),
                Err(status) if is_transient(&status) => self.prepare_restart().await,
                Err(status) => return Err(status.into()),
            }
        }
    }

    /// Drops a broken stream and waits, so that `next` opens a new one, preferably at another controller.
    async fn prepare_restart(&mut self) {
        self.stream = None;
        self.client.deprioritize_current().await;
        sleep(self.delays.next().unwrap_or(RETRY_DELAY)).await;
    }

    /// Returns the request for the lines that were not returned yet.
    fn create_request(&self) -> LogsRequest {
        let continuation = (!self.last_returned.is_empty()).then(|| LogsContinuation {
            last_received: self.last_returned.clone(),
            tail: self.request.tail,
            since: self.request.since,
        });
        LogsRequest { continuation, ..self.request.clone() }
    }
}
