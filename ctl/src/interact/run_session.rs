//! Opens the session of `wharf run`, which creates a one-off task (a *run*) and attaches to it. If the leader
//! fails before the task has started, the client continues with the next leader.

use std::time::Duration;

use tokio::time::sleep;
use tonic::Code;
use wharf_model::RUN_STACK;
use wharf_proto::v1::{Interaction, Run, interaction::What};

use super::{Session, open_session, wait_for_start};
use crate::{
    client::{Client, is_transient},
    failure::{Failure, Result},
    output::advise_wharf,
};

/// Largest number of controllers with which the client tries to start the task.
const MAX_ATTEMPTS: u32 = 10;
/// Delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Creates a run, and waits until its task has started. All attempts have the same request id, so the run is
/// created only once.
///
/// # Errors
/// As [`Client::call`], and if the task does not start.
pub(crate) async fn open_run_session(client: &Client, run: Run) -> Result<Session> {
    let name = format!("{RUN_STACK}/{}", run.name);
    let interaction = Interaction { target: String::new(), what: Some(What::Run(run)) };
    // Set once a connection was lost after the request. From then on, the run may exist without this client.
    let mut lost: Option<Failure> = None;
    for _ in 0..MAX_ATTEMPTS {
        let mut session = match open_session(client, interaction.clone()).await {
            Ok(session) => session,
            Err(failure) if lost.is_none() => return Err(failure),
            Err(failure) => {
                lost = Some(failure);
                break;
            }
        };
        match wait_for_start(&mut session.frames).await {
            Ok(start) => return Ok(Session { start: Some(start), ..session }),
            Err(status) if is_transient(&status) => {
                eprintln!("lost the leading controller; continuing with the next one");
                lost = Some(status.into());
                client.deprioritize_current().await;
                sleep(RETRY_DELAY).await;
            }
            // If the run was removed while this client had no connection, the loss of that connection is the
            // more useful error.
            Err(status) if status.code() == Code::Aborted => {
                return Err(lost.unwrap_or_else(|| status.into()));
            }
            Err(status) => return Err(status.into()),
        }
    }
    let mut failure = lost.unwrap_or_else(|| Failure::unreachable("no controller could start the task"));
    failure.message += &format!(
        "; {name} may still start without this client; to remove it, run: {}",
        advise_wharf(["rm", "service", &name])
    );
    Err(failure)
}
