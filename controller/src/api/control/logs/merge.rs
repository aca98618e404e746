//! Reads several finished logs at the same time, and sends their lines in the order of their timestamps.

use tokio::{sync::mpsc, task::JoinSet};

use super::{Client, task::TaskLog};
use wharf_proto::logs::Merge;

/// Number of batches that are read ahead of each log.
const READ_AHEAD: usize = 1;

/// Sends the existing lines of all logs to the client. The logs of a group are read one after the other.
/// Returns whether any log could be read.
pub(super) async fn merge(groups: Vec<Vec<TaskLog>>, client: &Client) -> bool {
    // The lines of a single group are in order already.
    if let [group] = &groups[..] {
        return read_group(group, client).await;
    }
    let mut reading = JoinSet::new();
    let mut logs = Vec::new();
    for group in groups {
        let (sender, lines) = mpsc::channel(READ_AHEAD);
        reading.spawn(async move { read_group(&group, &sender).await });
        logs.push(lines);
    }
    let mut merge = Merge::new(logs.len());
    while let Some(index) = merge.find_next_log() {
        let lines = merge.advance(logs[index].recv().await);
        if !lines.is_empty() && client.send(lines).await.is_err() {
            break;
        }
    }
    // This ends the readers if the client has disconnected.
    drop(logs);
    reading.join_all().await.contains(&true)
}

async fn read_group(group: &[TaskLog], client: &Client) -> bool {
    let mut has_read = false;
    for log in group {
        has_read |= log.read(client).await;
    }
    has_read
}
