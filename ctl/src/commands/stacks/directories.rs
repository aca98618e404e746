//! Steps of `wharf apply` for writable bind mounts with relative paths, such as `./data`. The cluster keeps
//! such a mount in a volume. These steps upload the data that the path already has on this machine, and
//! report conflicts after an update.

use crate::{
    client::{Client, into_volumes},
    commands::confirm,
    failure::{Failure, Result},
    names::select_stack,
    output::sanitize,
};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use wharf_client::project::Upload;
use wharf_proto::v1::{Kind, PlannedUpload, StackSpec};

/// Asks for confirmation of all uploads that the plan lists, and then performs them. So a refusal leaves
/// nothing half done.
///
/// # Errors
/// If no node can take the data, the user refuses, or the data cannot be read or stored.
pub(super) async fn upload_data(
    client: &Client,
    spec: &StackSpec,
    planned: &[PlannedUpload],
    yes: bool,
) -> Result<()> {
    let uploads = Upload::list_all(spec, planned)?;
    for upload in &uploads {
        let PlannedUpload { source, node, .. } = &upload.planned;
        if node.is_empty() {
            return Err(Failure::failed(sanitize(&format!(
                "no node can take the data of {source}; nothing was changed"
            ))));
        }
        let question = format!(
            "Upload {source} ({}) to {node}? Nothing may write there meanwhile.",
            BinaryBytes(upload.bytes)
        );
        confirm(&sanitize(&question), yes).await?;
    }
    for upload in uploads {
        let PlannedUpload { source, volume, node, .. } = upload.planned.clone();
        let bytes = upload.bytes;
        let style = ProgressStyle::with_template("{msg} [{bar:24}] {bytes}/{total_bytes} {eta}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
        let bar =
            ProgressBar::new(bytes).with_style(style).with_message(sanitize(&format!("uploading {source}")));
        let shown = bar.clone();
        let uploaded = client.upload_directory(spec, upload, move |bytes| shown.inc(bytes)).await;
        // The bar is cleared before an error is returned, so that it does not stay above the message.
        bar.finish_and_clear();
        uploaded?;
        eprintln!(
            "{}",
            sanitize(&format!("uploaded {source} ({}) to volume {volume} on {node}", BinaryBytes(bytes)))
        );
    }
    Ok(())
}

/// Warns about conflicts in writable mounts: files that both the user and a container have changed, so that
/// the user's new version was not installed.
pub(super) async fn print_conflicts(client: &Client, stack: &str) {
    // An error is ignored, because the stack already runs, and `wharf status` lists the same conflicts.
    let volumes = client.get(&select_stack(Kind::Volume, stack.to_owned())).await.unwrap_or_default();
    for problem in into_volumes(volumes).iter().filter_map(wharf_problems::find_conflict_problem) {
        eprintln!(
            "warning: {}",
            sanitize(&format!("{} For the next step: wharf status {stack}", problem.reason))
        );
    }
}
