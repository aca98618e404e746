//! Reports backups that are paused, and repositories that have failed a check.

use crate::{
    client::{Client, into_volumes, list_request},
    output::advise_wharf,
};
use wharf_proto::v1::{Kind, Volume};
use wharf_replicated::backup::describe_pause;

/// Prints a line to standard error if the backups of a volume are paused, or if its repository has failed a
/// check.
pub(crate) fn print_backup_trouble(volume: &Volume) {
    let name = &volume.name;
    if volume.backups_paused {
        eprintln!("the backups of {name} are paused: {}", describe_pause(name));
    }
    // The check only matters while a stack still declares these backups.
    if let Some(check) = &volume.repository_check
        && volume.backups_declared
        && !check.message.is_empty()
    {
        let advice = format!("to check it again: {}", advise_wharf(["volume", "check", name]));
        eprintln!("the repository of {name} has failed its check: {}; {advice}", check.message);
    }
}

/// Fetches the named volumes after a command has changed them, and calls [`print_backup_trouble`] for each.
pub(crate) async fn report_backup_trouble(client: &Client, names: &[String]) {
    // An error is ignored, because the command itself was successful.
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await.unwrap_or_default());
    volumes.iter().filter(|volume| names.contains(&volume.name)).for_each(print_backup_trouble);
}
