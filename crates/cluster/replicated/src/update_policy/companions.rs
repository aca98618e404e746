//! Finds the *companions* in an automatic image update: the services of the stack that must get the new image
//! at the same time. For a web server, these are typically a worker with the same image, and the job that
//! migrates the database before the server starts. Such a job is *one-shot*: it runs once for each of its
//! versions.

use super::find_policy;
use crate::state::{State, dependency::is_one_shot};
use wharf_model::{ImageParts, ImagePolicy, Service};

/// Returns the services that change together with `service`:
///
/// * services of its stack with the same image and the same update policy, unless their rollout is paused
/// * the one-shot jobs that `service` or these services wait for
pub fn list_companions<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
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

/// Returns the one-shot jobs of the stack that a service depends on, directly or indirectly, and that run the
/// same program as the service, such as its migration.
pub fn list_preceding_jobs<'a>(state: &'a State, service: &Service) -> Vec<&'a Service> {
    let own = ImageParts::split(&service.spec.template.container.image);
    let needed = state.list_needed_services(service).into_iter().filter_map(|id| state.service(id));
    let is_preceding = |job: &&Service| {
        let image = ImageParts::split(&job.spec.template.container.image);
        let is_sibling = job.id != service.id && job.name.stack == service.name.stack;
        // A job with another tag counts only if it has an update policy of its own.
        let has_same_program =
            image.repository == own.repository && (image.tag == own.tag || job.spec.image_policy.is_some());
        is_sibling && is_one_shot(state, job) && has_same_program
    };
    needed.map(|job| &**job).filter(is_preceding).collect()
}

/// Returns whether the update policy of `service` equals `policy`. The interval of the checks, and the
/// recorded tag of the Compose file, may differ.
fn has_same_conditions(state: &State, service: &Service, policy: &ImagePolicy) -> bool {
    // `find_policy` makes the policy of each job report-only, because no rollout would check its new image. A
    // job that runs by a schedule or on request may still follow another service, so its declared policy is
    // compared.
    let own = if service.spec.has_runs() {
        service.spec.image_policy.as_deref().cloned()
    } else {
        find_policy(state, &service.spec)
    };
    own.is_some_and(|own| {
        ImagePolicy { interval: policy.interval, file_tag: policy.file_tag.clone(), ..own } == *policy
    })
}
