//! Converts notices: risks for data that are listed beside the problems, but need no attention.

use wharf_model::{DataId, Node, NoticeKind, REBOOT_TOPIC, Volume};
use wharf_problems::{NO_BACKUP_NOTICE, OPEN_REBOOT_NOTICE, advise, advise_constant};
use wharf_proto::v1::{Notice, Remedy};
use wharf_replicated::{
    access::{Action, Rights, find_volume_owner},
    backup::{
        BackupPlace, SET_REPOSITORY_COMMAND, find_backup_obstacle, find_backup_place, find_backup_policy,
        locate_repository,
    },
    notices,
    state::State,
};

use crate::{
    adoption_notices::list_adoption_notices, backup_notices::find_repository_notice,
    task_notices::list_task_notices,
};

/// Largest number of volumes for which one notice offers a backup.
const MAX_OFFERS: usize = 20;

/// Returns the notices that a user may see. `stack` limits them to one stack, unless it is empty.
#[must_use]
pub fn list_notices(state: &State, rights: &Rights, stack: &str) -> Vec<Notice> {
    let convert = |notice: notices::Notice| {
        let Some(id) = notice.id else {
            let remedies = advise_first_backups(state, rights, stack);
            return Notice {
                kind: NO_BACKUP_NOTICE.to_owned(),
                text: notice.text,
                remedies,
                ..Notice::default()
            };
        };
        let word = id.to_string();
        let may_dismiss = rights.allows(Action::Deploy, &notice.stack);
        let remedies = match &id.data {
            DataId::Volume(name) if id.kind == NoticeKind::LeftBehind && may_dismiss => {
                vec![advise("To delete it with its data:", &["volume", "rm", name])]
            }
            _ => Vec::new(),
        };
        Notice {
            remedies,
            kind: id.kind.name().to_owned(),
            dismissal: may_dismiss.then(|| advise("To dismiss this notice:", &["volume", "dismiss", &word])),
            id: word,
            stack: notice.stack,
            text: notice.text,
        }
    };
    let of_data = notices::list_notices(state, rights, stack).into_iter().map(convert);
    let is_whole_cluster = rights.is_admin() && stack.is_empty();
    let of_repository = if is_whole_cluster { find_repository_notice(state) } else { None };
    let of_machines = if is_whole_cluster { find_reboot_notice(state) } else { None };
    let rebooting = state.nodes().filter(|node| is_whole_cluster && node.is_drained_for_reboot());
    let of_adoptions = if rights.is_admin() { list_adoption_notices(state, stack) } else { Vec::new() };
    list_task_notices(state, rights, stack)
        .into_iter()
        .chain(of_repository)
        .chain(rebooting.map(|node| describe_open_reboot(node)))
        .chain(of_machines)
        .chain(of_adoptions)
        .chain(of_data)
        .collect()
}

/// The cluster cannot tell whether the command still runs.
fn describe_open_reboot(node: &Node) -> Notice {
    let name = node.name.as_str();
    let text =
        "If its command was interrupted, repeat that. Or finish only this machine, which may reboot again:";
    Notice {
        kind: OPEN_REBOOT_NOTICE.to_owned(),
        text: format!("the reboot of {name} is not finished, so the node is still drained"),
        remedies: vec![advise(text, &["machine", "reboot", name])],
        ..Notice::default()
    }
}

/// Returns one notice for all machines that need a reboot.
fn find_reboot_notice(state: &State) -> Option<Notice> {
    let nodes = state.nodes().filter(|node| node.description.limitations.contains_key(REBOOT_TOPIC));
    let mut names = Vec::from_iter(nodes.map(|node| node.name.as_str()));
    names.sort_unstable();
    let text = match names.as_slice() {
        [] => return None,
        [name] => format!("{name} needs a reboot for its updates"),
        names => format!("{} need a reboot for their updates", names.join(", ")),
    };
    let remedy = advise("To reboot one machine at a time:", &["machine", "reboot", "--all", "--if-needed"]);
    Some(Notice { kind: "reboot-needed".to_owned(), text, remedies: vec![remedy], ..Notice::default() })
}

/// Returns the remedies for data without a backup: a repository for the cluster, and a backup of each volume
/// that has a repository but no backup in it.
fn advise_first_backups(state: &State, rights: &Rights, stack: &str) -> Vec<Remedy> {
    let is_offered = |volume: &Volume| {
        let owner = find_volume_owner(volume);
        let is_ready = volume.data.is_used() && !volume.removing && !volume.backups.paused;
        (stack.is_empty() || owner == stack)
            && rights.allows(Action::Deploy, owner)
            && is_ready
            && find_backup_obstacle(state, rights, volume).is_none()
            && find_backup_policy(state, volume)
                .is_some_and(|policy| locate_repository(state, &policy, &volume.name).is_some())
            && (volume.backups.last_good.is_none() || find_backup_place(state, volume) != BackupPlace::Here)
    };
    let backups = state
        .volumes()
        .filter(|volume| is_offered(volume))
        .take(MAX_OFFERS)
        .map(|volume| advise(&format!("To save {}:", volume.name), &["volume", "backup", &volume.name]));
    let lacks_repository = rights.is_admin() && state.cluster_repository().is_none();
    let setup = lacks_repository.then(|| advise_constant("To choose a repository:", SET_REPOSITORY_COMMAND));
    setup.into_iter().chain(backups).collect()
}
