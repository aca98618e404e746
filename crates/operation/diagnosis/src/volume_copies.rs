//! Problems of volumes that wait until a person chooses one of their copies.

use wharf_model::{CopyRole, NodeState, Volume, ids::Timestamp};
use wharf_problems::{Kind, Severity, advise, advise_on_machine, create_problem, offer_node_removal};
use wharf_proto::{
    remedies::RemedyKind,
    v1::{Problem, Remedy},
};
use wharf_replicated::state::{KnownCopy, State};
use wharf_units::CommandLine;

/// Largest number of copies that a problem names.
const MAX_NAMED_COPIES: usize = 5;

/// Returns a problem if the volume does not go on by itself, although a copy of it is known: its node has
/// older data than that copy, or its node is lost and no standby can take over.
pub(crate) fn find_waiting_choice(state: &State, volume: &Volume, now: Timestamp) -> Option<Problem> {
    if let Some(problem) = find_missing_data(state, volume, now) {
        return Some(problem);
    }
    if !volume.data.has_reported_copies() || volume.removing {
        return None;
    }
    let name = &volume.name;
    let create = |title: String, reason: String, remedies| {
        Some(create_problem(Kind::FailoverWaiting, name, Severity::Critical, title, &reason, remedies))
    };
    if let Some(newer) = state.find_newer_copy(volume) {
        // A person has chosen, and the standby takes over when the lease has ended.
        let forced = volume.standby.as_ref().filter(|record| record.is_forced);
        let unit = forced.and_then(|record| state.find_standby_unit(&record.order.unit));
        if unit.is_some_and(|unit| unit.check_promotable(state).is_ok()) {
            return None;
        }
        let copies = state.list_copies(volume);
        let older = copies.iter().find(|copy| copy.snapshot.is_empty() && copy.role != CopyRole::Standby)?;
        let reason = format!(
            "The data on {} is older than the copy on {}. The tasks wait until you choose one. The other is kept.",
            older.describe(now),
            newer.describe(now)
        );
        let mut remedies = Vec::new();
        if newer.node.status.state != NodeState::Ready {
            let text =
                format!("For the later data, first bring {} back. On its machine, check:", newer.node.name);
            remedies.push(advise_on_machine(&text, &["systemctl", "status", "wharf-agent"]));
        }
        remedies.push(Remedy::new("To go on with the later data:", &create_use_command(name, &newer)));
        remedies.push(Remedy::new(
            "To go on with the older data:",
            &create_use_command(name, older).arg("--force"),
        ));
        return create(format!("Volume {name} has later data on {}", newer.node.name), reason, remedies);
    }
    let copy = find_former_copy(state, volume)?;
    let home = volume.data.list_homes().find_map(|id| state.node(id));
    let is_stranded = match home {
        Some(home) => home.status.state == NodeState::Down && volume.spec.standby.is_some(),
        None => state.nodes_with_volume_data(name).next().is_none(),
    };
    if !is_stranded || state.services_using_volume(name).is_empty() {
        return None;
    }
    let mut remedies = Vec::new();
    if let Some(home) = home {
        let text = format!("To lose nothing, bring {} back. On its machine, check:", home.name);
        remedies.push(advise_on_machine(&text, &["systemctl", "status", "wharf-agent"]));
        remedies.push(offer_node_removal(&home.name));
    }
    remedies.push(Remedy::new("Start from the copy:", &create_use_command(name, &copy)));
    let reason =
        format!("Its node is lost, and no standby can take over. There is a copy on {}.", copy.describe(now));
    create(format!("The failover of {name} waits"), reason, remedies)
}

/// Returns a problem if the data of a volume has vanished on its node.
pub(crate) fn find_missing_data(state: &State, volume: &Volume, now: Timestamp) -> Option<Problem> {
    let mut vanished = volume.data.list_missing().filter(|id| volume.data.has_vanished_on(*id));
    let node = vanished.find_map(|id| state.node(id)).filter(|_| !volume.removing)?;
    let name = &volume.name;
    let mut copies = state.list_copies(volume);
    // Each node of a global service has other data.
    copies.retain(|copy| copy.role != CopyRole::Live);
    let mut named = Vec::from_iter(copies.iter().take(MAX_NAMED_COPIES).map(|copy| copy.describe(now)));
    let text =
        format!("If its disk is only not mounted, the tasks start when it is. On {}, check:", node.name);
    let mut remedies = vec![advise_on_machine(&text, &["findmnt"])];
    remedies.extend(
        copies
            .first()
            .map(|copy| Remedy::new("To start from the best copy:", &create_use_command(name, copy))),
    );
    if volume.backups.last_good.is_some() {
        named.push("a backup".to_owned());
        remedies.push(advise("To restore its backup:", &["volume", "restore", name, "--backup", "latest"]));
    }
    let empty_start = CommandLine::wharf(["volume", "use", &name[..], "--node", &node.name[..]]);
    let force = state.needs_forced_empty_start(volume).then_some("--force");
    remedies.push(Remedy::new("To start with an empty volume:", &empty_start.args(force)));
    let known = if named.is_empty() { "none".to_owned() } else { named.join(", ") };
    let reason = format!("Its directory has vanished, so no task starts with it. Known copies: {known}.");
    let title = format!("The data of volume {name} is missing on {}", node.name);
    Some(create_problem(Kind::FailoverWaiting, name, Severity::Critical, title, &reason, remedies))
}

/// Returns the command that starts the volume `name` from a copy.
pub(crate) fn create_use_command(name: &str, copy: &KnownCopy<'_>) -> CommandLine {
    let command = CommandLine::wharf(["volume", "use", name, "--node", copy.node.name.as_str()]);
    if copy.snapshot.is_empty() { command } else { command.args(["--snapshot", copy.snapshot]) }
}

/// Returns the best copy of a volume apart from its nodes, unless that is the copy of a standby.
fn find_former_copy<'a>(state: &'a State, volume: &'a Volume) -> Option<KnownCopy<'a>> {
    state.find_spare_copy(volume).filter(|copy| copy.role == CopyRole::Former)
}

/// Names a copy of the volume `name` in the problem of a service that has lost the volume's node. It replaces
/// the advice to start empty.
pub(crate) fn advise_spare_copy(problem: &mut Problem, state: &State, name: &str, now: Timestamp) {
    let Some(copy) = state.volume(name).and_then(|volume| state.find_spare_copy(volume)) else { return };
    problem.remedies.retain(|remedy| remedy.kind() != RemedyKind::GiveUpData);
    let text = format!("To start from the copy on {}:", copy.describe(now));
    problem.remedies.push(Remedy::new(text, &create_use_command(name, &copy)));
}
