//! Tells the nodes about the points that no release needs any more.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::nodes::{OpenData, open_all, run_each, wrap};
use crate::{
    core::Core,
    features::volume_jobs::{Job, agent_job::is_disconnection},
    leader::dispatcher::Sessions,
};
use wharf_leader::releases::points::{Chore, ChoreKind, report};
use wharf_model::{DataId, PointData, PointStep, RestorePoint};
use wharf_proto::v1::{ListPoints, point_step::Step};
use wharf_replicated::command::PointNews;

/// Delay after a chore that could not be finished.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Time between two looks at a point that may be incomplete.
const INSPECTION_DELAY: Duration = Duration::from_secs(60);

/// Makes one attempt. The leader's loop finds an unfinished chore again.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>, Chore { stack, point, kind }: Chore) {
    let (step, news) = match kind {
        ChoreKind::Settle => (Some(Step::Settle(point.name.clone())), PointNews::Settled),
        ChoreKind::Inspect => return inspect(core, sessions, &stack, &point).await,
        ChoreKind::Expire => (None, PointNews::Expired),
        ChoreKind::Delete => (Some(Step::Remove(point.name.clone())), PointNews::Deleted),
    };
    let mut is_done = true;
    if let Some(step) = step {
        // A return has also marked the point that it restores as needed.
        let mut steps = vec![step];
        if let Some(restored) = &point.restores
            && point.step != PointStep::Expired
        {
            steps.push(Step::Settle(restored.name.clone()));
        }
        let job = Job::for_point(core.clone(), sessions, "cleanup", &stack, &point.data);
        for entry in &point.data {
            is_done &= tell_node(&job, entry, &steps).await;
        }
    }
    if !is_done || core.proposer.propose_with_retry(report(&stack, &point, news)).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

/// Records whether a point still shares files with the live data. The nodes keep trying to complete it.
async fn inspect(core: Arc<Core>, sessions: Arc<Sessions>, stack: &str, point: &RestorePoint) {
    let state = core.published.state();
    let entries = Vec::from_iter(point.data.iter().filter(|entry| state.is_in_place(entry)).cloned());
    drop(state);
    let listed = async {
        let job = Job::for_point(core.clone(), sessions, "check", stack, &entries);
        let steps = vec![wrap(Step::List(ListPoints {})); entries.len()];
        run_each(&mut open_all(&job, &entries).await?, steps).await
    };
    if let Ok(replies) = listed.await {
        let mut stored = replies.iter().flat_map(|reply| &reply.points).filter(|own| own.name == point.name);
        // An agent of feature level 9 tells only the size of the shared files.
        let is_incomplete =
            stored.any(|own| own.is_incomplete || (own.shared_bytes > 0 && own.backup.is_empty()));
        if point.is_incomplete != Some(is_incomplete) {
            // After an error, the state still calls for this chore.
            let _ = core
                .proposer
                .propose_with_retry(report(stack, point, PointNews::Inspected { is_incomplete }))
                .await;
        }
    }
    sleep(INSPECTION_DELAY).await;
}

/// Returns false if the node is out of reach. Other failures would only repeat, and the node gives up old
/// points by itself.
pub(super) async fn tell_node(job: &Job, entry: &PointData, steps: &[Step]) -> bool {
    let is_gone = {
        let state = job.core.published.state();
        state.node(entry.node).is_none()
            || matches!(&entry.data, DataId::Volume(name) if state.volume(name).is_none())
    };
    if is_gone {
        return true;
    }
    if !job.sessions.is_responding(entry.node) {
        return false;
    }
    let told = async {
        let mut open = OpenData::open(job, entry).await?;
        for step in steps {
            open.run(wrap(step.clone())).await?;
        }
        anyhow::Ok(())
    };
    let Err(error) = told.await else { return true };
    tracing::warn!(reason = format!("{error:#}"), "cannot give up a restore point");
    !is_disconnection(&error)
}
