//! Ends the `exec` commands of users who have lost access. The agent asks the leader, so that it also learns
//! of access that was revoked while it had no session.

use std::convert::Infallible;
use std::time::Duration;

use tonic::transport::Channel;
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::{OwnedCommand, OwnedCommands};

use crate::worker::Worker;

/// Interval between two requests to the leader. A node without `exec` commands sends no request.
const INTERVAL: Duration = Duration::from_secs(1);

/// Sends the owners of the running commands to the leader, and kills the commands that the leader returns as
/// unauthorized. Runs for as long as the session.
pub(super) async fn end_unauthorized_commands(
    worker: &Worker,
    mut client: AgentApiClient<Channel>,
) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let commands = worker.list_owned_commands().await;
        if commands.is_empty() {
            continue;
        }
        let unauthorized = match client.check_commands(OwnedCommands { commands }).await {
            Ok(response) => response.into_inner().commands,
            Err(status) => {
                tracing::debug!(reason = status.message(), "cannot check the owners of commands");
                continue;
            }
        };
        for OwnedCommand { task, owner } in unauthorized {
            match worker.runtime().kill_commands(&task, &owner).await {
                Ok(()) => tracing::info!(task, owner, "killed the commands of a client that has lost access"),
                Err(error) => {
                    tracing::warn!(task, owner, %error, "cannot kill the commands of a client that has lost access");
                }
            }
        }
    }
}
