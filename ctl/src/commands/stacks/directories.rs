//! Steps of `wharf apply` for the writable paths of a project: their existing data, and their conflicts.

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

/// Asks whether the existing data of mounts is to be uploaded, and does that.
///
/// # Errors
/// If the user refuses, or the data cannot be read or stored.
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
        bar.finish_and_clear();
        uploaded?;
        eprintln!(
            "{}",
            sanitize(&format!("uploaded {source} ({}) to volume {volume} on {node}", BinaryBytes(bytes)))
        );
    }
    Ok(())
}

/// Warns about conflicts in writable mounts: files for which the project's new version has not been
/// installed.
pub(super) async fn print_conflicts(client: &Client, stack: &str) {
    // The stack itself runs, and `wharf status` lists the same.
    let volumes = client.get(&select_stack(Kind::Volume, stack.to_owned())).await.unwrap_or_default();
    for problem in into_volumes(volumes).iter().filter_map(wharf_problems::find_conflict_problem) {
        eprintln!(
            "warning: {}",
            sanitize(&format!("{} For the next step: wharf status {stack}", problem.reason))
        );
    }
}
