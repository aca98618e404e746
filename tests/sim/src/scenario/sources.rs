//! A stack follows a repository while random faults happen. No commit may be applied twice, and none may be
//! lost. The real code makes all decisions; looks and downloads only take time.

use crate::{
    checks::{Check, Checked, Violation, ensure},
    controller::Proposer,
    options::Options,
    rng::Rng,
    run::choose_options,
    time::{MILLI, Micros, SECOND},
    trace::TraceMode,
    world::World,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::sources::{Listing, judge_trial, plan_poll};
use wharf_model::{
    Commit, Deployment, DeploymentState, Mode, ServiceName, ServiceSpec, Source, StackSpec,
    ids::{Millis, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, DeploymentStep, Preparation, SourceChange},
    state::State,
};

const STACK: &str = "shop";
const BRANCH: &str = "refs/heads/main";
const STEP: Micros = 200 * MILLI;

/// Numbers of the results in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Results {
    /// Commits that were found to work.
    pub deployed: u32,
    /// Commits that were rolled back.
    pub rolled_back: u32,
    /// Leaders that began while a commit was being prepared or watched.
    pub takeovers: u32,
}

/// State in the memory of one leader.
struct Work {
    leading_since: Timestamp,
    /// End of the current look, with the source and the repository at its beginning.
    look: Option<(Micros, Arc<Source>, Listing)>,
    /// Ends of the current attempts, by the numbers of their deployments.
    attempts: BTreeMap<u64, Micros>,
}

struct Scenario {
    world: World,
    /// The scenario has its own random numbers.
    rng: Rng,
    /// Number of commits in the repository. Every third one does not work.
    pushes: u64,
    /// Work by the number of its leadership.
    leaders: BTreeMap<u64, Work>,
    /// Descriptions of the commits that were applied.
    applied: BTreeSet<Arc<str>>,
    /// Sequence number of the first record in the history that is not checked.
    unchecked: u64,
    results: Results,
}

fn format_commit_id(push: u64) -> String {
    format!("{push:07}{}", "0".repeat(33))
}

fn works(commit: &str) -> bool {
    Commit::shorten(commit).parse::<u64>().is_ok_and(|push| !push.is_multiple_of(3))
}

/// Returns the service in a commit. The containers of images `job…` end within 24 s.
fn read_service(commit: &str) -> ServiceSpec {
    let mut web = ServiceSpec { mode: Mode::Replicated { replicas: 3 }, ..ServiceSpec::default() };
    let (image, monitor) = if works(commit) { ("web", 0) } else { ("job", 30_000) };
    web.template.container.image = format!("{image}:{}", Commit::shorten(commit));
    web.update.monitor = Millis(monitor);
    web.update.parallelism = 2;
    web
}

fn plan_apply(state: &State, deployment: &Deployment) -> SourceChange {
    let commit = deployment.commit.clone();
    let version = state.stack(STACK).map_or(0, |stack| stack.version);
    let services = BTreeMap::from([("web".to_owned(), read_service(&commit.id))]);
    let spec = StackSpec { name: STACK.to_owned(), services, ..StackSpec::default() };
    let step = DeploymentStep::Apply {
        prepared: Preparation { fingerprint: commit.id.clone(), commit, ..Preparation::default() },
        command: Box::new(Command::ApplyStack { spec, expected_version: Some(version) }),
    };
    SourceChange::Advance { stack: STACK.to_owned(), number: deployment.number, step: Box::new(step) }
}

impl Scenario {
    fn step(&mut self) -> Checked {
        self.world.run_until(self.world.now + STEP);
        if let Some(violation) = self.world.violation.take() {
            return Err(violation);
        }
        // A leader that was replaced goes on until it learns that.
        for controller in 0..self.world.controllers.len() {
            let changes = self.decide(controller).unwrap_or_default();
            if !changes.is_empty() {
                self.world.propose_commands(controller, Proposer::Other, changes);
            }
        }
        self.check_progress()
    }

    /// Returns what a controller proposes now, if it leads.
    fn decide(&mut self, controller: usize) -> Option<Vec<Command>> {
        let leadership = self.world.find_leadership(controller)?;
        let machine = &self.world.controllers[controller];
        if machine.paused_events.is_some() {
            return None;
        }
        let state = machine.process.as_ref()?.published.state();
        let now = self.world.now;
        let time = self.world.proposal_time(controller);
        let Some(source) = state.source(STACK) else {
            let source = Box::new(Source { name: STACK.into(), ..Source::default() });
            return (state.level() == Level::NEWEST).then(|| vec![SourceChange::Set { source }.into()]);
        };
        let stack = source.stacks.get(STACK);
        let work = self.leaders.entry(leadership).or_insert_with(|| {
            let last = stack.and_then(|stack| stack.deployments.last());
            self.results.takeovers += u32::from(last.is_some_and(|last| !last.state.is_final()));
            Work { leading_since: time, look: None, attempts: BTreeMap::new() }
        });
        let mut changes = Vec::from_iter(judge_trial(&state, source, STACK, time, work.leading_since));
        if let Some((_, seen, listing)) = work.look.take_if(|(end, ..)| *end <= now) {
            changes.extend(plan_poll(&state, &seen, Ok(listing)).map(Command::from));
        } else if work.look.is_none() {
            let commits = BTreeMap::from([(BRANCH.to_owned(), format_commit_id(self.pushes))]);
            let listing = Listing { head: Some(BRANCH.to_owned()), commits };
            work.look = Some((now + self.rng.exponential(SECOND), source.clone(), listing));
        }
        if let Some(deployment) = stack.and_then(|stack| stack.find_preparation()) {
            let end = *work
                .attempts
                .entry(deployment.number)
                .or_insert_with(|| now + self.rng.exponential(2 * SECOND));
            if end <= now {
                // The leader tries again if it sees no effect, although its proposal may still be on its way.
                work.attempts.remove(&deployment.number);
                changes.push(plan_apply(&state, deployment).into());
            }
        }
        Some(changes)
    }

    fn check_progress(&mut self) -> Checked {
        let Some(state) = self.world.checks.history.latest_state() else { return Ok(()) };
        let new = state.history().iter().rev().take_while(|record| record.sequence >= self.unchecked);
        for record in new.filter(|record| &*record.kind == "source") {
            match &*record.action {
                "deploying" => {
                    let is_first = self.applied.insert(record.message.clone());
                    ensure(is_first, Check::DeploymentRepeated, || record.message.to_string())?;
                }
                "deployed" => self.results.deployed += 1,
                "rolled-back" => self.results.rolled_back += 1,
                _ => {}
            }
        }
        self.unchecked = state.history().last().map_or(0, |record| record.sequence + 1);
        let Some(stack) = state.source(STACK).and_then(|source| source.stacks.get(STACK)) else {
            return Ok(());
        };
        let has_failed = |found: &&Arc<Deployment>| {
            matches!(found.state, DeploymentState::Failed | DeploymentState::RolledBack)
        };
        let lost = stack.deployments.iter().filter(has_failed).find(|failed| works(&failed.commit.id));
        ensure(lost.is_none(), Check::DeploymentLost, || {
            format!("a commit that works has failed: {lost:?}")
        })?;
        let Some(running) = stack.running.as_ref() else { return Ok(()) };
        if stack.trial.is_some() {
            return Ok(());
        }
        let template =
            state.service_named(&ServiceName::new(STACK, "web")).map(|service| &service.spec.template);
        let is_right = template == Some(&read_service(&running.commit.id).template);
        ensure(is_right, Check::DeploymentLost, || {
            format!("the stack does not have {}", running.commit.describe())
        })
    }

    fn describe_releases(&self) -> String {
        let stack = self.world.checks.history.latest_state().and_then(|state| state.stack(STACK));
        let lines = stack.into_iter().flat_map(|stack| &stack.releases).map(|release| {
            let commit =
                release.commit.as_ref().map_or("no commit", |(commit, _)| Commit::shorten(&commit.id));
            format!("release {} of {commit}: {:?} {}", release.number, release.outcome, release.reason)
        });
        Vec::from_iter(lines).join("\n")
    }

    fn is_finished(&self) -> bool {
        let source = self.world.checks.history.latest_state().and_then(|state| state.source(STACK));
        let last = source.and_then(|source| source.stacks.get(STACK)?.deployments.last());
        last.is_some_and(|last| last.commit.id == format_commit_id(self.pushes) && last.state.is_final())
    }
}

/// Pushes commits during the faults of a seed, and waits until the last one has its result.
///
/// # Errors
/// If a rule is violated.
pub fn run_source_scenario(seed: u64) -> Result<Results, Violation> {
    let options = Options {
        clients: 0,
        nodes: 3,
        failures_enabled: false,
        has_schedules_and_moves: false,
        // The tasks of a commit would be watched for the wrong time.
        max_clock_offset_millis: 100,
        ..choose_options(seed)
    };
    let mut scenario = Scenario {
        world: World::new(seed, options, TraceMode::Off),
        rng: Rng::new(seed.rotate_left(32)),
        pushes: 1,
        leaders: BTreeMap::new(),
        applied: BTreeSet::new(),
        unchecked: 0,
        results: Results::default(),
    };
    scenario.world.set_up();
    while scenario.world.now < scenario.world.options.fault_time {
        scenario.pushes += u64::from(scenario.rng.chance(0.015));
        scenario.step()?;
    }
    scenario.world.stop_faults();
    // While no commit has worked, nothing can be restored, and a last one that crashes would do so for ever.
    if scenario.results.deployed == 0 && !works(&format_commit_id(scenario.pushes)) {
        scenario.pushes += 1;
    }
    let deadline = scenario.world.now + scenario.world.options.recovery_time;
    while !scenario.is_finished() {
        ensure(scenario.world.now < deadline, Check::DeploymentLost, || {
            format!("push {} has no result", scenario.pushes)
        })?;
        scenario.step()?;
    }
    while let Err(difference) = scenario.world.check_at_rest() {
        ensure(scenario.world.now < deadline, Check::NotConverged, || {
            format!("{difference}\n{}", scenario.describe_releases())
        })?;
        (0..10).try_for_each(|_| scenario.step())?;
    }
    scenario.world.run_to_end()?;
    Ok(scenario.results)
}
