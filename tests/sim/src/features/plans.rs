//! Checks that the predictions of plans come true.

use super::{
    Climate, Scenario,
    needs::list_awaited,
    release::{Defect, Release},
    visitors::list_working_tasks,
};
use crate::checks::{Check, Checked, Violation};
use std::{collections::BTreeSet, sync::Arc};
use wharf_leader::preview::{Action, Fate, plan_drain, plan_node_loss, preview};
use wharf_model::{
    Availability, CopyMode, RestartCondition, Service, TaskTemplate,
    ids::{ServiceId, TaskId},
};
use wharf_replicated::{command::Command, state::Rejection};

/// Seconds in which a prediction has to come true.
const TIMEOUT: u64 = 150;

/// Returns a plan. The changes of a cluster without problems are all possible, so each must have one.
fn require_plan<T>(planned: Result<T, Rejection>) -> Result<T, Violation> {
    planned
        .map_err(|rejection| Violation { check: Check::PlanWrong, detail: format!("no plan: {rejection}") })
}

impl Scenario {
    /// Plans a change, makes it, and compares the effects. In a crowded cluster, tasks that come and go
    /// change the result.
    pub(super) fn check_plans(&mut self) -> Checked {
        if self.climate == Climate::Crowded || !self.problems().is_empty() {
            return Ok(());
        }
        let index = self.rng.index(self.projects.len());
        let blueprint = &self.projects[index].blueprint;
        if blueprint.source.is_none() && blueprint.image_policy.is_none() && self.rng.chance(0.7) {
            self.check_apply(index)
        } else {
            self.check_node_removal()
        }
    }

    fn list_task_ids(&self, service: &Service) -> BTreeSet<TaskId> {
        list_working_tasks(&*self.platform, &self.state, service).map(|task| task.id).collect()
    }

    /// Applies a release for some services. Planned tasks have to run it, and unchanged services have to keep
    /// their tasks.
    fn check_apply(&mut self, index: usize) -> Checked {
        let before = self.state.clone();
        let project = &mut self.projects[index];
        project.release(Defect::None, |_| self.rng.chance(0.6));
        let stack = project.blueprint.project;
        let spec = project.blueprint.create_spec(&before, project.blueprint.project);
        let plan = require_plan(preview(&before, &spec))?;
        let has_fixed_tasks =
            |service: &&Arc<Service>| service.spec.scale.is_none() && !service.spec.mode.is_job();
        let unchanged = plan.changes.iter().filter(|change| change.action == Action::Unchanged);
        let kept =
            unchanged.filter_map(|change| before.service_named(&change.service)).filter(has_fixed_tasks);
        let kept = Vec::from_iter(kept.map(|service| (service, self.list_task_ids(service))));
        self.deliver(index);
        self.findings.count("plans of changes");
        self.expect(TIMEOUT, |scenario| {
            scenario.promote_canaries(0);
            let state = &*scenario.state;
            let missing = plan.placements.iter().find(|planned| {
                state.service_named(&planned.service).filter(has_fixed_tasks).is_some_and(|service| {
                    let release = Release::of(&spec.services[&*planned.service.service].template.container);
                    let mut tasks = list_working_tasks(&*scenario.platform, state, service);
                    !tasks.any(|task| task.slot == planned.slot && Release::of_task(state, task) == release)
                })
            });
            let describe = |detail| (Check::PlanWrong, stack.to_owned(), detail);
            Vec::from_iter(missing.map(|planned| {
                describe(format!("{}.{} does not run as planned", planned.service, planned.slot))
            }))
        })?;
        for (service, tasks) in kept {
            // A task follows its required neighbours and hosts.
            let is_free = service.spec.template.placement.affinities.iter().all(|rule| !rule.required);
            let policy = self.projects[index].blueprint.backup.as_ref();
            let stops_for_backups = policy.is_some_and(|policy| policy.programs == Some(CopyMode::Stop))
                && !service.spec.template.container.mounts.is_empty();
            if is_free && !stops_for_backups && self.list_task_ids(service) != tasks {
                self.findings.add(Check::PlanWrong, stack, format!("{} was to be unchanged", service.name));
            }
        }
        Ok(())
    }

    /// Drains or loses a node while services sleep. Each site of which the plan says nothing has to answer
    /// afterwards.
    fn check_node_removal(&mut self) -> Checked {
        self.wait_for_rest()?;
        let before = self.state.clone();
        let nodes = Vec::from_iter(before.nodes().map(|node| node.id));
        let node = *self.rng.choose(&nodes).expect("the cluster has nodes");
        let mut stranded: Vec<TaskId> = Vec::new();
        let sleepers = if self.rng.chance(0.5) {
            let plan = require_plan(plan_drain(&before, node, false))?;
            let tasks = plan.tasks.iter().filter(|task| matches!(task.fate, Fate::Stranded(_)));
            stranded.extend(tasks.map(|task| task.task));
            self.platform.request(Command::SetAvailability { node, availability: Availability::Drained });
            plan.sleepers
        } else {
            let plan = require_plan(plan_node_loss(&before, &BTreeSet::from([node])))?;
            let tasks = plan
                .tasks
                .iter()
                .filter(|task| task.wait.is_some() || matches!(task.fate, Fate::Stranded(_)));
            stranded.extend(tasks.map(|task| task.task));
            self.platform.switch_off(node);
            plan.sleepers
        };
        let mut named: BTreeSet<ServiceId> =
            stranded.iter().filter_map(|id| before.task(*id)).map(|task| task.service).collect();
        let sleepers = sleepers.iter().filter(|sleeper| matches!(sleeper.fate, Fate::Stranded(_)));
        named.extend(
            sleepers.filter_map(|sleeper| before.service_named(&sleeper.service)).map(|service| service.id),
        );
        self.findings.count("plans without a node");
        self.send_visitors();
        self.step()?;
        self.expect(TIMEOUT, |scenario| {
            // A task that wakes before the loss is noticed may start on the lost node. If it writes data or
            // must not run twice, it gets no successor.
            let state = &*scenario.state;
            let late = state.tasks().filter(|task| task.node == Some(node) && before.task(task.id).is_none());
            let is_unique = |template: &TaskTemplate| {
                template.container.writes_data() || template.restart.condition == RestartCondition::None
            };
            named.extend(
                late.filter(|task| state.template_of(task).is_some_and(|template| is_unique(template)))
                    .map(|task| task.service),
            );
            let waiting = scenario.visitors.waiting.iter().filter_map(|id| before.service(*id));
            let surprises = waiting.filter(|service| {
                list_awaited(&before, service).iter().all(|need| !named.contains(&need.id))
            });
            let describe = |service: &Arc<Service>| {
                let detail =
                    format!("without {}, {} answers no request", before.node_name(node), service.name);
                (Check::PlanWrong, service.name.stack.to_string(), detail)
            };
            surprises.map(describe).collect()
        })
    }
}
