//! Finds what does not work for users, and compares that with the list of problems.

use super::{
    Scenario,
    causes::{has_given_up, is_broken, lacks_node},
    needs::{is_asleep, is_stopped, list_awaited, list_needs},
    projects::find_project,
    release::Release,
    visitors::{list_working_tasks, make_route_key},
};
use crate::checks::Check;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DeploymentState, ExecutionState, Mode, NetworkDriver, Service, Source, Volume, ids::Timestamp,
};
use wharf_proto::v1::Problem;
use wharf_replicated::backup::find_backup_policy;

/// Something that does not work.
pub(super) struct Trouble {
    /// Rule that it violates if it has no cause.
    pub(super) check: Check,
    pub(super) stack: String,
    pub(super) detail: String,
    /// True if the cluster cannot help it, so that it only has to be listed as a problem.
    pub(super) has_cause: bool,
    /// Names of the objects whose problems tell of it.
    subjects: Vec<String>,
}

impl Trouble {
    /// Returns whether a problem tells of this trouble. The problems of commits stand for their whole stack.
    pub(super) fn is_listed_as(&self, problem: &Problem) -> bool {
        let object = problem.id.split_once(':').map_or("", |(_, object)| object);
        self.subjects.iter().any(|name| *name == problem.service || name == object) || object == self.stack
    }
}

impl Scenario {
    /// Returns all that does not work. Runs and backups have to succeed after `since`.
    pub(super) fn list_troubles(&self, since: Timestamp) -> Vec<Trouble> {
        let state = &*self.state;
        let mut troubles = Vec::new();
        for service in state.services().filter(|service| !service.removing && !is_stopped(service)) {
            let of_service = self.judge_needs(service).or_else(|| {
                let (check, detail) = self.judge_service(service, since)?;
                Some((check, detail, check == Check::ProblemMissed || !self.must_work(service)))
            });
            troubles.extend(of_service.map(|(check, detail, has_cause)| Trouble {
                check,
                stack: service.name.stack.to_string(),
                detail: format!("{} {detail}", service.name),
                has_cause,
                subjects: list_awaited(state, service).iter().map(|need| need.name.to_string()).collect(),
            }));
        }
        troubles.extend(state.volumes().filter_map(|volume| self.judge_backups(volume, since)));
        troubles.extend(state.sources().flat_map(|source| self.judge_commits(source)));
        troubles
    }

    /// Returns whether a stack has a bridge network, and tasks on several nodes.
    pub(super) fn has_bridge_across_nodes(&self, stack: &str) -> bool {
        let state = &*self.state;
        let tasks = state.services_of(stack).flat_map(|service| state.tasks_of(service.id));
        let nodes = BTreeSet::from_iter(tasks.filter(|task| task.is_wanted()).filter_map(|task| task.node));
        let network = state.network(&format!("{stack}_default"));
        nodes.len() > 1 && network.is_some_and(|network| network.spec.driver == NetworkDriver::Bridge)
    }

    /// Checks the services that the running tasks of a service need.
    fn judge_needs(&self, service: &Service) -> Option<(Check, String, bool)> {
        let state = &*self.state;
        let working = Vec::from_iter(list_working_tasks(&*self.platform, state, service));
        let project = find_project(&self.projects, &service.name.stack)?;
        if let Some(other) =
            working.iter().find_map(|task| self.observer.find_returned_dependency(state, project, task))
        {
            return Some((
                Check::WrongVersion,
                format!("runs a release that {} has given up", other.name),
                false,
            ));
        }
        let sleeper = list_needs(state, service).into_iter().skip(1).find(|other| is_asleep(other));
        if working.is_empty() {
            return None;
        }
        sleeper.map(|other| (Check::NeedAsleep, format!("runs while {} sleeps", other.name), false))
    }

    fn judge_service(&self, service: &Service, since: Timestamp) -> Option<(Check, String)> {
        let state = &*self.state;
        let spec = &service.spec;
        if spec.has_runs() {
            let is_due = spec.active_schedule().is_some() || !spec.parameters.is_empty();
            let mut runs = service.executions.iter().rev().filter(|run| run.started >= since);
            let has_run = runs.any(|run| run.state == ExecutionState::Complete);
            return (is_due && !has_run).then(|| (Check::RunLost, "completes no run".to_owned()));
        }
        if self.visitors.waiting.contains(&service.id) {
            return Some((Check::RequestUnanswered, "answers no request".to_owned()));
        }
        if self.visitors.rates.contains_key(&service.id)
            && self.visitors.failures.contains_key(&make_route_key(service))
        {
            return Some((Check::ProblemMissed, "answers with errors".to_owned()));
        }
        let slots =
            BTreeSet::from_iter(list_working_tasks(&*self.platform, state, service).map(|task| task.slot));
        let lacks_tasks = match spec.mode {
            Mode::Replicated { replicas } => slots.len() < replicas as usize,
            Mode::Global => slots.is_empty(),
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => false,
        };
        if lacks_tasks {
            return Some((Check::NotConverged, format!("has {} working tasks", slots.len())));
        }
        let is_rolled_back = state.awaits_acceptance(service);
        let is_stuck = service.is_paused() || lacks_node(service) || has_given_up(state, service);
        (is_stuck || is_rolled_back)
            .then(|| (Check::ProblemMissed, "is not what its user has applied".to_owned()))
    }

    fn judge_backups(&self, volume: &Volume, since: Timestamp) -> Option<Trouble> {
        let state = &*self.state;
        let history = &volume.backups;
        find_backup_policy(state, volume)?.schedule.as_ref()?;
        let has_data = volume.data.is_used();
        if !has_data || history.last_good.as_ref().is_some_and(|good| good.at >= since) {
            return None;
        }
        // The volumes of a stack are copied at one moment, so their backups fail together.
        let companions = state
            .volumes()
            .filter(|other| other.stack == volume.stack && find_backup_policy(state, other).is_some());
        let names = Vec::from_iter(companions.flat_map(|other| state.services_using_volume(&other.name)));
        let mut users = names.iter().filter_map(|name| state.service_named(name));
        let has_failed_in_faults =
            history.failure.as_ref().is_some_and(|failure| failure.at < self.calm_since);
        Some(Trouble {
            check: Check::BackupLost,
            stack: volume.stack.as_deref().unwrap_or_default().to_owned(),
            detail: format!("{} gets no backup: {:?}", volume.name, history.failure),
            has_cause: has_failed_in_faults
                || state.is_volume_lost(volume)
                || users.any(|user| !self.must_work(user)),
            subjects: vec![volume.name.to_string()],
        })
    }

    /// Finds commits that have failed, and stacks that do not run although their source says so.
    fn judge_commits(&self, source: &Source) -> Vec<Trouble> {
        let state = &*self.state;
        let troubles = source.stacks.iter().filter_map(|(name, stack)| {
            let last = stack.deployments.last()?;
            let is_down = |service: &&Arc<Service>| {
                is_broken(state, service) && self.visitors.waiting.contains(&service.id)
            };
            let down = if last.state == DeploymentState::RolledBack {
                state.services_of(name).find(is_down)
            } else {
                None
            };
            let is_known_good = down.is_some_and(|down| !is_broken_spec(down));
            let has_failed = matches!(last.state, DeploymentState::Failed | DeploymentState::RolledBack);
            has_failed.then(|| Trouble {
                check: Check::DeploymentLost,
                stack: name.to_string(),
                detail: format!(
                    "the commit of {name} is {:?}, and {:?} is down",
                    last.state,
                    down.map(|down| down.name.to_string())
                ),
                has_cause: !is_known_good,
                subjects: Vec::new(),
            })
        });
        troubles.collect()
    }
}

fn is_broken_spec(service: &Service) -> bool {
    Release::of(&service.spec.template.container).is_some_and(|release| release.breaks(&service.name.service))
}
