//! `wharf apply`: creates or updates the stack of a Compose file.
//!
//! 1. Load the Compose files (the *project*), decrypt their secrets, and convert them to a spec.
//! 2. Add a registry to each image name, build the images with `--build`, and pin each image to a digest.
//! 3. Show the plan, and ask for confirmation.
//! 4. Upload the existing data of bind mounts, and apply the spec.
//! 5. Wait until the tasks run, and print where they can be reached.

use super::{
    builds, directories,
    follow::{self, Scope},
    image_names, permits, pin, plan, published, standby_restarts,
};
use crate::commands::confirm;
use crate::{
    cli::Apply,
    client::Client,
    failure::Result,
    output::{advise_wharf, print_line, set_advice_project},
    registries::Registries,
};
use std::time::Duration;
use wharf_client::{apply::Stack, plan::PlannedStack};
use wharf_proto::plans::has_changes;

/// Creates or updates a stack from its Compose files, and waits until its tasks run.
///
/// # Errors
/// If the files are invalid, the cluster rejects the stack, or tasks fail.
pub(crate) async fn apply<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    args: Apply,
    wait_timeout: Duration,
) -> Result<()> {
    set_advice_project(&args.files);
    let stack = super::project::load_stack(&args.files)?;
    let client = open_client()?;
    let Stack { mut spec, project, intent, .. } = crate::decryption::decrypt_stack(client, stack).await?;
    // Older controllers would silently ignore settings that they do not know.
    client.check_stack_level(&spec).await?;
    let registries = Registries::fetch(client).await?;
    // A move means that an image name without a registry now leads to another registry than before.
    let mut moves =
        image_names::resolve_image_names(client, &registries, &mut spec, &project, args.build).await?;
    // A build pushes its image, so a mere plan only builds on request.
    let to_build = if args.plan && !args.build { None } else { builds::select_builds(&project, args.build) };
    // A move needs no confirmation if this command builds and pushes the image itself.
    let is_built_now = |name: &String| {
        to_build
            .as_ref()
            .and_then(|built| built.services.get(name))
            .is_some_and(|service| service.build.is_some())
    };
    moves.retain(|moved| !is_built_now(&moved.service));
    if args.plan {
        image_names::warn_about_moves(&moves);
    } else {
        image_names::confirm_moves(&moves, args.yes).await?;
    }
    if let Some(to_build) = &to_build {
        permits::check_before_builds(client, &registries, &spec, to_build).await?;
        builds::build_images(client, &registries, &mut spec, to_build).await?;
    }
    let pin::UnpinnedImages { missing, notes } =
        pin::pin_stack(client, &registries, &mut spec, args.resolve_image).await?;
    pin::reject_missing(&missing, &project)?;
    spec.skips_point = args.no_restore_point;
    let intent = plan::add_choices(intent, args.resolve_image, args.build);
    let PlannedStack { mut spec, plan: mut planned } =
        directories::plan_in_place(client, &spec, &intent, args.show_values).await?;
    planned.notes.extend(notes);
    plan::print_plan(&spec.name, &planned)?;
    if args.plan {
        return Ok(());
    }
    plan::check_losses(&planned, args.accept_loss)?;
    if has_changes(&planned) {
        confirm("Apply these changes?", args.yes).await?;
    }
    wharf_client::project::create_directories(&spec, &planned.missing_directories)?;
    directories::upload_data(client, &mut spec, &planned.uploads, args.yes).await?;
    let has_directories = spec.project.as_ref().is_some_and(|project| !project.mounts.is_empty());
    let stack = spec.name.clone();
    let scope = Scope::for_stack(&spec);
    // Record the state before the change, so that the wait ignores earlier failures.
    let before = follow::record_state(client, &[&stack]).await?;
    let restarting = standby_restarts::list_affected_tasks(client, &stack, &planned).await?;
    client.apply_stack_with(spec, planned.version, args.accept_loss).await?;
    if args.detach {
        return print_line(&format!(
            "Stack {stack} is being updated; to follow it: {}",
            advise_wharf(["get", "tasks", "--stack", &stack, "-w"])
        ));
    }
    follow::wait_until_running(client, &scope, &before, wait_timeout).await?;
    standby_restarts::wait_for_restarts(client, &stack, &scope, &restarting, wait_timeout).await?;
    if has_directories {
        directories::print_conflicts(client, &stack).await;
    }
    published::print_published_ports(client, &stack).await?;
    crate::commands::queries::routes::print_stack_routes(client, &stack).await
}
