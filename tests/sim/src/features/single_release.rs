//! One release of one small stack, without faults. The caller chooses the shape of the stack and the defect,
//! which may meet in only few random runs. The checks are the same.

use super::{
    Climate, Findings, PROJECTS, Scenario,
    platform::{Platform, QuickCluster},
    projects::Project,
    release::Defect,
    stacks::Blueprint,
};
use crate::{checks::Checked, rng::Rng, time::SECOND, trace::TraceMode};
use wharf_model::StackSpec;
use wharf_replicated::state::State;

/// Largest number of services in the stack, and of the stacks that are drawn to find a suitable one.
const MAX_SERVICES: usize = 4;
const MAX_DRAWS: usize = 100_000;
/// Seconds for which visitors use the new release.
const VISIT_TIME: u64 = 40;

/// Deploys a generated stack for which `suits` holds, and then a release of it with `defect`.
///
/// # Panics
/// If no generated stack suits.
#[must_use]
pub fn run_single_release(seed: u64, defect: Defect, suits: fn(&StackSpec) -> bool) -> Findings {
    let mut rng = Rng::new(seed);
    let mut drawn = (0..MAX_DRAWS).map(|_| Blueprint::draw(&mut rng, PROJECTS[0], Climate::Troubled));
    let blueprint = drawn.find(|blueprint| {
        blueprint.source.is_none()
            && blueprint.image_policy.is_none()
            && blueprint.services.len() <= MAX_SERVICES
            && suits(&blueprint.create_spec(&State::default(), blueprint.project))
    });
    let projects = vec![Project::new(blueprint.expect("some generated stack suits"))];
    let mut platform = Box::new(QuickCluster::new(seed, Climate::Troubled));
    platform.end_faults();
    let mut scenario = Scenario::new(platform, Climate::Troubled, rng, TraceMode::Off, projects);
    let checked = scenario.set_up().and_then(|()| scenario.release_once(defect));
    scenario.finish(checked)
}

impl Scenario {
    fn release_once(&mut self, defect: Defect) -> Checked {
        self.wait_for_rest()?;
        self.send_visitors();
        self.projects[0].release(defect, |_| true);
        self.deliver(0);
        let end = self.platform.now() + VISIT_TIME * SECOND;
        while self.platform.now() < end {
            self.step()?;
        }
        self.check_outcome()
    }
}
