//! Reads the labels with which a service says how its volumes are backed up: the labels of Wharf, and the
//! labels of offen/docker-volume-backup, stack-back and nautical-backup.
//!
//! Labels can ask for a command before or after the data is copied, such as a database dump, and for the
//! containers to be stopped instead of paused. A service *sleeps* while it is scaled to zero until it is
//! needed.
//!
//! Labels are read in two ways. `find_task_label` decides what happens in an existing task, so it checks
//! permissions. `list_spec_label_values` tells what a service asks for, even if it has no task.

use crate::{access::may_labels_control, state::State};
use std::sync::Arc;
use wharf_model::{
    CopyMode, Service, ServiceName, Task, TaskState,
    ids::{ServiceId, TaskId},
};

/// Labels that stop a service, unless their value is `false`. Other values are `true` or the name of a group.
const STOP_LABELS: [&str; 4] = [
    "docker-volume-backup.stop-during-backup",
    "stack-back.volumes.stop-during-backup",
    "restic-compose-backup.volumes.stop-during-backup",
    "nautical-backup.stop-before-backup",
];

/// Moment of a backup at which a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandTime {
    /// Before the data is copied.
    Before,
    /// After the data was copied, or the copy has failed.
    After,
}

impl CommandTime {
    /// Returns the labels that can contain the command, in the order of precedence.
    fn labels(self) -> [&'static str; 2] {
        match self {
            CommandTime::Before => ["wharf.backup.before", "docker-volume-backup.archive-pre"],
            CommandTime::After => ["wharf.backup.after", "docker-volume-backup.archive-post"],
        }
    }
}

/// Command that runs in a container which uses a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupCommand {
    /// Service of the task.
    pub service: ServiceId,
    /// Task in whose container the command runs.
    pub task: TaskId,
    /// Line for the shell.
    pub command: String,
    /// User; empty for the user of the container.
    pub user: String,
}

/// Returns the commands of the running tasks that use a volume.
#[must_use]
pub fn find_commands(state: &State, volume: &str, time: CommandTime) -> Vec<BackupCommand> {
    let running = state
        .tasks_using_volume(volume)
        .filter(|task| task.is_wanted() && task.status.visible_state() == TaskState::Running);
    let find_command = |task: &Task| {
        time.labels().into_iter().find_map(|label| {
            let command = find_task_label(state, task, label)?.to_owned();
            let user = find_task_label(state, task, &format!("{label}.user")).unwrap_or_default().to_owned();
            Some(BackupCommand { service: task.service, task: task.id, command, user })
        })
    };
    running.filter_map(|task| find_command(task)).collect()
}

/// Returns a service that wants a command before each copy of a volume, but has no running task for it. The
/// copy could then lack the dump that the command makes.
#[must_use]
pub fn find_service_without_task(state: &State, volume: &str) -> Option<ServiceName> {
    let commands = find_commands(state, volume, CommandTime::Before);
    let lacks_task = |service: &Arc<Service>| {
        // The files of a stopped service are at rest, and so need no command.
        has_command_before(service)
            && !state.is_at_rest(service)
            && commands.iter().all(|command| command.service != service.id)
            && !is_of_removed_slot(state, service, volume)
    };
    state
        .services_using_volume(volume)
        .into_iter()
        .find(|name| state.service_named(name).is_some_and(lacks_task))
}

/// Returns whether a service has tasks, and all of them use other volumes of a name with placeholders. The
/// volume is then left from a time with more replicas.
fn is_of_removed_slot(state: &State, service: &Service, volume: &str) -> bool {
    let wanted = || state.tasks_of(service.id).filter(|task| task.is_wanted());
    service.spec.template.container.volume_names().all(|name| name != volume)
        && wanted().next().is_some()
        && wanted().all(|task| state.volumes_of(task).iter().all(|name| name != volume))
}

/// Returns the services that must not sleep while a volume is copied:
///
/// * services that are asleep, but have to wake to run their command before the copy,
/// * services that are awake, because the end of a task would spoil the copy.
#[must_use]
pub fn list_services_to_keep_awake(state: &State, volume: &str) -> Vec<ServiceId> {
    let needed = list_services_that_can_sleep(state, volume)
        .filter(|service| !service.spec.is_asleep() || has_command_before(service));
    needed.map(|service| service.id).collect()
}

/// Returns the services that use a volume and may be scaled to zero, whether they are asleep now or not.
fn list_services_that_can_sleep<'a>(
    state: &'a State,
    volume: &str,
) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
    let services =
        state.services_using_volume(volume).into_iter().filter_map(move |name| state.service_named(&name));
    services.filter(|service| service.spec.can_sleep() && service.stop.is_none())
}

fn has_command_before(service: &Service) -> bool {
    list_spec_label_values(service, &CommandTime::Before.labels()).next().is_some()
}

/// Returns all non-empty values that the current spec of a service has for the labels `names`, both among the
/// labels of its containers and among its own.
///
/// No permission is checked, because that check needs a task. These values never run as commands: the callers
/// only test whether a command or a stop is requested.
fn list_spec_label_values<'a>(service: &'a Service, names: &'a [&str]) -> impl Iterator<Item = &'a String> {
    let labels = [&service.spec.template.container.labels, &service.spec.labels];
    let values =
        labels.into_iter().flat_map(move |labels| names.iter().filter_map(move |name| labels.get(*name)));
    values.filter(|value| !value.is_empty())
}

/// Returns whether the containers that use a volume are stopped or only paused while it is copied. They are
/// stopped if one of `STOP_LABELS` asks for it. This is the default for a user who has chosen no mode.
#[must_use]
pub fn choose_copy_mode(state: &State, volume: &str) -> CopyMode {
    let asks_to_stop = |task: &Task| {
        let mut values = STOP_LABELS.iter().filter_map(|label| find_task_label(state, task, label));
        values.any(|value| !value.eq_ignore_ascii_case("false"))
    };
    // A sleeping service has no task whose labels could be read, but may wake before the copy. So if a
    // service can sleep and has no task on a node, the labels of its spec count, too.
    let mut services_without_task =
        list_services_that_can_sleep(state, volume).filter(|service| !state.has_placed_task(service));
    let is_asked = state.tasks_using_volume(volume).any(|task| asks_to_stop(task))
        || services_without_task.any(|service| {
            list_spec_label_values(service, &STOP_LABELS).any(|value| !value.eq_ignore_ascii_case("false"))
        });
    if is_asked { CopyMode::Stop } else { CopyMode::Pause }
}

/// Returns the value of a label for a task:
///
/// 1. If the task's container has the label, that value counts. It is part of the task's own template, so it
///    needs no permission.
/// 2. Otherwise, the label of the service counts, but only if the user who last changed the service may run
///    commands in the task (`may_labels_control`). The task may stem from an admin's privileged template.
///
/// An empty value counts as a missing label, as in `list_spec_label_values`.
fn find_task_label<'a>(state: &'a State, task: &Task, label: &str) -> Option<&'a str> {
    let of_container = state.template_of(task).and_then(|template| template.container.labels.get(label));
    let of_service = || {
        let service = state.service(task.service)?;
        let value = service.spec.labels.get(label)?;
        may_labels_control(state, service, task).then_some(value)
    };
    let is_set = |value: &&String| !value.is_empty();
    of_container.filter(is_set).or_else(of_service).filter(is_set).map(String::as_str)
}
