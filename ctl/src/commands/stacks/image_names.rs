//! Full image names of a stack: `wharf apply` and `wharf plan` add a registry to image names that have none.

use super::pin::LocalResolver;
use crate::{
    client::Client,
    commands::confirm,
    failure::{Failure, Result},
    output::sanitize,
    registries::Registries,
};
use std::{
    collections::BTreeSet,
    io::{IsTerminal, stdin},
};
use wharf_client::images::{
    CurrentImages, Image, ImageProblem, PreferredRegistry, ShortNames, list_images, qualify_images,
};
use wharf_compose::Project;
use wharf_proto::v1::StackSpec;

/// Replaces the stack's image names by full names. The client's context, which contains its settings for a
/// cluster, can name a registry. An image name without a registry refers to this one if the stack builds the
/// image, if one of the stack's services already uses it from there, or if that registry has it. Otherwise,
/// it refers to the cluster's default registry. Returns the services whose image moves to another registry by
/// that.
///
/// # Errors
/// If an image name is invalid, or a request fails.
pub(crate) async fn resolve_image_names(
    client: &Client,
    registries: &Registries,
    spec: &mut StackSpec,
    project: &Project,
) -> Result<Vec<ImageProblem>> {
    let short_names = ShortNames::find(spec);
    // Services without a build section may also use the images that the stack builds.
    let mut built = BTreeSet::new();
    for Image { service, container } in list_images(spec) {
        if project.services.get(service).is_some_and(|service| service.build.is_some()) {
            built.extend(registries.name_in_context(client, &container.image));
            container.image = registries.resolve_target(client, &container.image)?.to_string();
        }
    }
    let default_registry = registries.default_registry();
    let current = CurrentImages::fetch(client, &spec.name).await?;
    if let Some(host) = &client.registry {
        let preferred = PreferredRegistry { host, default_registry, built };
        let problems =
            preferred.apply(list_images(spec), &current, &LocalResolver { client, registries }).await;
        let mut warned = BTreeSet::new();
        for problem in &problems {
            let in_context = &problem.image;
            let image = in_context.strip_prefix(&format!("{host}/")).unwrap_or(in_context);
            if problem.is_error {
                return Err(registries.describe_failed_check(image, host, &problem.cause));
            } else if warned.insert(image) {
                let qualified = registries.qualify_image(image);
                eprintln!("warning: cannot check for {in_context}, so its services stay with {qualified}");
            }
        }
    }
    qualify_images(list_images(spec), default_registry);
    Ok(short_names.list_moves(spec, &current, registries.list()))
}

/// Prints a warning for each image that moves to another registry.
pub(crate) fn warn_about_moves(moves: &[ImageProblem]) {
    moves.iter().for_each(|problem| eprintln!("warning: {}", describe_move(problem)));
}

/// Asks whether images may move to another registry. `--yes` does not agree to that: scripts always give it.
///
/// # Errors
/// If an image moves, and the user does not agree or cannot be asked.
pub(crate) async fn confirm_moves(moves: &[ImageProblem], yes: bool) -> Result<()> {
    if moves.is_empty() {
        return Ok(());
    }
    if yes || !stdin().is_terminal() {
        let lines: Vec<String> = moves.iter().map(describe_move).collect();
        return Err(Failure::failed(format!("{}\nnothing was changed", lines.join("\n"))));
    }
    warn_about_moves(moves);
    confirm("Use the other registry?", false).await
}

fn describe_move(problem: &ImageProblem) -> String {
    sanitize(&format!("service {}: {}", problem.service, problem.cause))
}
