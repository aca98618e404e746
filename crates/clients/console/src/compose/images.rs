//! Pins the images of a stack to their digests, as `wharf apply` does. Nodes ask the registries, because they
//! have the cluster's logins.

use std::collections::BTreeSet;

use wharf_client::Client;
use wharf_client::images::{self, CurrentImages, ImageProblem, PreferredRegistry, ShortNames, list_unpinned};
use wharf_client::step_images::{Refresh, pin_step_images};
use wharf_proto::v1::StackSpec;

use super::draft::Finding;
use crate::api::Result;

/// Adds registries and digests to the images, and returns findings for the images that cannot be pinned.
///
/// A short name, which has no registry, refers to `context_registry` (a setting of the visitor's client) if
/// that registry has the image, and otherwise to the cluster's default registry.
pub(crate) async fn pin_images(
    client: &Client,
    spec: &mut StackSpec,
    context_registry: Option<&str>,
) -> Result<Vec<Finding>> {
    let (current_images, registries) = CurrentImages::fetch_with_registries(client, &spec.name).await?;
    let default_registry = images::find_default_registry(&registries);
    // Record the services with short names now, because the next steps add registries to them.
    let short_names = ShortNames::find(spec);
    if let Some(host) = context_registry {
        let preferred = PreferredRegistry { host, default_registry, built: BTreeSet::new() };
        let problems = preferred.apply(images::list_images(spec), &current_images, client).await;
        let describe = |ImageProblem { service, image, cause, .. }: &ImageProblem| {
            Finding::error(format!(
                "service {service}: cannot check for {image}: {cause}; try again, or write the image with its registry"
            ))
        };
        let errors: Vec<Finding> = problems.iter().filter(|problem| problem.is_error).map(describe).collect();
        if !errors.is_empty() {
            return Ok(errors);
        }
    }
    images::qualify_images(images::list_images(spec), default_registry);
    // It is an error if a short name now resolves to another registry than before, where a stranger could own
    // that name.
    let mut problems = short_names.list_moves(spec, &current_images, &registries);
    problems.extend(images::pin_images(list_unpinned(spec), &current_images, client).await);
    let steps = pin_step_images(client, spec, default_registry, Refresh::Pinned, client).await?;
    let warnings =
        steps.iter().map(|note| Finding::warning(format!("service {}: {}", note.service, note.text)));
    Ok(problems.iter().map(describe_problem).chain(warnings).collect())
}

fn describe_problem(problem: &ImageProblem) -> Finding {
    let ImageProblem { service, image, cause, .. } = problem;
    if problem.keeps_current {
        Finding::warning(format!("service {service} keeps its current image: {cause}"))
    } else if cause.reason == images::Reason::Unconfirmed {
        Finding::warning(format!("service {service}: {cause}"))
    } else if problem.is_error {
        Finding::error(format!("service {service}: {cause}"))
    } else {
        Finding::warning(format!(
            "cannot resolve the tag of {image}, so nodes may run different images: {cause}"
        ))
    }
}
