//! Copies several volumes on their nodes, so that all copies have the data of one moment.
//!
//! 1. Pre-copy: each agent copies its volume in rounds while the containers run, until few changes are left.
//! 2. The containers of all volumes are stopped or paused, as each volume's `CopyMode` says.
//! 3. CSI drivers take their snapshots, and the agents copy the last changes.
//! 4. The containers continue.
//!
//! To stop containers, the job *holds* their volumes: a replicated mark that stops the tasks until it is
//! released.

use std::time::Instant;

use anyhow::{Context, Result};
use futures::future::try_join_all;

use super::{
    Job, JobVolume,
    agent_job::AgentJob,
    csi::DriverSnapshots,
    rounds::{Rounds, is_in_use},
};
use wharf_model::CopyMode;
use wharf_proto::v1::{CopyRound, NoArguments, volume_step::Step};

/// Volume with the stream to the agent that has it.
pub(super) struct OpenVolume<'a> {
    pub(super) volume: &'a JobVolume,
    pub(super) agent: AgentJob,
}

/// First step of a capture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Precopy,
    /// All agents have just taken a round by themselves.
    LastRound,
}

/// Has each agent make a complete copy of its volume, and the CSI drivers their snapshots. The agents keep
/// the copies for the next steps of the job.
pub(super) async fn capture(
    job: &Job,
    mut volumes: Vec<&mut OpenVolume<'_>>,
    drivers: &mut DriverSnapshots<'_>,
    start: Start,
) -> Result<()> {
    let all = volumes.iter().map(|open| open.volume).chain(drivers.volumes.iter().copied());
    let stopped: Vec<&JobVolume> = all.filter(|volume| volume.mode == CopyMode::Stop).collect();
    job.check_hold(&stopped)?;
    for OpenVolume { volume, .. } in &mut volumes {
        job.send_note(format!("copying {} on {}", volume.name, volume.node_name));
    }
    if start == Start::Precopy {
        precopy(job, &mut volumes).await?;
    }
    job.hold(&stopped).await?;
    run_steps(&mut volumes, |mode| (mode == CopyMode::Pause).then_some(Step::Pause(NoArguments {}))).await?;
    drivers.take_snapshots(job).await?;
    // The last round names the state in which the containers should be, and the agent verifies it.
    run_steps(&mut volumes, |mode| Some(Step::Copy(CopyRound { last: mode.to_string() }))).await?;
    job.check_still_held(&stopped)?;
    job.release().await;
    let state = job.core.published.state();
    volumes.iter().try_for_each(|open| open.volume.check_is_on_node(&state))
}

/// Takes rounds with all volumes. Otherwise, the changes of a small volume would pile up while a large one is
/// copied.
async fn precopy(job: &Job, volumes: &mut [&mut OpenVolume<'_>]) -> Result<()> {
    let mut rounds = Rounds::default();
    loop {
        let start = Instant::now();
        run_steps(volumes, |_| Some(Step::Copy(CopyRound::default()))).await?;
        let is_another_round_useful = rounds.record(start.elapsed());
        let state = job.core.published.state();
        if !is_another_round_useful || !volumes.iter().any(|open| is_in_use(&state, &open.volume.name)) {
            return Ok(());
        }
    }
}

/// Has all agents take a step at the same time.
async fn run_steps(
    volumes: &mut [&mut OpenVolume<'_>],
    choose_step: fn(CopyMode) -> Option<Step>,
) -> Result<()> {
    let mut steps = Vec::new();
    for OpenVolume { volume, agent } in volumes {
        if let Some(step) = choose_step(volume.mode) {
            steps.push(
                async move { agent.run(step).await.with_context(|| format!("volume {}", volume.name)) },
            );
        }
    }
    try_join_all(steps).await.map(drop)
}
