//! `wharf apply`: creates or updates the stack of a Compose file.

use super::{
    builds, directories,
    follow::{self, Scope},
    image_names, pin, plan, published,
};
use crate::commands::confirm;
use crate::{cli::Apply, client::Client, failure::Result, output::print_line, registries::Registries};
use std::time::Duration;
use wharf_client::apply::Stack;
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
    let stack = super::project::load_stack(&args.files)?;
    let client = open_client()?;
    let Stack { mut spec, project, completing_services, .. } =
        crate::decryption::decrypt_stack(client, stack).await?;
    client.check_stack_level(&spec).await?;
    let registries = Registries::fetch(client).await?;
    let mut moves = image_names::resolve_image_names(client, &registries, &mut spec, &project).await?;
    // A change of the registry needs no confirmation if this command builds and pushes the image itself.
    moves.retain(|moved| {
        !args.build || project.services.get(&moved.service).is_none_or(|service| service.build.is_none())
    });
    if args.plan {
        image_names::warn_about_moves(&moves);
    } else {
        image_names::confirm_moves(&moves, args.yes).await?;
    }
    if args.build {
        builds::build_images(client, &registries, &mut spec, &project).await?;
    }
    let pin::UnpinnedImages { missing, notes } =
        pin::pin_images(client, &registries, &mut spec, args.resolve_image).await?;
    pin::reject_missing(&missing, &project)?;
    let mut planned = plan::request_plan(client, &mut spec, &completing_services).await?;
    planned.notes.extend(notes);
    plan::print_plan(&spec.name, &planned)?;
    if args.plan {
        return Ok(());
    }
    if has_changes(&planned) {
        confirm("Apply these changes?", args.yes).await?;
    }
    directories::upload_data(client, &spec, &planned.uploads, args.yes).await?;
    let has_directories = spec.project.as_ref().is_some_and(|project| !project.mounts.is_empty());
    let stack = spec.name.clone();
    let scope = Scope::for_stack(&spec);
    let before = follow::record_state(client, &[&stack]).await?;
    client.apply_stack(spec, planned.version).await?;
    if args.detach {
        return print_line(&format!(
            "Stack {stack} is being updated; to follow it: wharf get tasks --stack {stack} -w"
        ));
    }
    follow::wait_until_running(client, &scope, &before, wait_timeout).await?;
    if has_directories {
        directories::print_conflicts(client, &stack).await;
    }
    published::print_published_ports(client, &stack).await?;
    crate::commands::queries::routes::print_stack_routes(client, &stack).await
}
