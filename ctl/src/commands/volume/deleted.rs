//! Lists deleted volumes, brings them back, and erases them.

use crate::{
    cli::{Format, ListArgs},
    client::{Client, into_volumes, list_request, request_id},
    failure::{Failure, Result},
    output::{
        Table, advise_wharf, print_items, print_line, print_name, print_value, serialize_item,
        time::format_age,
    },
};
use wharf_client::removals::list_deleted_volumes;
use wharf_proto::v1::{DeletedVolume, EraseVolumeRequest, Kind, UndeleteVolumeRequest};

pub(super) async fn list(client: &Client, stack: Option<String>, args: &ListArgs) -> Result<()> {
    let volumes = list_deleted_volumes(client, &stack.unwrap_or_default()).await?;
    print_items(volumes, args, serialize_item, |volumes, format| match format {
        Format::Json | Format::Yaml => print_value(&volumes, format),
        Format::Name => volumes.iter().try_for_each(|volume| print_name(&volume.id)),
        Format::Table | Format::Wide if volumes.is_empty() => {
            eprintln!("there are no deleted volumes");
            Ok(())
        }
        Format::Table | Format::Wide => {
            let mut table = Table::new(&["ID", "NAME", "STACK", "NODES", "DELETED"]);
            for DeletedVolume { id, name, stack, deleted, nodes } in volumes {
                table.add_row(vec![id, name, stack, nodes.join(","), format!("{} ago", format_age(deleted))]);
            }
            print_line(table.render().trim_end())
        }
    })
}

/// Returns the deleted volume with this id or name, if there is one.
///
/// # Errors
/// If several have the name. The latest is often the empty successor of the one that the user wants.
fn select<'a>(volumes: &'a [DeletedVolume], word: &str) -> Result<Option<&'a DeletedVolume>> {
    let named = Vec::from_iter(volumes.iter().filter(|volume| volume.id == word || volume.name == word));
    if named.len() > 1 {
        let describe =
            |volume: &&DeletedVolume| format!("{} (deleted {} ago)", volume.id, format_age(volume.deleted));
        let choices = Vec::from_iter(named.iter().map(describe)).join(", ");
        return Err(Failure::conflict(format!(
            "several deleted volumes had the name {word}; give an ID: {choices}"
        )));
    }
    Ok(named.first().copied())
}

pub(super) async fn undelete(client: &Client, words: &[String], new_name: Option<String>) -> Result<()> {
    if new_name.is_some() && words.len() > 1 {
        return Err(Failure::usage("--as names one volume; undelete the others with commands of their own"));
    }
    let volumes = list_deleted_volumes(client, /* stack */ "").await?;
    let mut selected = Vec::new();
    for word in words {
        selected.push(select(&volumes, word)?.ok_or_else(|| {
            let list_command = advise_wharf(["volume", "ls", "--deleted"]);
            Failure::not_found(format!("there is no deleted volume {word}; to list them: {list_command}"))
        })?);
    }
    for volume in selected {
        let request = UndeleteVolumeRequest {
            request_id: request_id(),
            id: volume.id.clone(),
            name: volume.name.clone(),
            new_name: new_name.clone().unwrap_or_default(),
        };
        client.write(request, async |mut api, request| api.undelete_volume(request).await).await?;
        let renamed = new_name.as_ref().map(|name| format!(" as {name}")).unwrap_or_default();
        print_line(&format!("volume {} undeleted{renamed}", volume.name))?;
    }
    Ok(())
}

/// Takes the words that stand for deleted volumes out of `words`, and returns these volumes. The name of an
/// existing volume stands only for that one, because a user may erase it to bring its predecessor back.
pub(super) async fn take_deleted(client: &Client, words: &mut Vec<String>) -> Result<Vec<DeletedVolume>> {
    let existing = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    let exists = |word: &String| existing.iter().any(|volume| volume.name == *word);
    if words.iter().all(exists) {
        return Ok(Vec::new());
    }
    let volumes = list_deleted_volumes(client, /* stack */ "").await?;
    let mut selected = Vec::new();
    for word in std::mem::take(words) {
        let found = if exists(&word) { None } else { select(&volumes, &word)? };
        match found {
            Some(volume) => selected.push(volume.clone()),
            None => words.push(word),
        }
    }
    Ok(selected)
}

/// Prints what is lost with deleted volumes.
pub(super) fn report_erasure(volumes: &[DeletedVolume]) {
    for volume in volumes {
        let age = format_age(volume.deleted);
        eprintln!("volume {} was deleted {age} ago, and cannot be brought back after this", volume.name);
    }
}

pub(super) async fn erase(client: &Client, volumes: &[DeletedVolume]) -> Result<()> {
    for DeletedVolume { id, name, .. } in volumes {
        let request = EraseVolumeRequest { request_id: request_id(), id: id.clone(), name: name.clone() };
        client.write(request, async |mut api, request| api.erase_volume(request).await).await?;
        print_line(&format!("deleted volume {name} erased"))?;
    }
    Ok(())
}
