//! Tells the nodes about the points that no release needs any more.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::nodes::{OpenData, wrap};
use crate::{
    core::Core,
    features::volume_jobs::{Job, agent_job::is_disconnection},
    leader::dispatcher::Sessions,
};
use wharf_cluster::{
    command::PointNews,
    model::{DataId, PointData, PointStep},
    releases::points::{Chore, ChoreKind, report},
};
use wharf_proto::v1::point_step::Step;

/// Delay after a chore that could not be finished.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Makes one attempt. The leader's loop finds an unfinished chore again.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>, Chore { stack, point, kind }: Chore) {
    let (step, news) = match kind {
        ChoreKind::Settle => (Some(Step::Settle(point.name.clone())), PointNews::Settled),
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
