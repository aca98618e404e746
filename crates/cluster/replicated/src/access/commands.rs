//! Authorization checks that several commands share: for stacks, service specs, secrets, configs and tasks.
//!
//! The rules of each command (see `handlers`) call these methods of `User` before the leader proposes the
//! command. A spec passes if the user has a role in its stack, the stack has a permit for each privileged
//! setting, and the user may use all objects that the spec names.

use super::{
    Action, ImageRead, Refusal, Rights, Subject, check_image_read, check_late_permits, check_registry_call,
    find_service_owner, find_socket_rights,
    image_reads::check_build_claim,
    missing_permits::add_missing_permits,
    objects::{check_network, check_references, check_volume},
    permits::check_privileges,
    privileges::{list_container_privileges, list_service_privileges},
    routes::check_routes,
};
use crate::state::State;
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    ContainerSpec, FileKind, Mode, RUN_STACK, Service, ServiceName, ServiceSpec, StackSpec,
    expand::list_used_labels, find_owner, ids::TaskId, image_registry,
};

/// Recognizes an update that only scales or restarts a service, which needs a weaker role than a deployment.
/// Docker's clients send the whole spec for both.
///
/// Returns the stored spec with the replicas and the restart counter of `wanted`, or `None` if `wanted`
/// changes anything else.
#[must_use]
pub fn find_operation(state: &State, name: &ServiceName, wanted: &ServiceSpec) -> Option<ServiceSpec> {
    // Apply only the scaling and the restart to the stored spec. The result must then equal `wanted`.
    let mut changed = ServiceSpec::clone(&state.service_named(name)?.spec);
    if let (Mode::Replicated { .. }, Mode::Replicated { .. }) = (changed.mode, wanted.mode) {
        changed.mode = wanted.mode;
    }
    changed.template.restarted = wanted.template.restarted;
    // The cluster or Docker's API fills in these five fields, so they are copied over and cause no
    // difference.
    let mut compared = ServiceSpec {
        docker_settings: changed.docker_settings.clone(),
        author: changed.author.clone(),
        rollback_hints: changed.rollback_hints.clone(),
        ..wanted.clone()
    };
    compared.template.container.socket_account.clone_from(&changed.template.container.socket_account);
    compared.template.container.joins_ingress = changed.template.container.joins_ingress;
    (compared == changed).then_some(changed)
}

fn describe(name: &ServiceName, spec: &ServiceSpec) -> String {
    format!("{} {name}", if spec.run.is_some() { "container" } else { "service" })
}

/// Caller, and the state in which it wants to propose a command.
#[derive(Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) state: &'a State,
    pub(crate) rights: &'a Rights,
}

impl<'a> User<'a> {
    /// Checks a whole stack, including the parts that do not change: by changing only a config or a volume, a
    /// user could take control of an unchanged privileged service.
    pub(crate) fn check_stack(&self, spec: &StackSpec) -> Result<(), Refusal> {
        self.check_parts(spec).map_err(|refusal| add_missing_permits(self.state, self.rights, spec, refusal))
    }

    /// Checks the parts of a stack, up to the first refusal. `missing_permits` must know each permit that is
    /// needed here.
    fn check_parts(&self, spec: &StackSpec) -> Result<(), Refusal> {
        let StackSpec {
            name: stack,
            services,
            volumes,
            networks,
            secrets,
            configs,
            project: _,
            started: _,
            hides_pins: _,
            is_update: _,
        } = spec;
        let User { state, rights } = *self;
        rights.check_creation(stack)?;
        for (name, volume) in volumes {
            check_volume(state, rights, stack, name, volume)?;
        }
        for (name, network) in networks {
            check_network(state, rights, stack, name, network)?;
        }
        for (kind, files) in [(FileKind::Secret, secrets), (FileKind::Config, configs)] {
            for (name, file) in files {
                if file.external {
                    Subject::File(kind, name).check_use(state, rights, stack)?;
                } else {
                    Subject::File(kind, name).check_creation(state, rights, stack)?;
                }
            }
        }
        for (name, service) in services {
            let name = ServiceName::new(stack, name);
            self.check_service(Action::Deploy, &name)?;
            self.check_spec(&name, service)?;
        }
        let named_specs: Vec<_> = services.iter().map(|(name, spec)| (name.as_str(), spec)).collect();
        check_routes(state, stack, &named_specs)
    }

    /// Checks the new spec of a service that changes without the rest of its stack.
    pub(crate) fn check_single_spec(&self, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Refusal> {
        self.check_spec(name, spec)?;
        check_routes(self.state, find_service_owner(name, spec), &[(&name.service, spec)])
    }

    /// Checks the new spec of a service.
    fn check_spec(&self, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Refusal> {
        self.rights.check_creation(find_service_owner(name, spec))?;
        let privileges = list_service_privileges(spec);
        check_privileges(self.state, find_service_owner(name, spec), &describe(name, spec), &privileges)?;
        self.check_container(name, spec, &spec.template.container)?;
        self.check_placement(name, spec)?;
        self.check_labels(name, spec)
    }

    /// Checks the affinities of a service. They reveal on which nodes another service runs, so the user must
    /// be allowed to read that service's stack.
    fn check_placement(&self, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Refusal> {
        spec.template.placement.affinities.iter().try_for_each(|rule| {
            let checked = self.rights.check(Action::Read, &rule.resolve(name).stack);
            checked.map_err(|refusal| {
                Refusal::new(format!("service {name} has the affinity {rule}, but {refusal}"))
            })
        })
    }

    /// Checks that new labels of a service do not control a template that the user could not have written.
    ///
    /// Labels fill placeholders such as `{{.Service.Labels.x}}`, and tasks of older templates get the current
    /// labels, too. So if a template uses a changed label and still has tasks, it is checked as if the user
    /// had written it.
    fn check_labels(&self, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Some(service) = self.state.service_named(name) else { return Ok(()) };
        for (version, template) in &service.templates {
            let container = &template.spec.container;
            let changed = list_used_labels(container)
                .find(|label| spec.labels.get(*label) != service.spec.labels.get(*label));
            let Some(label) = changed else { continue };
            let has_tasks = self
                .state
                .tasks_of(service.id)
                .any(|task| task.template_version == *version && !task.is_final());
            if has_tasks {
                let privileges = list_container_privileges(container);
                let checked = check_privileges(
                    self.state,
                    find_service_owner(name, spec),
                    &describe(name, spec),
                    &privileges,
                );
                checked.and_then(|()| self.check_container(name, spec, container)).map_err(|refusal| {
                    refusal.add_context(&format!(
                        "the label {label} fills a placeholder in version {version}, which still has tasks"
                    ))
                })?;
            }
        }
        Ok(())
    }

    /// Checks the registries of a container, its rights through Docker's socket, and the objects that it
    /// names.
    fn check_container(
        &self,
        name: &ServiceName,
        spec: &ServiceSpec,
        container: &ContainerSpec,
    ) -> Result<(), Refusal> {
        let User { state, rights } = *self;
        let stack = find_service_owner(name, spec);
        for image in container.list_images() {
            check_registry_call(state, rights, image_registry(image))?;
            check_image_read(state, rights, ImageRead::Pull(image))?;
        }
        check_build_claim(state, rights, stack, spec)?;
        if let Some(gained) = find_socket_rights(state, container).filter(|gained| !rights.includes(gained)) {
            return Err(Refusal::new(format!(
                "{} would have {gained} through Docker's socket, and you have {rights}",
                describe(name, spec)
            )));
        }
        check_references(state, rights, stack, name, container)
    }

    /// Checks new content or labels of a secret or config.
    pub(crate) fn check_file(
        &self,
        kind: FileKind,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), Refusal> {
        Subject::File(kind, name).check_creation(
            self.state,
            self.rights,
            find_owner(name, /* stack */ None, labels),
        )
    }

    /// Checks an action on the service with this name, which need not exist.
    ///
    /// A missing service belongs to the stack in its name. `RUN_STACK` is the exception: it holds the single
    /// containers of all users, and their labels say which stack owns them, so the name tells nothing.
    pub(crate) fn check_service(&self, action: Action, name: &ServiceName) -> Result<(), Refusal> {
        match self.state.service_named(name) {
            None if *name.stack != *RUN_STACK => self.rights.check(action, &name.stack),
            found => self.check_found(action, found),
        }
    }

    /// Checks that a user may give a service this number of replicas, or a job this number of completions.
    pub(crate) fn check_scaling(&self, name: &ServiceName, number: u32) -> Result<(), Refusal> {
        self.check_service(Action::Scale, name)?;
        let Some(service) = self.state.service_named(name) else { return Ok(()) };
        match service.spec.mode {
            Mode::Replicated { replicas: present } | Mode::ReplicatedJob { completions: present, .. }
                if number > present =>
            {
                check_late_permits(self.state, service)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a user may restart a service. For a job, that is another run.
    pub(crate) fn check_restart(&self, name: &ServiceName) -> Result<(), Refusal> {
        self.check_service(Action::Restart, name)?;
        self.check_replaced_files(name)?;
        match self.state.service_named(name) {
            Some(job) if job.spec.mode.is_job() => check_late_permits(self.state, job),
            _ => Ok(()),
        }
    }

    /// Checks that a service may get the new contents of its replaced secrets and configs.
    pub(crate) fn check_replaced_files(&self, name: &ServiceName) -> Result<(), Refusal> {
        let User { state, rights } = *self;
        let Some(service) = state.service_named(name) else { return Ok(()) };
        let Some(spec) = state.renew_files(service) else { return Ok(()) };
        for file in state.list_replaced_files(service) {
            let subject = Subject::File(file.kind, &file.name);
            let checked = if subject.check_change(state, rights).is_ok() {
                // The user may have chosen the content, and would so control a privileged service.
                self.check_single_spec(name, &spec)
            } else if spec.author.is_admin() {
                Ok(())
            } else {
                // The content may have been replaced because the stack has lost its permit.
                subject.check_use(state, &Rights::of_author(&spec.author), &name.stack)
            };
            checked.map_err(|refusal| {
                subject.explain(&format!("it was replaced, and {name} would get its new content: {refusal}"))
            })?;
        }
        Ok(())
    }

    pub(crate) fn check_task(&self, action: Action, task: TaskId) -> Result<(), Refusal> {
        self.check_found(action, self.find_service(task))
    }

    pub(crate) fn find_service(&self, task: TaskId) -> Option<&'a Arc<Service>> {
        self.state.service(self.state.task(task)?.service)
    }

    /// Checks an action on a service that was looked up. If it is missing, a role in any stack suffices,
    /// because the command then fails by itself.
    pub(crate) fn check_found(&self, action: Action, service: Option<&Arc<Service>>) -> Result<(), Refusal> {
        match service {
            Some(service) => {
                self.rights.check_owner(action, find_service_owner(&service.name, &service.spec))
            }
            None => self.rights.check_anywhere(action),
        }
    }
}
