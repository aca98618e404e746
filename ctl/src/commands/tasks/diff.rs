//! `wharf diff`: lists the changes to a task's root file system.

use crate::{
    cli::{Diff, Format},
    client::Client,
    failure::Result,
    interact::open_session,
    names, output,
};
use serde_json::json;
use wharf_proto::v1::{self, Interaction, interaction::What, server_frame::Frame};
use wharf_units::text::escape_value;

/// Lists the changes to a task's root file system.
///
/// # Errors
/// If the task does not exist or is not running.
pub(crate) async fn print_changes(client: &Client, args: &Diff) -> Result<()> {
    let target = names::resolve_service_or_task(client, &args.target).await?;
    let mut session =
        open_session(client, Interaction { target, what: Some(What::Diff(v1::Diff {})) }).await?;
    let mut all = Vec::new();
    while let Some(frame) = session.next_frame().await? {
        let Frame::Changes(changes) = frame else { continue };
        for change in changes.changes {
            let path = String::from_utf8_lossy(&change.path).into_owned();
            match args.output {
                Format::Json | Format::Yaml => all.push(json!({ "kind": change.kind, "path": path })),
                Format::Name => output::print_name(&path)?,
                Format::Table | Format::Wide => {
                    output::print_line(&format!("{} {}", change.kind, escape_value(&path)))?;
                }
            }
        }
    }
    match args.output {
        Format::Json | Format::Yaml => output::print_value(&all, args.output),
        Format::Name | Format::Table | Format::Wide => Ok(()),
    }
}
