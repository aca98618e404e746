//! Runs all features at once, and checks what users see.
//!
//! Users deploy random stacks and change them while faults happen. Then everything that can work has to work,
//! and the rest has to be in the list of problems. After the users have repaired what they can, the list may
//! only contain what still does not work. If something is left, users lift its causes, and everything has to
//! work. Otherwise, a plan is compared with its effects. A healthy cluster has neither faults nor bad
//! releases, and must get no message.
//!
//! * [`stacks`], [`release`]: generated stacks and their images; `projects`, `users`, `visitors`: the world
//!   around the cluster
//! * [`platform`]: the cluster; `loops`: the leader's loops for the features
//! * `observer`, `data`, `troubles`, `causes`, `plans`, `needs`: the checks; `report`: their results
//! * `compose`: a last part of a run, for the behaviour of Docker Compose
//! * `disks`: the variant with standbys, recoveries and faults of disks; `single_release`: a run with one
//!   chosen release

mod causes;
mod compose;
mod data;
mod disks;
mod loops;
mod needs;
mod observer;
mod plans;
pub mod platform;
mod projects;
pub mod release;
mod report;
mod single_release;
pub mod stacks;
mod troubles;
mod users;
mod visitors;

pub use report::Findings;
pub use single_release::run_single_release;

use crate::{
    checks::{Check, Checked, ensure},
    rng::Rng,
    time::{Micros, SECOND, count_seconds},
    trace::TraceMode,
};
use data::Ledger;
use loops::Loops;
use observer::Observer;
use platform::{FullCluster, Platform, QuickCluster};
use projects::Project;
use stacks::Blueprint;
use std::{collections::BTreeMap, sync::Arc};
use visitors::{Visitors, has_route};
use wharf_leader::sources::PREVIEW_MARK;
use wharf_model::{CanaryVerdict, NotifyTarget, ids::Timestamp, level::Level};
use wharf_notify::{Reporter, Situation};
use wharf_proto::v1::Problem;
use wharf_replicated::{
    access::Rights,
    command::{Command, DeploymentStep, SourceChange},
    state::State,
};

const PROJECTS: [&str; 2] = ["shop", "blog"];
/// Seconds without a change after which the cluster rests, and the longest wait for that. Programs may crash
/// for ever.
const REST_TIME: u64 = 20;
const MAX_REST_WAIT: u64 = 150;
/// Number of steps for which a cluster may take to start: first with faults, and then without.
const START_STEPS: u64 = 60;
/// Seconds in which something has to work, or to be listed as a problem.
const VERDICT_TIMEOUT: u64 = 240;

/// Conditions of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Climate {
    /// No faults, no bad releases and no settings that keep a service from running. Things happen at the pace
    /// of real life.
    Healthy,
    /// All of these.
    Troubled,
    /// All of these, and too little memory.
    Crowded,
}

impl Climate {
    /// Adapts an interval to the pace of the run.
    fn stretch(self, interval: u64) -> u64 {
        if self == Climate::Healthy { interval * 120 } else { interval }
    }
}

/// Kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    /// Faults on a [`FullCluster`].
    Full,
    /// Faults on a [`QuickCluster`].
    Quick,
    /// A healthy [`QuickCluster`] for this number of hours.
    Healthy(u64),
    /// The commands and faults of [`crate::scenario::copies`], while a project uses its volumes.
    Disks,
}

/// Expectation that is not met yet: the rule, the stack, and what is wrong.
type Complaint = (Check, String, String);

struct Scenario {
    platform: Box<dyn Platform>,
    climate: Climate,
    /// The scenario has its own random numbers.
    rng: Rng,
    trace: TraceMode,
    /// Latest state, the number of its commands, and the time of the leader.
    state: Arc<State>,
    commands: u64,
    time: Timestamp,
    /// Time from which neither faults nor changes explain a failure.
    calm_since: Timestamp,
    projects: Vec<Project>,
    visitors: Visitors,
    /// Loops by the number of their leadership.
    leaders: BTreeMap<u64, Loops>,
    observer: Observer,
    ledger: Ledger,
    findings: Findings,
}

/// Runs a seed. With [`TraceMode::Print`], prints the history of the cluster and its problems.
#[must_use]
pub fn run_features(seed: u64, variant: Variant, trace: TraceMode) -> Findings {
    let mut rng = Rng::new(seed.rotate_left(32));
    let climate = match variant {
        Variant::Disks => return disks::run(seed, rng, trace),
        Variant::Healthy(_) => Climate::Healthy,
        Variant::Full | Variant::Quick => rng.pick([Climate::Troubled, Climate::Troubled, Climate::Crowded]),
    };
    let platform: Box<dyn Platform> = if variant == Variant::Full {
        Box::new(FullCluster::new(seed))
    } else {
        Box::new(QuickCluster::new(seed, climate))
    };
    let projects = PROJECTS.map(|name| Project::new(Blueprint::draw(&mut rng, name, climate))).into();
    let mut scenario = Scenario::new(platform, climate, rng, trace, projects);
    let checked = scenario.set_up().and_then(|()| match variant {
        Variant::Healthy(hours) => scenario.run_healthy(hours),
        Variant::Quick => scenario.run_with_faults().and_then(|()| scenario.check_compose_behaviour()),
        _ => scenario.run_with_faults(),
    });
    scenario.finish(checked)
}

impl Scenario {
    fn new(
        platform: Box<dyn Platform>,
        climate: Climate,
        rng: Rng,
        trace: TraceMode,
        projects: Vec<Project>,
    ) -> Self {
        Scenario {
            platform,
            climate,
            rng,
            trace,
            state: Arc::default(),
            commands: 0,
            time: Timestamp(0),
            calm_since: Timestamp(0),
            projects,
            visitors: Visitors::default(),
            leaders: BTreeMap::new(),
            observer: Observer::default(),
            ledger: Ledger::default(),
            findings: Findings::default(),
        }
    }

    /// Returns the findings of a run that has ended with this result.
    fn finish(mut self, checked: Checked) -> Findings {
        if let Err(violation) = checked {
            self.findings.add(violation.check, "", violation.detail);
        }
        self.findings.counts.insert("simulated seconds", self.platform.now() / SECOND);
        self.findings
    }

    fn set_up(&mut self) -> Checked {
        for step in 0..2 * START_STEPS {
            // Faults can keep the cluster from starting.
            if step == START_STEPS {
                self.platform.end_faults();
            }
            self.step()?;
            if self.state.level() == Level::NEWEST && self.platform.has_answered() {
                self.deploy_projects();
                return Ok(());
            }
        }
        ensure(false, Check::NotConverged, || "the cluster does not start".to_owned())
    }

    fn run_with_faults(&mut self) -> Checked {
        let start = self.platform.now();
        let end = start + self.rng.range(60..=150) * SECOND;
        while self.platform.now() < end {
            self.step()?;
            // Most first deployments end before the changes begin.
            if self.rng.chance(if self.platform.now() < start + 20 * SECOND { 0.05 } else { 0.3 }) {
                self.act();
            }
        }
        self.platform.end_faults();
        self.visitors.has_outage = false;
        // A last release finds services asleep, and no later one hides its effects.
        if self.rng.chance(0.5) {
            self.wait_for_rest()?;
            (0..self.projects.len()).for_each(|index| self.release(index));
        }
        self.check_outcome()
    }

    /// Examines the cluster before and after its users have repaired what they can. Then it lifts the
    /// remaining causes, or checks a plan.
    fn check_outcome(&mut self) -> Checked {
        self.expect(VERDICT_TIMEOUT, |_| Vec::new())?;
        self.activate_nodes();
        self.start_stacks();
        self.wait_for_rest()?;
        self.examine(|_| Vec::new())?;

        self.repair_and_rest()?;
        self.examine(Scenario::list_false_alarms)?;
        if let Some(detail) = self.observer.dropped_runs.values().next().cloned() {
            self.findings.add(Check::RunLost, "", detail);
        }
        self.observer.is_calm = false;
        if self.list_remaining_troubles().is_empty() { self.check_plans() } else { self.lift_causes() }
    }

    fn repair_and_rest(&mut self) -> Checked {
        self.observer.is_calm = false;
        self.repair();
        self.wait_until_rest(|scenario| scenario.promote_canaries(0))?;
        self.repeat_backups();
        Ok(())
    }

    fn run_healthy(&mut self, hours: u64) -> Checked {
        let mut reporter = Reporter::default();
        let target = NotifyTarget::default();
        let mut next_change = 0;
        while self.platform.now() < hours * 3_600 * SECOND {
            self.step()?;
            self.promote_canaries(15_000);
            if next_change <= self.platform.now() {
                self.act();
                next_change = self.platform.now() + self.rng.exponential(self.climate.stretch(24) * SECOND);
            }
            let state = &*self.state;
            let problems = self.problems();
            let situation =
                Situation { state, rights: &Rights::ADMIN, problems, has_ended: &|_| false, now: self.time };
            if let Some(message) = reporter.decide(&target, situation).and_then(|update| update.message) {
                let detail = format!("{}: {}", message.title, message.text.replace('\n', " "));
                self.findings.add(Check::FalseAlarm, "", detail);
                break;
            }
        }
        Ok(())
    }

    /// Returns the list of the newest leader.
    fn problems(&self) -> &[Problem] {
        self.leaders.values().next_back().map_or(&[], |loops| &loops.problems.problems)
    }

    /// Lets some time pass, with the requests, the decisions of the leaders, and the checks.
    fn step(&mut self) -> Checked {
        let is_busy = !self.visitors.waiting.is_empty() || self.leaders.values().any(Loops::is_busy);
        let has_canary = || self.state.services().any(|service| service.runs_canary());
        let idle_time = match self.climate {
            Climate::Healthy if !has_canary() => {
                if self.problems().is_empty() {
                    150
                } else {
                    15
                }
            }
            _ => 3,
        };
        let before = self.platform.now();
        let checked = self.platform.advance(if is_busy { SECOND } else { idle_time * SECOND });
        let (state, commands) = self.platform.read_state();
        self.record_state(&state);
        // A violation is returned only now, so that the printed history and the findings include this step.
        checked?;
        if std::mem::replace(&mut self.commands, commands) != commands {
            self.observer.observe(&*self.platform, &state, &self.projects, &mut self.findings);
            self.ledger.observe(&*self.platform, &state, &mut self.findings);
            self.decline_missing_backups();
        }
        self.serve(self.platform.now() - before);
        Ok(())
    }

    fn record_state(&mut self, state: &Arc<State>) {
        self.print_history(state);
        self.state = state.clone();
        self.findings.state = state.clone();
    }

    /// Sends the requests of the time that has passed, and runs the loops of the leaders.
    fn serve(&mut self, elapsed: Micros) {
        self.visitors.send_requests(&*self.platform, &self.state, self.time, elapsed);
        let views = self.platform.list_leaders();
        self.leaders.retain(|number, _| views.first().is_none_or(|oldest| *number >= oldest.number));
        for view in views {
            let loops = self.leaders.entry(view.number).or_insert_with(|| Loops::new(&view));
            let known = (self.trace == TraceMode::Print).then(|| loops.problems.clone());
            let commands = loops.run(&view, &self.projects, &self.visitors);
            if known.is_some_and(|known| known != loops.problems) {
                let ids = Vec::from_iter(loops.problems.problems.iter().map(|problem| &problem.id));
                println!("{:>5} problems: {ids:?}", count_seconds(view.now));
            }
            self.observer.read_problems(&loops.problems.problems);
            commands.iter().for_each(|command| self.check_decision(&view.state, command));
            self.time = view.now;
            if !commands.is_empty() {
                self.platform.propose(view.number, commands);
            }
        }
        self.approve_plans();
    }

    fn print_history(&self, state: &State) {
        if self.trace != TraceMode::Print {
            return;
        }
        let printed = self.state.history().last().map(|record| record.sequence);
        for record in state.history().iter().filter(|record| Some(record.sequence) > printed) {
            let seconds = count_seconds(record.at);
            println!("{seconds:>5} {} {} {}: {}", record.kind, record.name, record.action, record.message);
        }
    }

    /// Counts a decision of a leader, and checks the verdict on a canary.
    fn check_decision(&mut self, state: &State, command: &Command) {
        let kind = match command {
            Command::ScaleByLoad { replicas: 0, .. } => "services put to sleep",
            Command::ScaleByLoad { .. } => "services woken or scaled",
            Command::UpdateImage { .. } => "image updates",
            Command::RecordBackup { result, .. } if result.id.is_some() => "backups",
            Command::JudgeCanary { service, verdict: CanaryVerdict::Passed, message, .. } => {
                let Some(service) = state.service(*service) else { return };
                let answers = self.visitors.measure_canary(service).new;
                if answers.errors * 2 > answers.requests {
                    self.findings.add(
                        Check::CanaryUnproven,
                        &service.name.stack,
                        format!("{}: {message}", service.name),
                    );
                }
                "passed canaries"
            }
            Command::JudgeCanary { .. } => "failed canaries",
            Command::Source { change: SourceChange::Advance { stack, step, .. } } => match **step {
                DeploymentStep::Succeed if stack.contains(PREVIEW_MARK) => "deployed previews",
                DeploymentStep::Succeed => "deployed commits",
                DeploymentStep::Fail { .. } | DeploymentStep::Conclude { outage: Some(_) } => {
                    "failed commits"
                }
                DeploymentStep::Refuse { .. } => "refused commits",
                _ => return,
            },
            _ => return,
        };
        self.findings.count(kind);
    }

    /// Runs until all commands of users have their results and nothing is amiss. Records the complaints that
    /// remain after `seconds`.
    fn expect(
        &mut self,
        seconds: u64,
        mut list_complaints: impl FnMut(&mut Self) -> Vec<Complaint>,
    ) -> Checked {
        let deadline = self.platform.now() + seconds * SECOND;
        loop {
            self.step()?;
            let complaints = list_complaints(self);
            if (complaints.is_empty() && self.platform.has_answered()) || self.platform.now() >= deadline {
                let problems =
                    Vec::from_iter(self.problems().iter().map(|problem| problem.id.as_str())).join(" ");
                for (check, stack, detail) in complaints {
                    self.findings.add(check, &stack, format!("{detail}; problems: [{problems}]"));
                }
                return ensure(self.platform.has_answered(), Check::NotConverged, || {
                    "a command of a user gets no result".to_owned()
                });
            }
        }
    }

    fn wait_for_rest(&mut self) -> Checked {
        self.wait_until_rest(|_| {})
    }

    /// Runs without visitors, until the services have stopped changing and the services that can sleep do so.
    fn wait_until_rest(&mut self, mut attend: impl FnMut(&mut Self)) -> Checked {
        self.visitors.rates.clear();
        let start = self.platform.now();
        let mut latest = Vec::new();
        let mut since: Micros = start;
        while self.platform.now() < (since + REST_TIME * SECOND).min(start + MAX_REST_WAIT * SECOND) {
            self.step()?;
            attend(self);
            // Runs wake other services now and then.
            let state = &*self.state;
            let progress = Vec::from_iter(state.services().map(|service| {
                let rollout = service.rollout.as_ref().map(|rollout| (rollout.state, rollout.since));
                let is_steady = service.spec.has_runs() || (needs::can_sleep(service) && !has_route(service));
                let newest = if is_steady {
                    None
                } else {
                    state.tasks_of(service.id).map(|task| (task.id, task.status.state)).max()
                };
                (service.template_version, rollout, newest)
            }));
            if progress != latest || !self.platform.has_answered() {
                latest = progress;
                since = self.platform.now();
            }
        }
        self.calm_since = self.time;
        Ok(())
    }

    /// Gives each route a few visitors.
    fn send_visitors(&mut self) {
        let sites = self.state.services().filter(|service| has_route(service) && !needs::is_stopped(service));
        self.visitors.rates = sites.map(|service| (service.id, 2)).collect();
    }

    /// Tries everything. Whatever does not work needs a cause, and a problem that tells of it.
    fn examine(&mut self, list_more: fn(&Self) -> Vec<Complaint>) -> Checked {
        self.observer.is_calm = true;
        let since = self.time;
        self.queue_runs();
        // The first runs and backups find their services asleep.
        let deadline = self.platform.now() + 60 * SECOND;
        while self.platform.now() < deadline && !self.list_complaints(since).is_empty() {
            self.step()?;
        }
        self.send_visitors();
        self.step()?;
        self.expect(VERDICT_TIMEOUT, |scenario| {
            scenario.send_visitors();
            [scenario.list_complaints(since), list_more(scenario)].concat()
        })
    }

    fn list_complaints(&self, since: Timestamp) -> Vec<Complaint> {
        let troubles = self.list_troubles(since).into_iter();
        let complaints = troubles.filter_map(|trouble| {
            let is_listed = self.problems().iter().any(|problem| trouble.is_listed_as(problem));
            let check = if trouble.has_cause { Check::ProblemMissed } else { trouble.check };
            (!trouble.has_cause || !is_listed).then_some((check, trouble.stack, trouble.detail))
        });
        complaints.collect()
    }

    /// Returns the problems of stacks in which everything works, and the problems of the cluster if all
    /// stacks work.
    fn list_false_alarms(&self) -> Vec<Complaint> {
        let troubles = self.list_troubles(self.calm_since);
        let is_false = |problem: &&Problem| {
            let is_split = problem.kind == "network-split" && self.has_bridge_across_nodes(&problem.stack);
            !is_split
                && !troubles.iter().any(|trouble| problem.stack.is_empty() || trouble.stack == problem.stack)
        };
        let describe = |problem: &Problem| {
            (Check::FalseAlarm, problem.stack.clone(), format!("{}: {}", problem.title, problem.reason))
        };
        self.problems().iter().filter(is_false).map(describe).collect()
    }
}
