//! Streams to the agents that have the data of a point.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::{join_all, try_join_all};
use tokio::time::sleep;

use crate::features::volume_jobs::{Job, agent_job::AgentJob};
use wharf_model::{DataId, PointData};
use wharf_proto::v1::{self, OpenVolume, VolumeReply, open_stream::What, point_step, volume_step::Step};

/// Time for an agent to restart, or to connect to a new leader.
const CONNECT_TIME: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Data of one node, with the stream to its agent. An error of a step ends the stream.
pub(super) struct OpenData {
    pub(super) entry: PointData,
    pub(super) agent: AgentJob,
}

impl OpenData {
    pub(super) async fn open(job: &Job, entry: &PointData) -> Result<Self> {
        let state = job.core.published.state();
        let node = state.node_name(entry.node);
        let opened = match &entry.data {
            DataId::Volume(name) => {
                AgentJob::open(&job.sessions, &state, entry.node, &node, name, &job.running).await
            }
            DataId::Path(path) => {
                let what = What::Volume(OpenVolume { path: path.to_string(), ..OpenVolume::default() });
                AgentJob::open_job(&job.sessions, entry.node, &node, what).await
            }
        };
        Ok(OpenData { entry: entry.clone(), agent: opened.with_context(|| entry.data.to_string())? })
    }

    pub(super) async fn run(&mut self, step: Step) -> Result<VolumeReply> {
        let reply = self.agent.run(step).await;
        reply.with_context(|| self.entry.data.to_string())
    }
}

pub(super) fn wrap(step: point_step::Step) -> Step {
    Step::Point(v1::PointStep { step: Some(step) })
}

pub(super) async fn open_all(job: &Job, entries: &[PointData]) -> Result<Vec<OpenData>> {
    try_join_all(Vec::from_iter(entries.iter().map(|entry| OpenData::open(job, entry)))).await
}

/// Has all agents take their steps at the same time. The first error ends the wait.
pub(super) async fn run_each(opened: &mut [OpenData], steps: Vec<Step>) -> Result<Vec<VolumeReply>> {
    try_join_all(Vec::from_iter(opened.iter_mut().zip(steps).map(|(open, step)| open.run(step)))).await
}

/// Has all agents take the same step. After an error it waits for the others, so that none is still at work.
pub(super) async fn run_to_end(opened: &mut [OpenData], step: &Step) -> Result<()> {
    let results = join_all(Vec::from_iter(opened.iter_mut().map(|open| open.run(step.clone())))).await;
    results.into_iter().try_for_each(|result| result.map(drop))
}

/// Waits a moment, and then until the agents respond. Returns false if that takes too long.
pub(super) async fn wait_for_agents(job: &Job, entries: &[PointData]) -> bool {
    let started = Instant::now();
    while started.elapsed() < CONNECT_TIME {
        sleep(POLL_INTERVAL).await;
        if entries.iter().all(|entry| job.sessions.is_responding(entry.node)) {
            return true;
        }
    }
    false
}
