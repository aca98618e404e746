//! Causes for which a service may be down, and how users lift them.
//!
//! While a cause lasts, the service only has to be listed as a problem. At the end, users lift all causes,
//! and everything has to work. So a wait that the cluster has invented is found even beside a true cause.

use super::{
    Climate, Complaint, Scenario,
    needs::{is_stopped, list_awaited},
    release::Release,
    stacks::Lift,
    visitors::list_working_tasks,
};
use crate::checks::{Check, Checked};
use wharf_model::{RestartCondition, Service, Task, TaskState, TaskTemplate};
use wharf_replicated::{command::Command, state::State};

pub(super) fn is_broken(state: &State, service: &Service) -> bool {
    let of_tasks = state.tasks_of(service.id).filter(|task| task.is_wanted());
    let mut releases = of_tasks
        .filter_map(|task| Release::of_task(state, task))
        .chain(Release::of(&service.spec.template.container));
    releases.any(|release| release.breaks(&service.name.service))
}

pub(super) fn lacks_node(service: &Service) -> bool {
    service.unplaced.keys().any(|version| !service.waits.contains(version))
}

/// Returns whether a slot has no task, and its restart policy may allow that.
pub(super) fn has_given_up(state: &State, service: &Service) -> bool {
    !service.skips_run()
        && state.slots_of(service.id).any(|(_, tasks)| {
            let is_limited = |task: &Task| {
                let policy = state.template_of(task).map(|template| &template.restart);
                policy.is_some_and(|policy| {
                    policy.condition != RestartCondition::Any || policy.max_attempts.is_some()
                })
            };
            // The present version of a global service may not be meant for this node.
            let is_obsolete = |task: &Task| {
                service.spec.mode.is_global() && task.template_version != service.template_version
            };
            // A task of a job can complete after it has got a successor, which is then stopped.
            let is_done = |task: &Task| {
                service.spec.mode.is_job()
                    && task.template_version == service.template_version
                    && task.status.state == TaskState::Complete
            };
            tasks.iter().all(|task| !task.is_wanted() && !is_done(task))
                && tasks.last().is_some_and(|last| {
                    last.status.state != TaskState::Complete && is_limited(last) && !is_obsolete(last)
                })
        })
}

impl Scenario {
    /// Returns whether a service has to work before its users have repaired anything:
    ///
    /// * Nothing that it needs is stopped, and no server among these is unable to run.
    /// * If it depends on a new version, no job is unable to run either, and no update waits for a user.
    pub(super) fn must_work(&self, service: &Service) -> bool {
        let state = &*self.state;
        let awaited = list_awaited(state, service);
        let can_run = |other: &Service| {
            !(is_broken(state, other) || has_given_up(state, other) || self.demands_too_much(other))
        };
        let can_serve = |other: &Service| !is_stopped(other) && (other.spec.mode.is_job() || can_run(other));
        let can_update = |other: &Service| can_run(other) && !other.is_paused() && !other.runs_canary();
        awaited.iter().copied().all(can_serve)
            && (!self.needs_new_version(service, &awaited) || awaited.iter().copied().all(can_update))
    }

    /// Returns whether a service cannot go on with the last good versions of the `awaited` services.
    fn needs_new_version(&self, service: &Service, awaited: &[&Service]) -> bool {
        let state = &*self.state;
        let is_first_start =
            |other: &Service| !other.spec.mode.is_job() && !self.observer.have_worked.contains(&other.id);
        // A user may have stopped the old version for the update, so it does not start again.
        let is_started_anew = |other: &Service| {
            self.observer.changed_by_hand.contains(&other.name)
                && other.has_open_update()
                && state.tasks_of(other.id).all(|task| task.node.is_none())
        };
        let waits_with_new_slots = service.spec.scale.is_none()
            && service.has_open_update()
            && list_working_tasks(&*self.platform, state, service).next().is_some();
        service.spec.mode.is_job()
            || waits_with_new_slots
            || awaited.iter().any(|other| is_started_anew(other) || is_first_start(other))
    }

    /// Returns whether a service lacks a node, and settings of its stack can exclude one. The scheduler's
    /// word alone is no cause.
    fn demands_too_much(&self, service: &Service) -> bool {
        let excludes_nodes = |template: &TaskTemplate| {
            let TaskTemplate { container, placement, .. } = template;
            placement.max_replicas_per_node > 0
                || !placement.constraints.is_empty()
                || !container.devices.requests.is_empty()
                || !container.ports.is_empty()
                || !container.mounts.is_empty()
                || !container.shared_namespaces.is_empty()
                || container.exec_in.is_some()
        };
        // An affinity also keeps other services away.
        let mut of_stack =
            self.state.services_of(&service.name.stack).flat_map(|other| other.templates.values());
        lacks_node(service)
            && (self.climate == Climate::Crowded
                || service.spec.mode.is_global()
                || service.templates.values().any(|template| excludes_nodes(&template.spec))
                || of_stack.any(|template| !template.spec.placement.affinities.is_empty()))
    }

    /// Returns all that does not work, whatever its cause is. Backups are left out, because no user brings
    /// back the data of a lost disk.
    pub(super) fn list_remaining_troubles(&self) -> Vec<Complaint> {
        let troubles = self.list_troubles(self.calm_since).into_iter();
        let remaining = troubles.filter(|trouble| trouble.check != Check::BackupLost);
        remaining.map(|trouble| (Check::NotConverged, trouble.stack, trouble.detail)).collect()
    }

    /// Lifts the causes that a good release leaves, the milder ones first, until everything works.
    pub(super) fn lift_causes(&mut self) -> Checked {
        self.lift(Lift::Demands)?;
        self.examine(|_| Vec::new())?;
        if !self.list_remaining_troubles().is_empty() {
            self.lift(Lift::Data)?;
            self.examine(Scenario::list_remaining_troubles)?;
        }
        self.observer.is_calm = false;
        Ok(())
    }

    fn lift(&mut self, lift: Lift) -> Checked {
        self.findings.count("lifts of causes");
        for project in &mut self.projects {
            project.blueprint.lift = lift;
        }
        let stopped = self.state.services().filter(|service| !service.removing && is_stopped(service));
        let replicas = Vec::from_iter(stopped.map(|service| (service.name.clone(), 1)));
        if !replicas.is_empty() {
            self.platform.request(Command::ScaleServices { replicas });
        }
        self.repair_and_rest()
    }
}
