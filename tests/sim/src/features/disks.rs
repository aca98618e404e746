//! Lets releases, rollbacks, previews, sleeping, jobs and scaling meet standbys, the commands about nodes,
//! volumes and recovery, and disks that return older or empty.
//!
//! [`crate::scenario::copies`] has the cluster, these troubles and the rules for the data. A generated
//! project is its guest, and writes to its volumes. The checks of what else users see are off, because a
//! restore takes the cluster back in time.

use super::{
    Climate, Findings, Scenario,
    platform::{HostedCluster, Platform},
    projects::Project,
    stacks::Blueprint,
};
use crate::{
    rng::Rng,
    scenario::copies::{Moment, run_with_guests},
    time::SECOND,
    trace::TraceMode,
};
use std::{
    cell::RefCell,
    rc::Rc,
    sync::mpsc::{self, Receiver},
};
use wharf_leader::sources::PREVIEW_MARK;
use wharf_replicated::command::Command;

const PROJECT: &str = "blog";
/// Milliseconds after which users promote a canary.
const CANARY_TIME: u64 = 15_000;

/// Runs a seed. The project and its users draw from `rng`, and the host has its own random numbers.
pub(super) fn run(seed: u64, mut rng: Rng, trace: TraceMode) -> Findings {
    let mut blueprint = Blueprint::draw(&mut rng, PROJECT, Climate::Troubled);
    blueprint.is_guest = true;
    let guest: Rc<RefCell<Option<Scenario>>> = Rc::default();
    let shared = Rc::clone(&guest);
    let visit = move |moment: Moment| -> Vec<Command> {
        let (platform, commands) = create_platform(moment);
        let mut slot = shared.borrow_mut();
        if let Some(scenario) = slot.as_mut() {
            scenario.visit(platform);
        } else {
            let projects = vec![Project::new(blueprint.clone())];
            let (state, _) = platform.read_state();
            let scenario =
                slot.insert(Scenario::new(platform, Climate::Troubled, rng.clone(), trace, projects));
            scenario.record_state(&state);
            scenario.deploy_projects();
            scenario.serve(SECOND);
        }
        commands.try_iter().collect()
    };
    let result = run_with_guests(seed, Some(Box::new(visit)));
    let mut findings = guest.take().map(|scenario| scenario.findings).unwrap_or_default();
    match result {
        Ok(coverage) => {
            let counts = [
                ("damaged disks", coverage.damaged_disks),
                ("failovers", coverage.failovers),
                ("recoveries", coverage.recoveries),
                ("refused choices of data", coverage.refusals),
            ];
            let happened = counts.into_iter().filter(|(_, count)| *count > 0);
            findings.counts.extend(happened.map(|(kind, count)| (kind, count as u64)));
        }
        Err(violation) => findings.add(violation.check, "", violation.detail),
    }
    findings
}

fn create_platform(moment: Moment) -> (Box<dyn Platform>, Receiver<Command>) {
    let (commands, receiver) = mpsc::channel();
    (Box::new(HostedCluster { moment, commands }), receiver)
}

impl Scenario {
    /// Lets the leader's loops and the users act in the next tick of the host.
    fn visit(&mut self, platform: Box<dyn Platform>) {
        let elapsed = platform.now() - self.platform.now();
        self.platform = platform;
        let (state, _) = self.platform.read_state();
        self.record_state(&state);
        self.count_writers();
        self.serve(elapsed);
        self.promote_canaries(CANARY_TIME);
        if self.rng.chance(0.4) {
            self.act();
        }
    }

    /// Counts the kinds of the project's containers that write in this tick.
    fn count_writers(&mut self) {
        let state = &*self.state;
        for task in state.tasks().filter(|task| self.platform.is_running(task.id)) {
            let Some(service) = state.service(task.service) else { continue };
            if !service.name.stack.starts_with(PROJECT) || state.volumes_of(task).is_empty() {
                continue;
            }
            let kinds = [
                ("writing jobs", service.spec.mode.is_job()),
                ("writing previews", service.name.stack.contains(PREVIEW_MARK)),
                ("writing scaled services", service.spec.scale.is_some()),
                ("writing updated services", service.rollout.is_some()),
            ];
            for (kind, _) in kinds.into_iter().filter(|(_, applies)| *applies) {
                self.findings.count(kind);
            }
        }
    }
}
