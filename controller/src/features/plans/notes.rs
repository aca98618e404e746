//! Notes of a plan that need more than the simulation: the caller's rights, the intent, or the present time.
//! A note about a setting appears once, with the change that brings the setting.

use std::collections::{BTreeMap, BTreeSet};

use wharf_leader::{
    intent::{SOCKET_WARNING, has_unlimited_socket},
    preview::{PreemptedTask, describe_taken_ports},
    releases::list_rolled_back_builds,
};
use wharf_model::{
    ServiceName, ServiceSpec, StackSpec,
    exposure::{describe_together, list_opened_ports, warn_of_allowed_containers},
    ids::Timestamp,
    timetable::format_next_times,
};
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlannedChange, PlannedNote},
};
use wharf_replicated::{
    access::{
        Rights, check_privilege, describe_exposed_images, list_service_privileges, list_waived_permits,
    },
    command::Command,
    diff::Difference,
    state::State,
};

/// Number of the next runs with which users see how a schedule is read.
const SHOWN_RUNS: usize = 3;

/// Returns which further images run as steps of a service that has privileges, if any do.
fn describe_steps(spec: &ServiceSpec) -> Option<String> {
    let container = &spec.template.container;
    let images = Vec::from_iter(container.list_images().filter(|image| *image != container.image));
    let privileges = Vec::from_iter(list_service_privileges(spec).iter().map(ToString::to_string));
    (!images.is_empty() && !privileges.is_empty()).then(|| {
        let text = format!(
            "its steps of pre_start run {}, and it uses {}",
            images.join(", "),
            privileges.join(", ")
        );
        wharf_units::text::escape_value(&text)
    })
}

/// Returns notes about new images and steps with privileges, a new Docker socket, and a new schedule.
pub(super) fn describe_new_settings(state: &State, spec: &StackSpec, now: Timestamp) -> Vec<PlannedNote> {
    let mut notes = Vec::new();
    for (name, wanted) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let known = state.service_named(&name).map(|service| &*service.spec);
        if has_unlimited_socket(wanted) && !known.is_some_and(has_unlimited_socket) {
            notes.push(PlannedNote::warning(NoteKind::Access, &name, SOCKET_WARNING));
        }
        for text in describe_exposed_images(state, &name, &wanted.template.container) {
            notes.push(PlannedNote::warning(NoteKind::Access, &name, wharf_units::text::escape_value(&text)));
        }
        if let Some(text) =
            describe_steps(wanted).filter(|text| known.and_then(describe_steps).as_ref() != Some(text))
        {
            notes.push(PlannedNote::note(NoteKind::Access, &name, text));
        }
        if let Some(schedule) = wanted.active_schedule()
            && known.is_none_or(|known| known.active_schedule() != Some(schedule))
        {
            let times = format_next_times(schedule, now, SHOWN_RUNS).join(", ");
            notes.push(PlannedNote::note(NoteKind::Schedule, &name, format!("next runs: {times}")));
        }
    }
    notes
}

/// Shows the closed routes of users that an admin's spec opens. No setting of the file differs for that.
pub(super) fn add_opened_routes(state: &State, spec: &StackSpec, changes: &mut [PlannedChange]) {
    for change in changes {
        let Ok(name) = change.service.parse::<ServiceName>() else { continue };
        let Some(wanted) = spec.services.get(&*name.service) else { continue };
        let waived =
            BTreeSet::from_iter(list_waived_permits(state, &name, wanted).iter().map(ToString::to_string));
        if waived.is_empty() {
            continue;
        }
        let waived = Vec::from_iter(waived).join(", ");
        change.settings.push(Difference::between("routes without a permit", None, Some(waived)).into());
        if change.action == "unchanged" {
            "update".clone_into(&mut change.action);
        }
    }
}

/// Warns a non-admin user who replaces or removes a service with privileges that its stack has no permit for.
pub(super) fn describe_lost_privileges(state: &State, rights: &Rights, spec: &StackSpec) -> Vec<PlannedNote> {
    let mut notes = Vec::new();
    if rights.is_admin() {
        return notes;
    }
    for service in state.services_of(&spec.name).filter(|service| !service.is_run()) {
        let wanted = spec.services.get(&*service.name.service);
        if wanted.is_some_and(|wanted| wanted.template == service.spec.template) {
            continue;
        }
        let mut privileges = list_service_privileges(&service.spec);
        privileges.retain(|privilege| check_privilege(state, &spec.name, "it", privilege).is_err());
        if !privileges.is_empty() {
            let privileges = Vec::from_iter(privileges.iter().map(ToString::to_string)).join(", ");
            let text = format!(
                "its present version uses {privileges}, which the stack may not use; if this change fails, it is \
                 not rolled back, and only an admin can undo it"
            );
            notes.push(PlannedNote::warning(
                NoteKind::Access,
                &service.name,
                wharf_units::text::escape_value(&text),
            ));
        }
    }
    notes
}

/// Returns a warning for each service that gets a build which was rolled back.
pub(super) fn describe_rolled_back_builds(state: &State, spec: &StackSpec) -> Vec<PlannedNote> {
    let warnings = list_rolled_back_builds(state, spec).into_iter().map(|build| {
        let text = format!("this build was rolled back with release {}", build.undone);
        PlannedNote::warning(NoteKind::Image, build.service, text)
    });
    warnings.collect()
}

/// Returns warnings about what a command takes from others: ports from the proxies, and nodes from tasks.
pub(super) fn describe_displaced(
    state: &State,
    rights: &Rights,
    command: &Command,
    preempted: &[PreemptedTask],
) -> Vec<PlannedNote> {
    let ports = describe_taken_ports(state, rights, command).into_iter();
    let ports = ports.map(|(service, text)| PlannedNote::warning(NoteKind::Network, service, text));
    let tasks = describe_preempted(preempted, rights).into_iter();
    ports
        .chain(tasks.map(|(service, text)| PlannedNote::warning(NoteKind::Placement, service, text)))
        .collect()
}

/// Returns notes about the ports that the change opens to everybody.
pub(super) fn describe_ports(state: &State, spec: &StackSpec) -> Vec<PlannedNote> {
    let mut notes = Vec::new();
    for (name, wanted) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let mut add_note = |text: String, is_warning: bool| {
            notes.push(if is_warning {
                PlannedNote::warning(NoteKind::Network, &name, text)
            } else {
                PlannedNote::note(NoteKind::Network, &name, text)
            });
        };
        let known = state.service_named(&name).map(|known| &*known.spec);
        let opened = list_opened_ports(known, wanted, &state.list_open_database_ports(&name, wanted));
        // A mistyped key or label would otherwise open the ports with a mere note.
        let was_limited = state.service_named(&name).is_some_and(|known| {
            !known.spec.allowed_sources.is_empty() && known.spec.allowed_sources != wanted.allowed_sources
        });
        for text in describe_together(&opened) {
            add_note(if was_limited { format!("it loses a limit: {text}") } else { text }, was_limited);
        }
        // Like the notes above, these appear once, with the change.
        if state.service_named(&name).is_none_or(|known| known.spec.allowed_sources != wanted.allowed_sources)
            && let Some(warning) = warn_of_allowed_containers(wanted, state.subnet_pool())
        {
            add_note(warning, true);
        }
    }
    notes
}

/// Returns notes that name the tasks which each service preempts. Tasks that the caller may not see are only
/// counted.
fn describe_preempted(preempted: &[PreemptedTask], rights: &Rights) -> Vec<(ServiceName, String)> {
    const MAX_NAMED_TASKS: usize = 20;
    let is_visible =
        |service: &ServiceName| rights.allows(wharf_replicated::access::Action::Read, &service.stack);
    // `task.by` is the service that preempts the task, and `task.service` is the task's own service.
    let mut by_preempting_service: BTreeMap<&ServiceName, Vec<&PreemptedTask>> = BTreeMap::new();
    for task in preempted.iter().filter(|task| is_visible(&task.by)) {
        by_preempting_service.entry(&task.by).or_default().push(task);
    }
    let mut notes = Vec::new();
    for (by, tasks) in by_preempting_service {
        let mut unnamed = tasks.len();
        for task in tasks.iter().filter(|task| is_visible(&task.service)).take(MAX_NAMED_TASKS) {
            let fate =
                task.new_node.as_ref().map_or("has no node".to_owned(), |node| format!("starts on {node}"));
            notes
                .push((by.clone(), format!("it preempts {} on {}, which then {fate}", task.task, task.node)));
            unnamed -= 1;
        }
        if unnamed > 0 {
            let more = if unnamed < tasks.len() { " more" } else { "" };
            let plural = if unnamed == 1 { "" } else { "s" };
            notes.push((
                by.clone(),
                format!("it preempts {unnamed}{more} task{plural} with a lower priority"),
            ));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::{apply_shop, execute};
    use wharf_replicated::access::{SocketUpdate, record_author};

    #[test]
    fn a_route_that_an_admin_opens_is_a_change() {
        let mut state = State::default();
        execute(&mut state, Command::RaiseLevel { to: wharf_model::level::Level::NEWEST });
        let mut of_admin = ServiceSpec::default();
        of_admin.labels.insert("wharf.route".to_owned(), "shop.test:80".to_owned());
        let mut of_user = of_admin.clone();
        record_author(&state, &Rights::default(), None, &mut of_user, SocketUpdate::Whole);
        execute(&mut state, apply_shop([("web", of_user.clone())]));
        for (web, action) in [(of_user, "unchanged"), (of_admin, "update")] {
            let services = [("web".to_owned(), web)].into();
            let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
            let mut changes = [PlannedChange {
                service: "shop/web".to_owned(),
                action: "unchanged".to_owned(),
                ..PlannedChange::default()
            }];
            add_opened_routes(&state, &spec, &mut changes);
            assert_eq!(changes[0].action, action);
        }
    }
}
