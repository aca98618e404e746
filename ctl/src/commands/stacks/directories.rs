//! Steps of `wharf apply` for writable bind mounts with relative paths, such as `./data`. The cluster keeps
//! such a mount in a volume. These steps use the path itself if this machine is a node, or else upload the
//! data that it already has, and report conflicts after an update.

use crate::{
    client::{Client, into_volumes},
    commands::confirm,
    failure::{Failure, Result},
    names::select_stack,
    output::sanitize,
};
use indicatif::{ProgressBar, ProgressStyle};
use wharf_client::project::Upload;
use wharf_proto::v1::{
    Kind, LocateDirectoryResponse, PlanStackResponse, PlannedNote, PlannedUpload, StackSpec,
};
use wharf_units::format_bytes;

/// If this machine is a node, changes `spec` and its `plan` so that new volumes use the project's directories
/// in place. The plan warns about each directory that remains a copy there.
///
/// # Errors
/// If a request fails.
pub(super) async fn use_in_place(
    client: &Client,
    spec: &mut StackSpec,
    plan: &mut PlanStackResponse,
    completing_services: &[String],
) -> Result<()> {
    let count_unplaced = |plan: &PlanStackResponse| {
        plan.unplaced.iter().filter(|failure| !failure.waits_only_for_dependency()).count()
    };
    let mut warnings = Vec::new();
    let directories = [plan.uploads.clone(), plan.copied_directories.clone()].concat();
    for directory in &directories {
        let LocateDirectoryResponse { node, mut obstacle } = client.locate_directory(spec, directory).await?;
        let source = &directory.source;
        if !node.is_empty() {
            // Each directory is tried alone, so that a service for another node affects only its own.
            let mut located = spec.clone();
            let offers = located.project.iter_mut().flat_map(|project| &mut project.mounts);
            for offer in offers.filter(|offer| offer.source == *source) {
                offer.node.clone_from(&node);
            }
            let in_place = client.plan_stack(&located, completing_services).await?;
            if count_unplaced(&in_place) <= count_unplaced(plan) {
                *spec = located;
                *plan = in_place;
                continue;
            }
            obstacle = format!("its tasks cannot run on {node}");
        }
        let mut offers = spec.project.iter().flat_map(|project| &project.mounts);
        if !obstacle.is_empty()
            && let Some(offer) = offers.find(|offer| offer.source == *source)
        {
            warnings.push(PlannedNote {
                service: format!("{}/{}", spec.name, offer.service),
                text: format!("{source} is a copy, not the directory on this machine, because {obstacle}"),
                is_warning: true,
            });
        }
    }
    plan.notes.extend(warnings);
    Ok(())
}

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
            format_bytes(upload.bytes)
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
            sanitize(&format!("uploaded {source} ({}) to volume {volume} on {node}", format_bytes(bytes)))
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
