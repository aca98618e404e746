//! Copies several volumes on their nodes, so that all copies have the data of one moment.
//!
//! 1. Pre-copy: each agent copies its volume in rounds while the containers run, until few changes are left.
//! 2. The containers of all volumes are stopped or paused, as each volume's `CopyMode` says.
//! 3. CSI drivers take their snapshots, and the agents copy the last changes.
//! 4. The containers continue.

use std::time::Instant;

use anyhow::{Context, Result};
use futures::future::try_join_all;

use super::{Job, JobVolume, agent_job::AgentJob, csi::DriverSnapshots, rounds::Rounds};
use wharf_cluster::model::CopyMode;
use wharf_proto::v1::{CopyRound, NoArguments, volume_step::Step};

/// Volume and the job of its agent.
pub(super) type OpenVolume<'a> = (&'a JobVolume, AgentJob);

/// Makes a complete copy in the job of each agent, has drivers make their snapshots, and lets the programs go
/// on.
pub(super) async fn capture(
    job: &Job,
    mut volumes: Vec<&mut OpenVolume<'_>>,
    drivers: &mut DriverSnapshots<'_>,
) -> Result<()> {
    let all = volumes.iter().map(|open| open.0).chain(drivers.volumes.iter().copied());
    let stopped: Vec<&JobVolume> = all.filter(|volume| volume.mode == CopyMode::Stop).collect();
    job.check_hold(&stopped)?;
    for (volume, _) in &mut volumes {
        job.send_note(format!("copying {} on {}", volume.name, volume.node_name));
    }
    // All volumes take part in each round. Otherwise, a small one would change for as long as a large one is
    // copied.
    let mut rounds = Rounds::default();
    loop {
        let start = Instant::now();
        run_steps(&mut volumes, |_| Some(Step::Copy(CopyRound::default()))).await?;
        if !rounds.record(start.elapsed()) {
            break;
        }
    }
    job.hold(&stopped).await?;
    run_steps(&mut volumes, |mode| (mode == CopyMode::Pause).then_some(Step::Pause(NoArguments {}))).await?;
    drivers.cut(job).await?;
    run_steps(&mut volumes, |mode| Some(Step::Copy(CopyRound { last: mode.to_string() }))).await?;
    job.check_still_held(&stopped)?;
    job.release().await;
    let state = job.core.published.state();
    volumes.iter().try_for_each(|(volume, _)| volume.check_is_on_node(&state))
}

/// Has all agents take a step at the same time.
async fn run_steps(
    volumes: &mut [&mut OpenVolume<'_>],
    choose_step: fn(CopyMode) -> Option<Step>,
) -> Result<()> {
    let mut steps = Vec::new();
    for (volume, agent) in volumes {
        if let Some(step) = choose_step(volume.mode) {
            steps.push(
                async move { agent.run(step).await.with_context(|| format!("volume {}", volume.name)) },
            );
        }
    }
    try_join_all(steps).await.map(drop)
}
