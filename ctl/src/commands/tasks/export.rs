//! `wharf export`: writes the root file system of a task as a tar archive.

use crate::{
    cli::Export,
    client::Client,
    failure::{Failure, Result},
    interact::open_session,
    names,
};
use std::io::{IsTerminal, Write, stdout};
use wharf_proto::v1::{self, Interaction, interaction::What, server_frame::Frame};

/// Writes a task's root file system as an archive. An incomplete file is removed.
///
/// # Errors
/// If the task does not exist or is not running, or the archive cannot be written.
pub(crate) async fn export(client: &Client, args: Export) -> Result<()> {
    if args.output.is_none() && stdout().is_terminal() {
        return Err(Failure::usage(
            "cannot write an archive to a terminal: use -o FILE or redirect the output",
        ));
    }
    let target = names::resolve_service_or_task(client, &args.target).await?;
    let what = Some(What::Export(v1::Export {}));
    let mut session = open_session(client, Interaction { target, what }).await?;
    let Some(path) = args.output else { return session.print_output().await };
    // Write to a temporary file beside the target, which is only renamed when the archive is complete.
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let mut file = tempfile::NamedTempFile::new_in(directory.unwrap_or(std::path::Path::new(".")))?;
    while let Some(frame) = session.next_frame().await? {
        if let Frame::Output(bytes) = frame {
            file = tokio::task::spawn_blocking(move || file.write_all(&bytes).map(|()| file)).await??;
        }
    }
    file.persist(&path)
        .map_err(|error| Failure::failed(format!("cannot write {}: {}", path.display(), error.error)))?;
    Ok(())
}
