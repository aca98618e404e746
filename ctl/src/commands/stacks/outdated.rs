//! `wharf outdated`: lists the services for which registries have newer images.

use crate::{
    cli::{Format, Outdated},
    client::Client,
    failure::Result,
    output::{Table, advise_wharf, print_line, print_name, print_value, strip_digest},
    steps::stacks::new_images::{check_all_tags, require_answers},
};
use std::collections::BTreeSet;
use wharf_client::outdated::describe_new_image;
use wharf_proto::v1::ServiceImages;

/// Lists the services with their newer images.
///
/// # Errors
/// If a registry has not answered. The list is printed first.
pub(crate) async fn list(client: &Client, args: &Outdated) -> Result<()> {
    let rows =
        check_all_tags(client, args.stack.as_deref().unwrap_or_default().trim_end_matches('/')).await?;
    match args.output {
        Format::Json | Format::Yaml => print_value(&rows, args.output)?,
        Format::Name => {
            rows.iter().filter(|row| row.state == "outdated").try_for_each(|row| print_name(&row.service))?;
        }
        Format::Table | Format::Wide => print_table(&rows)?,
    }
    require_answers(&rows)
}

fn print_table(rows: &[ServiceImages]) -> Result<()> {
    if rows.is_empty() {
        return print_line("There are no services.");
    }
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let mut table = Table::new(&["SERVICE", "IMAGE", "SAME TAG", "HIGHER TAGS", "NOTE"]);
    for row in rows {
        let same_tag = match describe_new_image(row) {
            _ if !row.error.is_empty() => "unknown".to_owned(),
            text if text.is_empty() && row.state != "skipped" => "up to date".to_owned(),
            text => or_dash(text),
        };
        let higher = if row.tags_error.is_empty() {
            or_dash(row.higher_tags.join(", "))
        } else {
            "unknown".to_owned()
        };
        let image = strip_digest(&row.image).to_owned();
        table.add_row(vec![row.service.clone(), image, same_tag, higher, row.notes.join("; ")]);
    }
    print_line(table.render().trim_end())?;
    let offered = rows.iter().filter(|row| row.is_installable);
    let stacks: BTreeSet<&str> = offered.filter_map(|row| Some(row.service.split_once('/')?.0)).collect();
    if !stacks.is_empty() {
        print_line("\nTo install the new images of the same tags:")?;
    }
    for stack in stacks {
        print_line(&format!("  {}", advise_wharf(["update", stack])))?;
    }
    if rows.iter().any(|row| !row.higher_tags.is_empty()) {
        print_line("\nFor a higher tag, change the image in the Compose file.")?;
    }
    Ok(())
}
