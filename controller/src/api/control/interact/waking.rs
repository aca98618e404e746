//! Wakes a service for an interaction such as `exec`. A service that can sleep is scaled to zero while it is
//! idle. A `Lease` wakes it, and keeps it awake until the lease is dropped.

use std::sync::Arc;

use super::super::{
    service_or_task::{ServiceOrTask, has_container},
    task_start,
};
use crate::{access::Call, features::scaling::Lease, leader::dispatcher::Sessions};
use wharf_leader::scaling::Purpose;
use wharf_model::Service;
use wharf_proto::v1::{Interaction, interaction::What};
use wharf_replicated::{access::check_entry, sleep::is_about_to_run, state::State};

/// Wakes the target's service, waits for it to start, and returns the lease that keeps it awake. Returns
/// `None` without waking anything if:
///
/// * the interaction needs no running container
/// * the service is unknown or never sleeps
/// * the client may not enter the service's containers (`check_entry`)
pub(super) async fn keep_awake(call: &Call, sessions: &Sessions, interaction: &Interaction) -> Option<Lease> {
    if !interaction.what.as_ref().is_some_and(needs_container) {
        return None;
    }
    let id = {
        let state = call.published.state();
        let service = find_service(&state, &interaction.target)
            .filter(|service| service.spec.can_sleep() && !state.is_stopped(service))?;
        check_entry(&state, call.rights(), service, &service.spec.template.container).ok()?;
        service.id
    };
    let lease = Lease::take(sessions, id, Purpose::Command).await;
    // Do not wait if a container already runs: the user may want to find out why it is not healthy.
    let has_task = call.published.state().tasks_of(id).any(|task| task.is_wanted() && has_container(task));
    if !has_task {
        task_start::wait_while(&call.core, |state| is_about_to_run(state, id)).await;
    }
    Some(lease)
}

/// Returns whether an interaction uses a container. Interactions that only watch or stop it keep no service
/// awake.
fn needs_container(what: &What) -> bool {
    match what {
        What::Attach(attach) => attach.input,
        _ => matches!(
            what,
            What::Exec(_)
                | What::Tool(_)
                | What::Connect(_)
                | What::CopyOut(_)
                | What::CopyIn(_)
                | What::StatPath(_)
                | What::Export(_)
                | What::Commit(_)
        ),
    }
}

/// Returns the service that `text` names, or whose task it names. A sleeping service has no tasks, so the
/// name of its first slot (`shop/web.1`) is resolved by removing the suffix.
fn find_service<'a>(state: &'a State, text: &str) -> Option<&'a Arc<Service>> {
    match ServiceOrTask::find(state, text) {
        Ok(ServiceOrTask::Service(id)) => state.service(id),
        Ok(ServiceOrTask::Task(id)) => state.service(state.task(id)?.service),
        Err(_) => state.service_named(&text.strip_suffix(".1")?.parse().ok()?),
    }
}
