//! Finds the *companions* in an automatic image update: the services of the stack that must get the new image
//! at the same time. For a web server, these are typically a worker with the same image, and the job that
//! migrates the database before the server starts.

use super::find_policy;
use crate::{
    level::Level,
    model::{ImageParts, ImagePolicy, Service},
    state::{State, dependency::is_one_shot},
};

/// Returns the services that change together with `service`: those with the same image and the same
/// conditions for new images, and the jobs that have to run first.
pub(super) fn list_companions<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    if state.level() < Level::SEVENTH {
        return Vec::new();
    }
    let Some(policy) = find_policy(state, &service.spec) else { return Vec::new() };
    let image = &service.spec.template.container.image;
    let mut companions: Vec<&Service> = state
        .services_of(&service.name.stack)
        .map(|other| &**other)
        .filter(|other| other.id != service.id && other.spec.template.container.image == *image)
        .filter(|other| !other.is_paused() && !is_one_shot(state, other))
        .filter(|other| has_same_conditions(state, other, &policy))
        .collect();
    let servers = [service].into_iter().chain(companions.iter().copied());
    let jobs: Vec<&Service> = servers.flat_map(|server| list_preceding_jobs(state, server)).collect();
    companions.extend(jobs);
    companions.sort_by_key(|other| other.id);
    companions.dedup_by_key(|other| other.id);
    companions
}

/// Returns the jobs that a service depends on, also through others, and that run the same program, such as
/// its migration.
pub(crate) fn list_preceding_jobs<'a>(state: &'a State, service: &Service) -> Vec<&'a Service> {
    let own = ImageParts::split(&service.spec.template.container.image);
    let needed = state.list_needed_services(service).into_iter().filter_map(|id| state.service(id));
    let is_preceding = |job: &&Service| {
        let image = ImageParts::split(&job.spec.template.container.image);
        let is_sibling = job.id != service.id && job.name.stack == service.name.stack;
        let has_same_program =
            image.repository == own.repository && (image.tag == own.tag || job.spec.image_policy.is_some());
        is_sibling && is_one_shot(state, job) && has_same_program
    };
    needed.map(|job| &**job).filter(is_preceding).collect()
}

/// Returns whether a service has the same policy, apart from the interval of its checks and the tag in its
/// file.
fn has_same_conditions(state: &State, service: &Service, policy: &ImagePolicy) -> bool {
    // By itself, a job with a schedule only gets reports, because nothing would check its image.
    let own = if service.spec.has_runs() {
        service.spec.image_policy.as_deref().cloned()
    } else {
        find_policy(state, &service.spec)
    };
    own.is_some_and(|own| {
        ImagePolicy { interval: policy.interval, file_tag: policy.file_tag.clone(), ..own } == *policy
    })
}
