//! Changes that users make.

use super::{
    Climate, Scenario,
    projects::{MAIN_BRANCH, PREVIEW_BRANCH, find_project},
    release::{DEFECTS, Defect},
    visitors::has_route,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::{
    image_updates::keep_followed_images,
    preview::{Fate, plan_drain},
    releases::create_undo,
};
use wharf_model::{
    Availability, BackupHistory, BackupPolicy, BackupResult, ClusterRepository, DefaultBackups,
    DeploymentState, Schedule, Service, Source, Switch,
    ids::{Millis, Timestamp},
};
use wharf_replicated::{
    command::{Command, SourceChange},
    notices::list_unsaved_data,
};

impl Scenario {
    /// The state itself gets no schedule, because nothing here backs it up.
    fn turn_on_default_backups(&mut self) {
        let cron = if self.climate == Climate::Healthy { "@every 6h" } else { "@every 47s" };
        let schedule = Schedule { cron: cron.to_owned(), ..Schedule::default() };
        let repository = ClusterRepository {
            policy: BackupPolicy { repository: "/cluster".to_owned(), ..BackupPolicy::default() },
            key: vec![1].into(),
            credentials: BTreeMap::new(),
            history: BackupHistory::default(),
            node: None,
            default_backups: DefaultBackups::On { schedule, since: self.time },
        };
        self.platform.request(Command::SetClusterRepository { repository: Some(repository.into()) });
    }

    /// Labels the nodes, and deploys all projects.
    pub(super) fn deploy_projects(&mut self) {
        if self.projects.first().is_some_and(|project| project.blueprint.backup.is_none()) {
            self.turn_on_default_backups();
        }
        for (position, node) in self.state.nodes().enumerate() {
            let set = BTreeMap::from([("zone".to_owned(), ["a", "b"][position % 2].to_owned())]);
            self.platform.request(Command::SetNodeLabels { node: node.id, set, remove: Vec::new() });
        }
        for index in 0..self.projects.len() {
            self.projects[index].release(Defect::None, |_| true);
            self.deliver(index);
            self.change_preview(index);
            let blueprint = &self.projects[index].blueprint;
            if let Some(spec) = blueprint.source.clone() {
                let keep_preview_data = Some(self.climate.stretch(20) * 1_000);
                let source = Box::new(Source {
                    name: blueprint.project.into(),
                    spec,
                    keep_preview_data: keep_preview_data.map(Millis),
                    ..Source::default()
                });
                self.platform.request(SourceChange::Set { source }.into());
            }
        }
    }

    /// Pushes or applies the latest content of a project.
    pub(super) fn deliver(&mut self, index: usize) {
        let project = &mut self.projects[index];
        if project.blueprint.source.is_some() {
            return project.commit(MAIN_BRANCH);
        }
        let spec = project.blueprint.create_spec(&self.state, project.blueprint.project);
        self.platform.request(Command::ApplyStack { spec, expected_version: None });
    }

    /// Makes a random change.
    pub(super) fn act(&mut self) {
        let state = self.state.clone();
        let index = self.rng.index(self.projects.len());
        let mut services = Vec::from_iter(state.services().filter(|service| !service.removing));
        services.retain(|service| find_project(&self.projects, &service.name.stack).is_some());
        let Some(service) = self.rng.choose(&services).copied() else { return };
        let is_healthy = self.climate == Climate::Healthy;
        match self.rng.index(20) {
            0..=2 => self.release(index),
            3 => self.change_settings(index),
            4 => self.change_preview(index),
            5..=8 => (0..self.rng.pick([1, 1, 3])).for_each(|_| self.queue_runs()),
            // The host of a guest has its own drains, and knows which troubles may meet.
            9 if !self.projects[index].blueprint.is_guest => self.change_availability(),
            12 => self.write_to_directories(),
            13 if state.services().any(|service| service.stop.is_some()) => self.start_stacks(),
            10 if !is_healthy => self.visitors.has_outage = self.rng.chance(0.6),
            11 if !service.spec.mode.is_job() => self.change_service(service),
            _ => {
                for service in services.into_iter().filter(|service| has_route(service)) {
                    match self.rng.index(6) {
                        0 | 1 => drop(self.visitors.rates.remove(&service.id)),
                        2 => drop(self.visitors.rates.insert(service.id, self.rng.pick([4, 4, 25]))),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Makes a release, which may have a defect.
    pub(super) fn release(&mut self, index: usize) {
        let is_faulty = self.climate != Climate::Healthy && self.rng.chance(0.5);
        let defect = if is_faulty { DEFECTS[self.rng.pick([1, 2, 2, 3, 3, 4, 5])] } else { Defect::None };
        let project = &mut self.projects[index];
        let follows_images = project.blueprint.image_policy.is_some();
        let is_for_all = follows_images || self.rng.chance(0.6);
        project.release(defect, |_| is_for_all || self.rng.chance(0.5));
        if !follows_images {
            self.deliver(index);
        }
    }

    fn change_settings(&mut self, index: usize) {
        let blueprint = &mut self.projects[index].blueprint;
        let position = self.rng.index(blueprint.services.len());
        if let Some(plan) = blueprint.services.values_mut().nth(position) {
            plan.seed = self.rng.range(0..=u64::MAX);
        }
        blueprint.file_version += u32::from(self.rng.chance(0.5));
        if blueprint.image_policy.is_none() {
            return self.deliver(index);
        }
        let mut spec = blueprint.create_spec(&self.state, blueprint.project);
        keep_followed_images(&self.state, &mut spec);
        self.platform.request(Command::ApplyStack { spec, expected_version: None });
    }

    fn change_preview(&mut self, index: usize) {
        let project = &mut self.projects[index];
        if self.rng.chance(0.75) {
            project.commit(PREVIEW_BRANCH);
        } else {
            project.listing.commits.remove(PREVIEW_BRANCH);
        }
    }

    /// Starts a run of each job with parameters.
    pub(super) fn queue_runs(&mut self) {
        for job in self.state.services().filter(|job| !job.removing && !job.spec.parameters.is_empty()) {
            let values = job.spec.parameters.iter().map(|name| (name.clone(), "a".to_owned())).collect();
            self.platform.request(Command::QueueRun { service: job.name.clone(), values });
        }
    }

    /// Drains a node, or ends the drain. In a healthy cluster, users first make sure that nothing depends on
    /// the node.
    fn change_availability(&mut self) {
        let state = self.state.clone();
        if state.nodes().any(|node| node.availability != Availability::Active) {
            return self.activate_nodes();
        }
        let nodes = Vec::from_iter(state.nodes().map(|node| node.id));
        let Some(node) = self.rng.choose(&nodes).copied() else { return };
        let has_data = state.volumes().any(|volume| volume.data.is_on(node))
            || state.directories_on(node).next().is_some();
        let strands_task = || {
            let plan = plan_drain(&state, node, false);
            plan.is_ok_and(|plan| plan.tasks.iter().any(|task| matches!(task.fate, Fate::Stranded(_))))
        };
        if self.climate != Climate::Healthy || (!has_data && !strands_task()) {
            self.findings.count("drains");
            self.platform.request(Command::DrainNode { node });
        }
    }

    /// Lets a container make the first write to each directory that has no node yet, and its agent report
    /// that.
    fn write_to_directories(&mut self) {
        let state = &*self.state;
        for volume in state.volumes().filter(|volume| volume.is_unwritten_directory()) {
            let writer =
                state.tasks_using_volume(&volume.name).find(|task| self.platform.is_running(task.id));
            let Some(node) = writer.and_then(|task| task.node) else { continue };
            // An earlier report may still be on its way.
            if !self.platform.has_answered() {
                continue;
            }
            let own = state.volumes().filter(|other| other.data.is_on(node));
            let held = Some(own.chain([volume]).map(|held| held.name.to_string()).collect());

            self.findings.count("first writes to directories");
            self.platform.request(Command::ReportVolumes { node, held });
        }
    }

    pub(super) fn activate_nodes(&mut self) {
        for node in self.state.nodes().filter(|node| node.availability != Availability::Active) {
            self.platform
                .request(Command::SetAvailability { node: node.id, availability: Availability::Active });
        }
    }

    fn change_service(&mut self, service: &Service) {
        let name = service.name.clone();
        let command = match self.rng.index(3) {
            0 if self.climate != Climate::Healthy && service.version.is_multiple_of(2) => {
                return self.stop(service);
            }
            0 if self.climate != Climate::Healthy => Command::ScaleServices { replicas: vec![(name, 0)] },
            1 if self.climate != Climate::Healthy => {
                let Ok(undo) = create_undo(&self.state, &name, /* to */ None) else { return };
                undo
            }
            _ => return self.platform.request(Command::RestartService { service: name }),
        };
        self.observer.changed_by_hand.insert(service.name.clone());
        self.platform.request(command);
    }

    /// Stops a service, or its whole stack.
    fn stop(&mut self, service: &Service) {
        let services = if self.rng.chance(0.5) { Vec::new() } else { vec![service.name.service.to_string()] };
        let (stack, switch) = (service.name.stack.to_string(), Switch::Stop { timeout: None });
        let stopped = self.state.list_switched_services(&stack, &services, switch);
        self.observer.changed_by_hand.extend(stopped.iter().map(|service| service.name.clone()));
        self.findings.count("stops");
        self.platform.request(Command::SwitchServices { stack, services, switch });
    }

    pub(super) fn start_stacks(&mut self) {
        for stack in self.state.stacks().filter(|stack| self.state.explain_stop(&stack.name).is_some()) {
            let stack = stack.name.clone();
            self.platform.request(Command::SwitchServices {
                stack,
                services: Vec::new(),
                switch: Switch::Start,
            });
        }
    }

    /// Approves the plans of commits, after a moment.
    pub(super) fn approve_plans(&mut self) {
        for (name, stack) in self.state.sources().flat_map(|source| &source.stacks) {
            let Some(waiting) = stack.find_in_state(DeploymentState::Waiting) else { continue };
            if self.platform.has_answered() && self.rng.chance(0.7) {
                self.findings.count("approved plans");
                self.platform.request(
                    SourceChange::Approve { stack: name.to_string(), number: waiting.number }.into(),
                );
            }
        }
    }

    /// Promotes the canaries that have run for `age` milliseconds.
    pub(super) fn promote_canaries(&mut self, age: u64) {
        for service in self.state.services().filter(|service| service.runs_canary()) {
            let is_old =
                service.rollout.as_ref().is_some_and(|rollout| rollout.started.plus_millis(age) <= self.time);
            if is_old && self.platform.has_answered() {
                self.platform.request(Command::PromoteRollout { service: service.name.clone() });
            }
        }
    }

    /// Mends all that a user can mend: deploys a good release with new tasks, and deletes the previews.
    pub(super) fn repair(&mut self) {
        for index in 0..self.projects.len() {
            let project = &mut self.projects[index];
            project.listing.commits.remove(PREVIEW_BRANCH);
            project.release(Defect::None, |_| true);
            project.blueprint.revision += 1;
            self.deliver(index);
        }
    }

    /// Follows the remedy for data that the nightly backups cannot include, such as a shared file system.
    pub(super) fn decline_missing_backups(&mut self) {
        for found in list_unsaved_data(&self.state) {
            self.platform.request(Command::DismissNotice { id: found.id });
        }
    }

    /// Follows the remedy of failed backups, which would otherwise be tried again only after minutes.
    pub(super) fn repeat_backups(&mut self) {
        let failed = BTreeSet::from_iter(
            self.state
                .volumes()
                .filter(|volume| volume.backups.failure.is_some())
                .map(|volume| volume.name.to_string()),
        );
        for name in failed {
            // It does not count as the backup that the next check waits for.
            let result = BackupResult {
                at: Timestamp(self.calm_since.0 - 1),
                id: Some("id".into()),
                message: "".into(),
                warnings: None,
            };
            self.platform.request(Command::RecordBackup {
                name,
                due: None,
                result,
                repository: String::new(),
            });
        }
    }
}
