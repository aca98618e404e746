//! Decides which task runs the steps of `pre_start`, and chooses their images.
//!
//! The steps run once for each template of a service, not once for each task. Nothing records their success:
//! a task starts only after them, so a started task is the proof. Until there is one, the scheduler gives
//! only one task of the template a node.

use super::State;
use wharf_model::{
    Service, ServiceName, StackSpec, Task,
    planted_bugs::{self, Bug},
    refers_to_image,
};

impl State {
    /// Returns whether the next task of a template version has to run steps of `pre_start`.
    #[must_use]
    pub fn needs_pre_start(&self, service: &Service, version: u64) -> bool {
        if !service.has_pre_start(version) {
            return false;
        }
        let is_same = |task: &Task| service.has_same_steps(task.template_version, version);
        let started = || self.tasks_of(service.id).filter(|task| task.status.has_started() && is_same(task));
        if started().any(|task| !task.is_final()) {
            return false;
        }
        // A later template may have changed what the steps have set up, so they run again after a rollback.
        let others = self.tasks_of(service.id).filter(|task| task.node.is_some() && !is_same(task));
        let last_other = others.map(|task| task.id).max();
        !started().any(|task| Some(task.id) > last_other)
    }

    /// Returns the task that runs the steps of a template version, or is about to.
    pub(super) fn find_pre_start_task(&self, service: &Service, version: u64) -> Option<&Task> {
        if !self.needs_pre_start(service, version) && !planted_bugs::is_active(Bug::PreStartAwaitedInVain) {
            return None;
        }
        let mut placed = self.tasks_of(service.id).filter(|task| task.node.is_some() && task.is_wanted());
        placed.find(|task| service.has_same_steps(task.template_version, version)).map(|task| &**task)
    }

    /// Gives a step without a digest the one that its service has for the same tag. Not all clients pin the
    /// images of steps, and their apply must neither unpin them nor restart tasks.
    pub fn keep_step_images(&self, spec: &mut StackSpec) {
        for (name, wanted) in &mut spec.services {
            let Some(service) = self.service_named(&ServiceName::new(&spec.name, name)) else { continue };
            let steps = &mut wanted.template.container.hooks.pre_start;
            for image in steps.iter_mut().filter_map(|step| step.image.as_mut()) {
                let stored = service.spec.template.container.hooks.pre_start.iter();
                let pinned = stored
                    .filter_map(|step| step.image.as_deref())
                    .find(|stored| stored.split_once('@').is_some_and(|(tag, _)| tag == image.as_str()));
                if let Some(pinned) = pinned {
                    pinned.clone_into(image);
                }
            }
        }
    }

    /// Gives the images of the steps their full names. A step that names the image of one of the stack's
    /// services gets it from the same registry and with the same digest, so that a migration never runs
    /// from an older build.
    pub(super) fn qualify_step_images(&self, spec: &mut StackSpec) {
        let images: Vec<String> =
            spec.services.values().map(|service| service.template.container.image.clone()).collect();
        for service in spec.services.values_mut() {
            let container = &mut service.template.container;
            for step in &mut container.hooks.pre_start {
                let Some(name) = &mut step.image else { continue };
                if refers_to_image(name, &container.image) {
                    // Without a name, the step also follows later updates of the service's image.
                    step.image = None;
                } else if let Some(image) = images.iter().find(|image| refers_to_image(name, image)) {
                    name.clone_from(image);
                } else {
                    self.qualify_image(name);
                }
            }
        }
    }
}
