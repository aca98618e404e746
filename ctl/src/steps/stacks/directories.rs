//! Steps of `wharf apply` for writable bind mounts with relative paths, such as `./data`. The cluster keeps
//! such a mount in a volume. These steps use the path itself if this machine is a node, or else upload the
//! data that it already has, and report conflicts after an update.

use crate::{
    client::{Client, into_volumes},
    failure::{Failure, Result},
    names::select_stack,
    output::advise_wharf,
    prompts::confirm,
};
use indicatif::{ProgressBar, ProgressStyle};
use std::collections::{BTreeMap, BTreeSet};
use wharf_client::{
    plan::PlannedStack,
    project::{Upload, add_data_digests},
};
use wharf_proto::{
    remarks::NoteKind,
    v1::{
        Kind, LocateDirectoryResponse, PlanIntent, PlanStackResponse, PlannedNote, PlannedUpload, StackSpec,
    },
};
use wharf_replicated::directories::find_inner_path;
use wharf_units::{
    format_bytes,
    text::{clean_message_line, escape_value},
};

/// Returns the plan of a stack. If this machine is a node, new volumes use the project's directories in
/// place, and the plan warns about each directory that remains a copy there.
///
/// # Errors
/// If a request fails.
pub(crate) async fn plan_in_place(
    client: &Client,
    spec: &StackSpec,
    intent: &PlanIntent,
    show_values: bool,
) -> Result<PlannedStack> {
    let mut planned = client.plan_stack(spec, intent, show_values).await?;
    // Only this machine can tell which node has a directory. Both maps have sources as keys.
    let mut nodes: BTreeMap<String, String> = BTreeMap::new();
    let mut obstacles: BTreeMap<String, String> = BTreeMap::new();
    for directory in planned.plan.uploads.iter().chain(&planned.plan.copied_directories) {
        let LocateDirectoryResponse { node, obstacle } = client.locate_directory(spec, directory).await?;
        if !node.is_empty() {
            nodes.insert(directory.source.clone(), node);
        } else if !obstacle.is_empty() {
            obstacles.insert(directory.source.clone(), obstacle);
        }
    }
    for directory in &planned.plan.moved_directories {
        let node = client.locate_directory(spec, directory).await?.node;
        if !node.is_empty() {
            nodes.insert(directory.source.clone(), node);
        }
    }
    // One plan for all directories names the services that cannot run here, so the next one is usually final.
    while !nodes.is_empty() {
        let in_place = client.plan_stack(&locate_offers(spec, &nodes), intent, show_values).await?;
        let stranded = &list_unplaced(&in_place.plan) - &list_unplaced(&planned.plan);
        if stranded.is_empty() {
            planned = in_place;
            break;
        }
        for source in choose_copies(spec, &nodes, &stranded) {
            if let Some(node) = nodes.remove(&source) {
                obstacles.insert(source, format!("its tasks cannot run on {node}"));
            }
        }
    }
    // A path within a directory that stays in place is a part of it.
    obstacles.retain(|source, _| !nodes.keys().any(|outer| find_inner_path(outer, source).is_some()));
    for (source, obstacle) in obstacles {
        let mut offers = spec.project.iter().flat_map(|project| &project.mounts);
        if let Some(offer) = offers.find(|offer| offer.source == source) {
            let text = format!("{source} is a copy, not the directory on this machine, because {obstacle}");
            let service = format!("{}/{}", spec.name, offer.service);
            planned.plan.notes.push(PlannedNote::warning(NoteKind::Files, service, text));
        }
    }
    Ok(planned)
}

/// Returns a spec in which each source in `nodes` is used in place on its node.
fn locate_offers(spec: &StackSpec, nodes: &BTreeMap<String, String>) -> StackSpec {
    let mut located = spec.clone();
    for offer in located.project.iter_mut().flat_map(|project| &mut project.mounts) {
        if let Some(node) = nodes.get(&offer.source) {
            offer.node.clone_from(node);
        }
    }
    located
}

/// Returns the full names of the services for whose tasks a plan has no node.
fn list_unplaced(plan: &PlanStackResponse) -> BTreeSet<String> {
    let failures = plan.unplaced.iter().filter(|failure| !failure.awaits_dependency);
    failures.map(|failure| failure.service.clone()).collect()
}

/// Returns the sources in `nodes` that the `stranded` services mount. If they mount none, another service has
/// taken their capacity or binds them to its node, and all sources are returned.
fn choose_copies(
    spec: &StackSpec,
    nodes: &BTreeMap<String, String>,
    stranded: &BTreeSet<String>,
) -> Vec<String> {
    let offers = spec.project.iter().flat_map(|project| &project.mounts);
    let offers =
        Vec::from_iter(offers.filter(|offer| stranded.contains(&format!("{}/{}", spec.name, offer.service))));
    let is_mounted =
        |source: &&String| offers.iter().any(|offer| find_inner_path(source, &offer.source).is_some());
    let mounted = Vec::from_iter(nodes.keys().filter(is_mounted).cloned());
    if mounted.is_empty() { nodes.keys().cloned().collect() } else { mounted }
}

/// Asks for confirmation of all uploads that the plan lists, and then performs them. So a refusal leaves
/// nothing half done. `spec` gets the digests of their sources.
///
/// # Errors
/// If no node can take the data, the user refuses, or the data cannot be read or stored.
pub(super) async fn upload_data(
    client: &Client,
    spec: &mut StackSpec,
    planned: &[PlannedUpload],
    yes: bool,
) -> Result<()> {
    let uploads = Upload::list_all(spec, planned)?;
    for upload in &uploads {
        let PlannedUpload { source, node, .. } = &upload.planned;
        if node.is_empty() {
            let source = escape_value(source);
            return Err(Failure::failed(format!(
                "no node can take the data of {source}; nothing was changed"
            )));
        }
        let question = format!(
            "Upload {source} ({}) to {node}? Nothing may write there meanwhile.",
            format_bytes(upload.bytes)
        );
        confirm(&clean_message_line(&question), yes).await?;
    }
    add_data_digests(spec, &Vec::from_iter(planned.iter().map(|upload| upload.source.clone()))).await?;
    for upload in uploads {
        let PlannedUpload { source, volume, node, .. } = upload.planned.clone();
        let (source, bytes) = (escape_value(&source), upload.bytes);
        let style = ProgressStyle::with_template("{msg} [{bar:24}] {bytes}/{total_bytes} {eta}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
        let bar = ProgressBar::new(bytes).with_style(style).with_message(format!("uploading {source}"));
        let shown = bar.clone();
        let uploaded = client.upload_directory(spec, upload, move |bytes| shown.inc(bytes)).await;
        // The bar is cleared before an error is returned, so that it does not stay above the message.
        bar.finish_and_clear();
        uploaded?;
        eprintln!("uploaded {source} ({}) to volume {volume} on {node}", format_bytes(bytes));
    }
    Ok(())
}

/// Warns about conflicts in writable mounts: files that both the user and a container have changed, so that
/// the user's new version was not installed.
pub(super) async fn print_conflicts(client: &Client, stack: &str) {
    // An error is ignored, because the stack already runs, and `wharf status` lists the same conflicts.
    let volumes = client.get(&select_stack(Kind::Volume, stack.to_owned())).await.unwrap_or_default();
    for problem in into_volumes(volumes).iter().filter_map(wharf_problems::find_conflict_problem) {
        let reason = clean_message_line(&problem.reason);
        eprintln!("warning: {reason} For the next step: {}", advise_wharf(["status", stack]));
    }
}
