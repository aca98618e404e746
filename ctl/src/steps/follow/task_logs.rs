//! Last log lines of failed tasks, for error messages.

use crate::client::{Api, Client};
use std::time::Duration;
use tokio::time::timeout;
use wharf_proto::v1::{LogsRequest, Task};
use wharf_units::text::clean_output_line;

/// Maximum number of log lines that are shown for each task.
const MAX_LINES: u64 = 10;
/// Maximum number of tasks whose log lines are shown.
const MAX_TASKS: usize = 5;
/// Maximum length of a shown log line, in characters.
const MAX_LINE_LENGTH: usize = 300;
/// Timeout for the log of a task, whose node may be unreachable.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the last lines of the tasks' logs, as part of an error message. Tasks without a readable log are
/// omitted.
pub(crate) async fn read_last_lines(client: &Client, tasks: &[Task]) -> String {
    let mut text = String::new();
    for task in tasks.iter().take(MAX_TASKS) {
        let lines = timeout(LOG_TIMEOUT, read_log(client, &task.id)).await.unwrap_or_default();
        if !lines.is_empty() {
            text.push_str(&format!("\n  last lines of {}:", task.name));
            for line in &lines {
                text.push_str(&format!("\n    {line}"));
            }
        }
    }
    text
}

async fn read_log(client: &Client, task: &str) -> Vec<String> {
    let request = &LogsRequest {
        target: task.to_owned(),
        tail: Some(MAX_LINES),
        // The failed task may have been removed already.
        finds_removed: true,
        // Errors end up in the logs of pipelines.
        masks_secrets: true,
        ..LogsRequest::default()
    };
    let open = |mut api: Api| async move { api.logs(request.clone()).await };
    let mut lines = Vec::new();
    // The lines are optional, so errors are ignored.
    let Ok(mut stream) = client.call(open).await else { return lines };
    while let Ok(Some(entry)) = stream.message().await {
        if !entry.is_message() {
            lines.push(
                clean_output_line(&String::from_utf8_lossy(&entry.line))
                    .chars()
                    .take(MAX_LINE_LENGTH)
                    .collect(),
            );
        }
    }
    lines
}
