//! Secrets and configs whose content was replaced outside of the stack that uses them.
//!
//! A restart or a run that a user asks for takes the new content. Tasks that the cluster starts by itself
//! keep that of their template, because nothing would roll them back. The files that a stack declares change
//! only when it is applied.

use super::{State, dependency::has_finished};
use std::collections::BTreeSet;
use wharf_model::{FileUse, Service, ServiceSpec, StoredFile, TaskTemplate, ids::TaskId, level::Level};

impl State {
    /// Returns the service whose restart the restart of `tasks` has to become: they are all its tasks, and
    /// one of its files was replaced. The task of a job is only an attempt within its run.
    #[must_use]
    pub fn find_whole_restart(&self, tasks: &BTreeSet<TaskId>) -> Option<&Service> {
        let service: &Service = self.service(self.task(*tasks.first()?)?.service)?;
        let is_whole = !service.spec.mode.is_job()
            && !self.list_replaced_files(service).is_empty()
            && tasks.iter().all(|id| self.task(*id).is_some_and(|task| task.service == service.id))
            && self.tasks_of(service.id).all(|task| !task.is_wanted() || tasks.contains(&task.id));
        is_whole.then_some(service)
    }

    fn restarts_with_replaced_files(&self) -> bool {
        self.level() >= Level::REPLACED_FILES
    }

    /// Returns the secret or config that a service of `stack` uses, if a restart takes its current content.
    pub(crate) fn find_external_file(&self, stack: &str, used: &FileUse) -> Option<&StoredFile> {
        let file = self.file(used.kind, &used.source)?;
        (self.restarts_with_replaced_files() && file.stack.as_deref() != Some(stack)).then_some(&**file)
    }

    /// Returns the secrets and configs of which a restart would give a service another content.
    #[must_use]
    pub fn list_replaced_files(&self, service: &Service) -> Vec<&StoredFile> {
        let mut replaced: Vec<&StoredFile> = Vec::new();
        if service.is_run() || service.removing {
            return replaced;
        }
        for used in &service.spec.template.container.files {
            if let Some(file) = self.find_external_file(&service.name.stack, used)
                && *file.current != *used.version
                && !replaced.contains(&file)
            {
                replaced.push(file);
            }
        }
        replaced
    }

    /// Returns whether a service has tasks, or gets some, without a restart or a run that a user asks for.
    #[must_use]
    pub fn runs_by_itself(&self, service: &Service) -> bool {
        service.spec.parameters.is_empty() && !has_finished(self, service)
    }

    /// Gives the template of a service of `stack` the current contents of its external secrets and configs.
    pub(crate) fn take_replaced_files(&self, stack: &str, template: &mut TaskTemplate) {
        for used in &mut template.container.files {
            if let Some(file) = self.find_external_file(stack, used) {
                used.version = file.current.to_string();
            }
        }
    }

    /// Returns the spec of a service with the new contents, or `None` if none of its files was replaced.
    pub(crate) fn renew_files(&self, service: &Service) -> Option<ServiceSpec> {
        if self.list_replaced_files(service).is_empty() {
            return None;
        }
        let mut spec = (*service.spec).clone();
        self.take_replaced_files(&service.name.stack, &mut spec.template);
        // After a rollback, a user's template can be in an admin's spec. The new one must stay the user's.
        if let Some(template) = service.templates.get(&service.template_version) {
            spec.author.share_with(&template.author);
        }
        Some(spec)
    }

    /// Returns whether two templates have the same settings, apart from contents that a restart has brought.
    pub(crate) fn is_same_container(&self, first: &TaskTemplate, second: &TaskTemplate) -> bool {
        first.has_same_settings(second)
            || (self.restarts_with_replaced_files()
                && first.restarted != second.restarted
                && omit_contents(first).has_same_settings(&omit_contents(second)))
    }

    /// Like [`TaskTemplate::passes_files_to`], but the own files also outlast a restart with new contents.
    #[must_use]
    pub fn passes_files(&self, from: &TaskTemplate, to: &TaskTemplate) -> bool {
        from.passes_files_to(to) || (to.recreated <= from.recreated && self.is_same_container(from, to))
    }

    /// Returns whether `wanted` gives a service another number of tasks, which are to stay as they are.
    pub(crate) fn only_scales(&self, service: &Service, wanted: &ServiceSpec) -> bool {
        self.restarts_with_replaced_files()
            && wanted.mode != service.spec.mode
            && wanted.mode.is_global() == service.spec.mode.is_global()
            && omit_contents(&wanted.template) == omit_contents(&service.spec.template)
    }
}

fn omit_contents(template: &TaskTemplate) -> TaskTemplate {
    let mut template = template.clone();
    for file in &mut template.container.files {
        file.version.clear();
    }
    template
}
