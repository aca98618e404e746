//! Tells which newer images registries have, for `wharf outdated` and `wharf update STACK`.

use crate::{
    client::Client,
    failure::{Failure, Result},
    output::{advise_wharf, print_line},
};
use std::time::Duration;
use wharf_client::outdated::{Timeouts, describe_missing_answer, describe_new_image};
use wharf_proto::v1::ServiceImages;

/// Longest wait for the images of the services' own tags.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for higher tags, if they are what the user has asked for. A list can have hundreds of pages.
const TAGS_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The same before an update, which only mentions them.
const SHORT_TAGS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the user is told why nothing happens.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// Asks the registries of a stack, or of all stacks if `stack` is empty, and waits for their lists of tags.
///
/// # Errors
/// If the stack does not exist, or a call fails.
pub(crate) async fn check_all_tags(client: &Client, stack: &str) -> Result<Vec<ServiceImages>> {
    let mut rows = Box::pin(client.check_new_images(stack, Timeouts { images: TIMEOUT, tags: TAGS_TIMEOUT }));
    if let Ok(result) = tokio::time::timeout(QUIET_TIME, &mut rows).await {
        return Ok(result?);
    }
    eprintln!("waiting for the registries; a long list of tags can take minutes");
    Ok(rows.await?)
}

/// Asks the registries of a stack for the new images of its tags. Higher tags may still be pending.
///
/// # Errors
/// If the stack does not exist, or a call fails.
pub(crate) async fn check(client: &Client, stack: &str) -> Result<Vec<ServiceImages>> {
    Ok(client.check_new_images(stack, Timeouts { images: TIMEOUT, tags: SHORT_TAGS_TIMEOUT }).await?)
}

/// Prints the new images that an update of the stack takes, and those that it leaves out.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) fn print_new_images(stack: &str, rows: &[ServiceImages]) -> Result<()> {
    for row in rows {
        let (service, notes) = (&row.service, row.notes.join("; "));
        if row.is_installable {
            print_line(&format!("{service}: {}", describe_new_image(row)))?;
        } else if !row.error.is_empty() {
            print_line(&format!("{service} stays as it is, because it could not be checked"))?;
        } else if row.state == "skipped" || !row.new_image.is_empty() {
            print_line(&format!("{service} stays as it is: {notes}"))?;
        }
    }
    if rows.iter().all(|row| row.new_image.is_empty() && row.error.is_empty()) {
        print_line(&format!("The tags of stack {stack} have no new images."))?;
    }
    Ok(())
}

/// Drops the notes about images that an update has installed, which would seem to be about the higher tags.
pub(crate) async fn renew_notes(client: &Client, stack: &str, rows: &mut [ServiceImages]) {
    if !rows.iter().any(|row| row.is_installable && !row.higher_tags.is_empty() && !row.notes.is_empty()) {
        return;
    }
    // The update is complete, so a failure only leaves the earlier notes.
    for present in check(client, stack).await.unwrap_or_default() {
        if present.tags_error.is_empty()
            && let Some(row) = rows.iter_mut().find(|row| row.service == present.service)
        {
            row.notes = present.notes;
        }
    }
}

/// Prints the lines of the Compose file with which services get what an update does not install.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) fn print_lines_to_change(rows: &[ServiceImages]) -> Result<()> {
    let rows =
        Vec::from_iter(rows.iter().filter(|row| !row.file_images.is_empty() || !row.higher_tags.is_empty()));
    let Some(first) = rows.first() else { return Ok(()) };
    let next_step = if first.has_source { "commit it" } else { "apply it" };
    print_line(&format!("\nFor further versions, change these lines in the Compose file, and {next_step}:"))?;
    for row in rows {
        let name = row.service.split_once('/').map_or(row.service.as_str(), |(_, name)| name);
        print_line(&format!("  {name}:"))?;
        for (index, image) in row.file_images.iter().enumerate() {
            print_line(&format!("    {}image: {image}", if index == 0 { "" } else { "# or " }))?;
        }
        for note in &row.notes {
            print_line(&format!("    # {note}"))?;
        }
    }
    Ok(())
}

/// Fails if a registry has not answered, so that a script does not take its services for up to date.
///
/// # Errors
/// With the reason for each service.
pub(crate) fn require_answers(rows: &[ServiceImages]) -> Result<()> {
    let describe =
        |row: &ServiceImages| Some(format!("{} was {}", row.service, describe_missing_answer(row)?));
    let lines = Vec::from_iter(rows.iter().filter_map(describe));
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{}\ntry again later, or check the names of the images, and the logins: {}",
        lines.join("\n"),
        advise_wharf(["registry", "ls"])
    )))
}
