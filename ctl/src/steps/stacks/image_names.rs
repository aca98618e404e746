//! Full image names of a stack: `wharf apply` and `wharf plan` add a registry to image names that have none.
//!
//! The same short name can lead to another registry than last time, for example after a change of the
//! settings. That is called a *move*. It needs the user's consent, because the other registry may have a
//! stranger's image.

use crate::{
    client::Client,
    failure::{Failure, Result},
    prompts::confirm,
    registries::Registries,
    steps::{images::full_names::FullNames, stacks::pin::LocalResolver},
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
use wharf_units::text::clean_message_line;

/// Adds a registry to each image name of the stack that has none, and returns the moves.
///
/// The user's context (the stored connection to the cluster) can name a registry. A name refers to this one
/// if:
///
/// * the stack builds the image, or
/// * one of the stack's services already uses the image from there, or
/// * that registry has the image.
///
/// Otherwise, the name refers to the cluster's default registry. An image with a Git repository as its
/// context is often published, too, so it only counts as built if the command `builds_now`, or with
/// `pull_policy: build`.
///
/// # Errors
/// If an image name is invalid, or a request fails.
pub(crate) async fn resolve_image_names(
    client: &Client,
    registries: &Registries,
    current: &CurrentImages,
    spec: &mut StackSpec,
    project: &Project,
    builds_now: bool,
) -> Result<Vec<ImageProblem>> {
    let short_names = ShortNames::find(spec);
    // Built images get the name to which they are pushed. `built` collects those in the context's registry,
    // because services without a build section may use them too.
    let mut built = BTreeSet::new();
    for Image { service, container } in list_images(spec) {
        let Some(service) = project.services.get(service) else { continue };
        let Some(build) = &service.build else { continue };
        if build.repository.is_none() || builds_now || service.always_builds {
            built.extend(registries.qualify_with_context_registry(client, &container.image));
        }
        // With a repository, the name has to be the same with and without a build.
        if build.repository.is_none() {
            container.image = registries.resolve_target(client, &container.image)?.to_string();
        }
    }
    let default_registry = registries.default_registry();
    if let Some(host) = &client.registry {
        let preferred = PreferredRegistry { host, default_registry, built };
        // Add the context's registry where it applies. Each problem is an image for which that registry gave
        // no answer. That is only harmless if the service already uses the image from the default registry.
        let problems =
            preferred.apply(list_images(spec), current, &LocalResolver::new(client, registries)).await;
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
    Ok(short_names.list_moves(spec, current, registries.list()))
}

/// Prints a warning for each image that moves to another registry.
pub(crate) fn warn_about_moves(moves: &[ImageProblem]) {
    for problem in moves {
        eprintln!("warning: {}", describe_move(problem));
    }
}

/// Asks whether images may move to another registry. With `--yes`, a move is an error, because scripts always
/// give that option, so it proves no consent.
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
    confirm("Use the other registry?", /* yes */ false).await
}

fn describe_move(problem: &ImageProblem) -> String {
    clean_message_line(&format!("service {}: {}", problem.service, problem.cause))
}
