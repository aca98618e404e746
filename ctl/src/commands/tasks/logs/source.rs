//! Log stream of a service or task, which continues at another controller if one fails.

use crate::{
    client::{Api, Client, is_transient},
    failure::{Failure, Result},
};
use backon::ExponentialBackoff;
use futures::{Stream, stream::unfold};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Streaming;
use wharf_client::retry_delays;
use wharf_proto::{
    logs::{Line, LogProgress},
    v1::{LogEntry, LogsRequest},
};

/// First delay before a broken stream is restarted. It grows while no lines arrive.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Log of a service or task.
pub(super) struct LogSource<'a> {
    client: &'a Client,
    progress: LogProgress,
    follows: bool,
    /// `None` until `next` opens the stream, and after it has broken.
    stream: Option<Streaming<LogEntry>>,
    delays: ExponentialBackoff,
    is_incomplete: bool,
    has_read_nothing: bool,
}

impl<'a> LogSource<'a> {
    pub(super) fn new(client: &'a Client, request: LogsRequest) -> Self {
        LogSource {
            client,
            progress: LogProgress::new(request),
            follows: false,
            stream: None,
            delays: retry_delays(RETRY_DELAY),
            is_incomplete: false,
            has_read_nothing: false,
        }
    }

    /// Returns whether the target has no log that could be read.
    pub(super) fn has_read_nothing(&self) -> bool {
        self.has_read_nothing
    }

    /// Returns whether the log of a task could not be read.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Continues with new lines after the last returned one.
    pub(super) fn follow(&mut self) {
        self.follows = true;
        self.stream = None;
    }

    /// Returns the batches of lines as a stream, which ends after the first error.
    pub(super) fn into_batches(self) -> impl Stream<Item = Result<Vec<Line>>> + 'a {
        unfold(Some(self), |source| async {
            let mut source = source?;
            match source.next().await {
                Ok(Some(lines)) => Some((Ok(lines), Some(source))),
                Ok(None) => None,
                Err(failure) => Some((Err(failure), None)),
            }
        })
    }

    /// Returns the next lines, at least one, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Line>>> {
        loop {
            let Some(stream) = &mut self.stream else {
                let request = &self.progress.restart(self.follows);
                let open = |mut api: Api| async move { api.logs(request.clone()).await };
                self.stream = Some(self.client.call(open).await?);
                continue;
            };
            match stream.message().await {
                Ok(Some(entry)) => {
                    self.delays = retry_delays(RETRY_DELAY);
                    let lines =
                        self.progress.accept(entry).map_err(|error| Failure::failed(error.to_string()))?;
                    for line in &lines {
                        self.is_incomplete |= line.origin.unreadable;
                        self.has_read_nothing |= line.origin.nothing_read;
                    }
                    if !lines.is_empty() {
                        return Ok(Some(lines));
                    }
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
}
