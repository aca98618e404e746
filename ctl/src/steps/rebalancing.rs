//! Makes the moves of a plan that evens out the load of the nodes.

use crate::{
    client::{Client, request_id},
    failure::{Failure, Result},
    output::{advise_wharf, print_line},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_proto::v1::{RebalanceMove, RebalanceRequest, rebalance_progress::Stage};
use wharf_units::text::clean_output_line;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Moves tasks by replacing them, and prints the results. Returns the number of moved tasks.
///
/// The same request is sent repeatedly. Each time, the leader starts the moves that can begin now, and
/// reports the stage of every move. So no further move starts after this command has ended.
pub(crate) async fn replace_tasks(
    client: &Client,
    moves: &[RebalanceMove],
    wait_timeout: Duration,
) -> Result<usize> {
    let mut stages = vec![Stage::Waiting; moves.len()];
    let mut last_change = Instant::now();
    loop {
        let request = RebalanceRequest { request_id: request_id(), moves: moves.to_vec() };
        let response =
            client.write(request, |mut api, request| async move { api.rebalance(request).await }).await?;
        for ((step, last_stage), progress) in moves.iter().zip(&mut stages).zip(&response.moves) {
            let stage = progress.stage();
            if *last_stage == stage {
                continue;
            }
            *last_stage = stage;
            last_change = Instant::now();
            let RebalanceMove { name, to, .. } = step;
            let reason = clean_output_line(&progress.reason);
            match stage {
                Stage::Waiting | Stage::Moving => {}
                Stage::Done => print_line(&format!("task {name} is now on {to}"))?,
                Stage::Failed => eprintln!("the move of {name} to {to} has failed: {reason}"),
                Stage::Skipped => eprintln!("task {name} stays: {reason}"),
            }
        }
        if !stages.iter().any(|stage| matches!(stage, Stage::Waiting | Stage::Moving)) {
            return Ok(stages.iter().filter(|stage| **stage == Stage::Done).count());
        }
        if last_change.elapsed() > wait_timeout {
            return Err(Failure::failed(format!(
                "no move has ended for {}; those that have begun go on, and no other one starts; to see \
                 them: {}",
                humantime::format_duration(wait_timeout),
                advise_wharf(["get", "tasks"])
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
