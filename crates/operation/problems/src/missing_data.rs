//! Problem of a volume or a path at which a task has not found the data that was there.

use wharf_model::{DataId, Node, Service};
use wharf_proto::v1::Problem;
use wharf_replicated::{
    access::{find_service_owner, find_volume_owner},
    state::State,
};
use wharf_units::text::quote_word;

use crate::{
    Kind, Severity,
    problem::{advise, advise_on_machine, create_problem},
};

/// Returns a problem if a task or a backup waits for missing data.
#[must_use]
pub fn find_missing_data_problem(state: &State, data: &DataId) -> Option<Problem> {
    let record = state.find_data(data)?;
    let volume = state.volume(data.as_str());
    if volume.is_some_and(|volume| volume.removing) {
        return None;
    }
    let has_backups =
        volume.is_some_and(|volume| wharf_replicated::backup::find_backup_policy(state, volume).is_some());
    // A volume whose directory has vanished has the problem that lists its other copies.
    let mut missing = record.list_missing().filter(|id| !record.has_vanished_on(*id));
    let (node, service): (&Node, Option<&Service>) = missing.find_map(|id| {
        let task = state.find_task_waiting_for(data, id);
        let service = task.and_then(|task| state.service(task.service)).map(|service| &**service);
        (service.is_some() || has_backups).then_some((&**state.node(id)?, service))
    })?;
    let name = data.as_str();
    let path = state.find_data_path(data);
    let place =
        path.map_or_else(|| "Its directory".to_owned(), |path| format!("The directory {}", quote_word(path)));
    let consequence = match service {
        Some(service) if has_backups => format!("{} waits, and no backups are made", service.name),
        Some(service) => format!("{} waits", service.name),
        None => "no backups are made until a task has found it again".to_owned(),
    };
    let reason = format!("{place} does not have the data that was there, so {consequence}.");
    let text = format!(
        "The tasks start when the disk with their last writes is mounted on top. On {}, check:",
        node.name
    );
    let mut remedies = vec![advise_on_machine(&text, &["findmnt"])];
    if let Some(service) = service {
        remedies
            .push(advise("To see what the node has found:", &["get", "tasks", &service.name.to_string()]));
    }
    if volume.is_some_and(|volume| volume.backups.last_good.is_some()) {
        let restore = ["volume", "restore", name, "--backup", "latest"];
        remedies.push(advise("If the data is lost, restore its backup:", &restore));
    }
    remedies.push(advise("To go on with what is there now:", &["volume", "use", name, "--node", &node.name]));
    let title = format!("The data of {data} is missing on {}", node.name);
    // Those whose service waits have to learn why, also if the volume is of another stack.
    let stack = service.map(|service| find_service_owner(&service.name, &service.spec));
    let stack = stack.or(volume.map(|volume| find_volume_owner(volume))).unwrap_or_default();
    Some(Problem {
        stack: stack.to_owned(),
        service: service.map(|service| service.name.to_string()).unwrap_or_default(),
        node: node.name.clone(),
        ..create_problem(Kind::DataMissing, name, Severity::Critical, title, &reason, remedies)
    })
}
