//! Loops of a leader beside orchestrators and scheduler. The real code makes all decisions, and these
//! functions call it as the controller does. Registries, repositories and copies of volumes only take time.

use super::{
    platform::LeaderView,
    projects::{Project, find_project},
    visitors::Visitors,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_controller::{
    features::problems::{Examiner, Facts, Measurements},
    replica::Change,
};
use wharf_leader::{
    canary::judge,
    image_updates::{create_update, find_due_image, is_check_due, is_new_image, keep_followed_images},
    routing::Routing,
    scaling::{Loads, Purpose, Scaler},
    sources::{adapt_for_preview, judge_trial, plan_cleanups, plan_poll, separate_networks},
};
use wharf_model::{
    BackupResult, Blob, CanaryVerdict, CopyMode, Deployment, ImageCheckResult, NodeState, Source,
    ids::{ServiceId, Timestamp},
};
use wharf_problems::{ProblemList, Timing};
use wharf_replicated::{
    backup::{DueBackup, find_due_backups, find_service_without_task, list_services_to_keep_awake},
    command::{Command, DeploymentStep, Preparation, SourceChange},
    handlers::derive_events,
    sleep::is_about_to_run,
    state::State,
    update_policy::find_policy,
};

/// Milliseconds for which a backup waits for its services and nodes, before it fails.
const BACKUP_TIMEOUT: u64 = 20_000;
/// Milliseconds for which it waits for a service that wakes.
const WAKE_TIMEOUT: u64 = 120_000;
/// Milliseconds that a download, a check of a registry or a copy takes.
const WORK_TIME: u64 = 2_000;

/// State in the memory of one leader.
pub(super) struct Loops {
    leading_since: Timestamp,
    routing: Arc<Routing>,
    scaler: Scaler,
    examiner: Examiner,
    /// Latest list of problems.
    pub(super) problems: ProblemList,
    /// Start of the work that takes time, by its kind and stack. A stack has one of each kind at a time.
    work: BTreeMap<(&'static str, Arc<str>), Timestamp>,
    /// Services that backups keep awake.
    leases: BTreeMap<ServiceId, Purpose>,
    /// Backups that stop the programs of their volumes. Held volumes are not due.
    holding_backups: Vec<DueBackup>,
    /// Commands of the current round.
    commands: Vec<Command>,
}

impl Loops {
    pub(super) fn new(view: &LeaderView) -> Self {
        Loops {
            leading_since: view.now,
            routing: Arc::new(Routing::derive(&view.state)),
            scaler: Scaler::default(),
            examiner: Examiner::default(),
            problems: ProblemList::default(),
            work: BTreeMap::new(),
            leases: BTreeMap::new(),
            holding_backups: Vec::new(),
            commands: Vec::new(),
        }
    }

    /// Returns whether something is going on that needs a round soon.
    pub(super) fn is_busy(&self) -> bool {
        !self.work.is_empty()
    }

    /// Runs a round of each loop, and returns the commands to propose.
    pub(super) fn run(
        &mut self,
        view: &LeaderView,
        projects: &[Project],
        visitors: &Visitors,
    ) -> Vec<Command> {
        let state = &*view.state;
        let now = view.now;
        self.find_problems(view, visitors);
        let loads = Loads {
            leases: std::mem::take(&mut self.leases),
            ..visitors.measure_loads(state, &self.routing)
        };
        self.commands = self.scaler.decide(state, &loads, now);
        for service in state.services().filter(|service| service.runs_canary()) {
            let verdict = judge(state, service, &visitors.measure_canary(service), now);
            let is_open = |command: &Command| {
                matches!(command, Command::JudgeCanary { verdict: CanaryVerdict::Open, .. })
            };
            self.commands.extend(verdict.filter(|command| !is_open(command)));
        }
        let earlier = std::mem::take(&mut self.work);
        let mut round = Round { state, now, earlier, loops: self };
        round.make_backups();
        round.update_images(projects);
        for source in state.sources() {
            if let Some(project) = find_project(projects, &source.name) {
                round.follow_source(source, project);
            }
        }
        std::mem::take(&mut self.commands)
    }

    fn find_problems(&mut self, view: &LeaderView, visitors: &Visitors) {
        let state = &view.state;
        let mut has_new_routes = false;
        for change in &view.changes {
            self.examiner.observe(state, change);
            has_new_routes |= match change {
                Change::Batch(batch) => {
                    batch.events.iter().any(|event| self.routing.is_affected_by(state, event))
                }
                Change::Resync => true,
            };
        }
        if has_new_routes {
            self.routing = Arc::new(Routing::derive(state));
        }
        let mut measurements = Measurements::default();
        measurements.recent.outcomes.clone_from(&visitors.failures);
        let facts = Facts {
            state: state.clone(),
            routing: self.routing.clone(),
            controllers: Vec::new(),
            timing: Timing::default(),
            measurements: Some(measurements),
            has_connections: true,
            has_measurements: true,
            now: view.now,
        };
        if let Some(list) = self.examiner.examine(&facts) {
            self.problems = list;
        }
    }
}

/// Round of the loops whose work takes time.
struct Round<'a> {
    state: &'a State,
    now: Timestamp,
    /// Work of the previous round. Work that no loop continues has ended.
    earlier: BTreeMap<(&'static str, Arc<str>), Timestamp>,
    loops: &'a mut Loops,
}

impl Round<'_> {
    /// Begins or continues work. Returns true once it has taken `duration` milliseconds, which ends it.
    fn work_for(&mut self, kind: &'static str, stack: &Arc<str>, duration: u64) -> bool {
        let key = (kind, stack.clone());
        let since = self.earlier.remove(&key).unwrap_or(self.now);
        let is_done = self.now.millis_since(since) >= duration;
        if !is_done {
            self.loops.work.entry(key).or_insert(since);
        }
        is_done
    }

    fn make_backups(&mut self) {
        let state = self.state;
        let mut due = find_due_backups(state, self.now);
        due.retain(|backup| self.loops.holding_backups.iter().all(|holding| holding.stack != backup.stack));
        due.extend(self.loops.holding_backups.iter().cloned());
        let is_due = |name: &Arc<str>| due.iter().any(|backup| backup.volumes.contains(name));
        let ended_holds =
            state.volumes().filter(|volume| !is_due(&volume.name)).filter_map(|volume| volume.hold);
        self.loops.commands.extend(ended_holds.map(|number| Command::ReleaseVolumes { number }));
        for backup in &due {
            let awake = Vec::from_iter(
                backup.volumes.iter().flat_map(|name| list_services_to_keep_awake(state, name)),
            );
            self.loops.leases.extend(awake.iter().map(|service| (*service, Purpose::Backup)));
            let obstacle = backup.volumes.iter().find_map(|name| find_backup_obstacle(state, name));
            let volumes = || backup.volumes.iter().filter_map(|name| state.volume(name));
            let is_held = volumes().any(|volume| volume.hold.is_some());
            let duration = match obstacle {
                _ if !is_held && awake.iter().any(|service| is_about_to_run(state, *service)) => WAKE_TIMEOUT,
                Some(_) => BACKUP_TIMEOUT,
                None => WORK_TIME,
            };
            if !self.work_for("backup", &backup.stack, duration) {
                continue;
            }
            let stops_programs = volumes()
                .filter_map(|volume| volume.spec.backup.as_ref())
                .any(|policy| policy.programs == Some(CopyMode::Stop));
            self.loops.holding_backups.retain(|holding| holding != backup);
            if stops_programs && !is_held && obstacle.is_none() {
                self.loops.holding_backups.push(backup.clone());
                let names = backup.volumes.iter().map(ToString::to_string).collect();
                self.loops.commands.push(Command::HoldVolumes { names, number: self.now.0 });
                continue;
            }
            for name in &backup.volumes {
                let id = obstacle.is_none().then(|| "id".into());
                let message = obstacle.unwrap_or_default().into();
                self.loops.commands.push(Command::RecordBackup {
                    name: name.to_string(),
                    due: Some(backup.due),
                    result: BackupResult { at: self.now, id, message, warnings: None },
                    repository: String::new(),
                });
            }
        }
    }

    fn update_images(&mut self, projects: &[Project]) {
        let state = self.state;
        let now = self.now;
        for project in projects.iter().filter(|project| project.blueprint.image_policy.is_some()) {
            let due = state
                .services_of(project.blueprint.project)
                .filter(|service| is_check_due(state, service, now));
            let Some(service) = due.min_by_key(|service| service.image_history.checked) else { continue };
            let Some(policy) = find_policy(state, &service.spec) else { continue };
            let newest = project.blueprint.format_image_name(project.newest);
            let found = Vec::from_iter(is_new_image(service, &policy, &newest).then_some(newest));
            if !found.is_empty() && !self.work_for("image", &service.name.stack, WORK_TIME) {
                continue;
            }
            let image = find_due_image(state, service, now).filter(|image| found.contains(image));
            let news = ImageCheckResult::Found(found);
            self.loops.commands.push(Command::RecordImageNews {
                service: service.id,
                version: service.version,
                news,
            });
            self.loops.commands.extend(image.and_then(|image| create_update(state, service, &image).ok()));
        }
    }

    fn follow_source(&mut self, source: &Source, project: &Project) {
        let state = self.state;
        let mut changes =
            Vec::from_iter(plan_poll(state, source, Ok(project.listing.clone())).map(Command::from));
        changes.extend(plan_cleanups(state, source, self.now).into_iter().map(Command::from));
        for (name, stack) in &source.stacks {
            changes.extend(judge_trial(state, source, name, self.now, self.loops.leading_since));
            if let Some(deployment) = stack.find_preparation()
                && state.explain_stop(name).is_none()
                && self.work_for("commit", name, WORK_TIME)
            {
                let step = Box::new(prepare_commit(state, project, name, deployment));
                changes.push(
                    SourceChange::Advance { stack: name.to_string(), number: deployment.number, step }.into(),
                );
            }
        }
        self.loops.commands.extend(changes);
    }
}

/// Returns why a volume cannot be copied now.
fn find_backup_obstacle(state: &State, name: &str) -> Option<&'static str> {
    let is_ready = |node| state.node(node).is_some_and(|node| node.status.state == NodeState::Ready);
    let volume = state.volume(name)?;
    if !volume.data.list_homes().all(is_ready) {
        return Some("its node does not respond");
    }
    if volume.hold.is_some() {
        return state.tasks_using_volume(name).next().map(|_| "its tasks have not stopped");
    }
    find_service_without_task(state, name).map(|_| "no task can run the command before the copy")
}

fn prepare_commit(state: &State, project: &Project, stack: &str, deployment: &Deployment) -> DeploymentStep {
    let commit = deployment.commit.clone();
    let mut spec = project.commits[&commit.id].create_spec(state, stack);
    if let Err(obstacle) = adapt_for_preview(project.blueprint.project, &mut spec) {
        return DeploymentStep::Refuse {
            commit,
            message: obstacle.to_string(),
            details: None,
            is_repetition: false,
        };
    }
    if stack != project.blueprint.project {
        separate_networks(state, &mut spec);
    }
    keep_followed_images(state, &mut spec);
    let expected_version = Some(state.stack(stack).map_or(0, |stack| stack.version));
    let command = Command::ApplyStack { spec, expected_version };
    if let Err(rejection) = derive_events(state, &command) {
        return DeploymentStep::Refuse {
            commit,
            message: rejection.to_string(),
            details: None,
            is_repetition: false,
        };
    }
    let prepared = Preparation { fingerprint: commit.id.clone(), commit, ..Preparation::default() };
    let needs_approval = project.blueprint.source.as_ref().is_some_and(|source| source.needs_approval);
    if needs_approval && deployment.plan.is_none() {
        return DeploymentStep::Wait { prepared, plan: Blob::default() };
    }
    DeploymentStep::Apply { prepared, command: Box::new(command) }
}
