//! Has nodes measure the written host paths, so that only small ones begin to get backups. A path is
//! measured when a leader first sees it, and again before each of these backups. A path without a stand-in is
//! tried again sooner, unless it is unfit: its task may not have created the directory yet.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use super::{agent_job::AgentJob, path_backups};
use crate::{core::Core, leader::dispatcher::Sessions};
use wharf_leader::releases::points::MAX_HOST_PATH_BYTES;
use wharf_model::{ids::Timestamp, timetable::Timetable};
use wharf_proto::v1::{EstimatePoint, OpenVolume, open_stream::What, volume_step::Step};
use wharf_replicated::{
    backup::{WrittenPath, list_paths_to_measure, name_stand_in},
    command::Command,
    state::State,
};
use wharf_units::text::clean_output_line;

/// Largest number of files of a path that is saved unasked.
const MAX_FILES: u64 = 100_000;
/// Longest time for one path. The backups of its stack wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Largest number of characters of a node's reason that the state stores.
const MAX_REASON_LENGTH: usize = 300;

/// Pause before the first repetition. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// Largest number of these doublings.
const MAX_DOUBLINGS: u32 = 10;

/// Last measurement of a path.
struct Attempt {
    begun: Timestamp,
    clock: Instant,
    /// Number of earlier measurements since the path last had a stand-in.
    repetitions: u32,
    /// True if the node has answered that the path is unfit.
    is_unfit: Arc<AtomicBool>,
}

impl Attempt {
    /// Returns whether a path that still has no stand-in is measured again, `elapsed` after this attempt.
    fn needs_repetition(&self, elapsed: Duration) -> bool {
        !self.is_unfit.load(Ordering::Relaxed)
            && elapsed >= FIRST_PAUSE * 2_u32.pow(self.repetitions.min(MAX_DOUBLINGS))
    }
}

/// Last measurements that this leader has begun.
#[derive(Default)]
pub(super) struct Measurements(BTreeMap<WrittenPath, Attempt>);

impl Measurements {
    /// Returns the paths that need a measurement and whose nodes respond, by their stacks.
    pub(super) fn find_due(
        &mut self,
        state: &State,
        sessions: &Sessions,
        now: Timestamp,
    ) -> BTreeMap<Arc<str>, Vec<WrittenPath>> {
        let mut due: BTreeMap<Arc<str>, Vec<WrittenPath>> = BTreeMap::new();
        let wanted = list_paths_to_measure(state);
        self.0.retain(|path, _| wanted.contains(path));
        let timetable =
            state.find_default_backups().and_then(|(schedule, _)| Timetable::parse(schedule).ok());
        let Some(timetable) = timetable else { return due };
        for path in wanted.into_iter().filter(|path| sessions.is_responding(path.node)) {
            let stand_in = state.volume(&name_stand_in(&path.stack, &path.path));
            let has_stand_in = stand_in.is_some_and(|volume| volume.backups.is_stand_in && !volume.removing);
            let is_due = self.0.get_mut(&path).is_none_or(|last| {
                if has_stand_in {
                    last.repetitions = 0;
                }
                timetable.find_next(last.begun).is_some_and(|next| next <= now)
                    || (!has_stand_in && last.needs_repetition(last.clock.elapsed()))
            });
            if is_due {
                due.entry(path.stack.clone()).or_default().push(path);
            }
        }
        due
    }

    /// Notes the start of measurements. Returns each path with the flag that [`run`] sets if it is unfit.
    pub(super) fn begin(
        &mut self,
        paths: Vec<WrittenPath>,
        now: Timestamp,
    ) -> Vec<(WrittenPath, Arc<AtomicBool>)> {
        let mut begun = Vec::new();
        for path in paths {
            let repetitions = self.0.get(&path).map_or(0, |last| last.repetitions.saturating_add(1));
            let is_unfit = Arc::new(AtomicBool::new(false));
            begun.push((path.clone(), Arc::clone(&is_unfit)));
            self.0.insert(path, Attempt { begun: now, clock: Instant::now(), repetitions, is_unfit });
        }
        begun
    }
}

/// Measures the paths, and records the results.
pub(super) async fn run(
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    paths: Vec<(WrittenPath, Arc<AtomicBool>)>,
) {
    for (written, is_unfit) in paths {
        let measured = tokio::time::timeout(TIMEOUT, Box::pin(measure(&core, &sessions, &written))).await;
        let WrittenPath { stack, path, node } = written.clone();
        let omission = match measured.context("its node has taken too long").and_then(|result| result) {
            Ok(omission) => {
                is_unfit.store(!omission.is_empty(), Ordering::Relaxed);
                omission
            }
            // The backup of a stand-in fails for the same reason, which is a problem, and is tried again.
            Err(_) if core.published.state().volume(&name_stand_in(&stack, &path)).is_some() => continue,
            Err(reason) => format!("it could not be measured: {reason:#}"),
        };
        let omission = clean_output_line(&omission).chars().take(MAX_REASON_LENGTH).collect();
        let (stack, path) = (stack.to_string(), path.to_string());
        // If this fails, the path is measured again.
        let _ = core
            .proposer
            .propose_with_retry(Command::RecordPathMeasurement { stack, path, node, omission })
            .await;
        let recall = Box::pin(path_backups::recall_last(&core, &sessions, &written));
        let recalled = tokio::time::timeout(TIMEOUT, recall).await.context("it has taken too long");
        if let Err(reason) = recalled.and_then(|result| result) {
            let reason = format!("{reason:#}");
            tracing::info!(path = &*written.path, reason, "cannot look for earlier backups of a path");
        }
    }
}

/// Returns why the path is unfit, or an empty text.
async fn measure(core: &Core, sessions: &Sessions, written: &WrittenPath) -> Result<String> {
    let node = core.published.state().node_name(written.node);
    let what = What::Volume(OpenVolume { path: written.path.to_string(), ..OpenVolume::default() });
    let mut agent = AgentJob::open_job(sessions, written.node, &node, what).await?;
    let limits = {
        let state = core.published.state();
        let stand_in = state.volume(&name_stand_in(&written.stack, &written.path));
        choose_limits(stand_in.is_some_and(|volume| volume.backups.last_good.is_some()))
    };
    Ok(agent.run(Step::MeasurePath(limits)).await?.estimate.unwrap_or_default().omission)
}

/// A path that has a backup keeps getting them, however it grows.
fn choose_limits(has_backup: bool) -> EstimatePoint {
    let (size_limit, file_limit) =
        if has_backup { (u64::MAX, u64::MAX) } else { (MAX_HOST_PATH_BYTES, MAX_FILES) };
    EstimatePoint { has_repository: true, size_limit, file_limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_measured_again_until_its_node_finds_it_unfit() {
        let is_unfit = Arc::new(AtomicBool::new(false));
        let attempt = Attempt { begun: Timestamp(0), clock: Instant::now(), repetitions: 1, is_unfit };
        assert!(!attempt.needs_repetition(FIRST_PAUSE) && attempt.needs_repetition(FIRST_PAUSE * 2));
        attempt.is_unfit.store(true, Ordering::Relaxed);
        assert!(!attempt.needs_repetition(Duration::MAX));
    }
}
