//! Pins the images of the steps of `pre_start`. A step has the mounts of its service, and may be privileged,
//! so whoever could move its tag later would choose a program with these rights.

use crate::{
    Client, ErrorKind, Result,
    images::{Resolver, limit_time, list_images},
    objects::list_request,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{PullPolicy, keywords::Keyword, qualify_image_name, refers_to_image};
use wharf_proto::{
    display::strip_digest,
    remarks::NoteKind,
    v1::{GetRequest, Kind, PlannedNote, Service, StackSpec},
};

/// Tags that are resolved although their service already has a step with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refresh {
    /// Those steps keep their images.
    Nothing,
    /// Tags that have a digest in the cluster. A first digest would replace the tasks of an unchanged
    /// service.
    Pinned,
    /// All tags.
    All,
}

/// Adds digests to the images of a stack's steps. Returns warnings about those that get none; the controller
/// gives these the digest that they have in the cluster, if there is one.
///
/// A step with the image of one of the stack's services is left out, because the controller gives it the
/// digest of that service.
///
/// # Errors
/// As [`Client::call`].
pub async fn pin_step_images(
    client: &Client,
    spec: &mut StackSpec,
    default_registry: &str,
    refresh: Refresh,
    resolver: &dyn Resolver,
) -> Result<Vec<PlannedNote>> {
    let stack = spec.name.clone();
    let mut services = list_images(spec);
    let of_services = Vec::from_iter(services.iter().map(|found| found.container.image.clone()));
    let mut steps = Vec::new();
    for found in
        services.iter_mut().filter(|found| found.container.pull_policy != PullPolicy::Never.keyword())
    {
        let service = format!("{stack}/{}", found.service);
        for step in found.container.hooks.iter_mut().flat_map(|hooks| &mut hooks.pre_start) {
            if let Some(image) = &mut step.image
                && !image.contains('@')
                && !of_services.iter().any(|other| refers_to_image(image, other))
            {
                steps.push((service.clone(), image));
            }
        }
    }
    let mut warnings = Vec::new();
    if steps.is_empty() {
        return Ok(warnings);
    }
    let kept = fetch_kept_tags(client, &stack, refresh).await?;
    let mut answers = BTreeMap::new();
    for (service, image) in steps {
        let tag = qualify_image_name(image, default_registry).into_owned();
        if kept.contains(&(service.clone(), tag.clone())) {
            continue;
        }
        let answer = match answers.remove(&tag) {
            Some(answer) => answer,
            None => limit_time(resolver.resolve_tag(&tag)).await,
        };
        let cause = match &answer {
            Ok(resolved) if !resolved.is_unconfirmed => {
                *image = format!("{tag}@{}", resolved.digest);
                None
            }
            Ok(_) => Some("its registry has not confirmed it"),
            Err(unresolved) => Some(unresolved.message.as_str()),
        };
        if let Some(cause) = cause {
            let text =
                format!("the tag of {tag}, which a step of pre_start runs, cannot be resolved: {cause}");
            warnings.push(PlannedNote::warning(NoteKind::Image, service, text));
        }
        answers.insert(tag, answer);
    }
    Ok(warnings)
}

/// Returns the tags that are not to be resolved again, each after the full name of its service.
async fn fetch_kept_tags(
    client: &Client,
    stack: &str,
    refresh: Refresh,
) -> Result<BTreeSet<(String, String)>> {
    let mut kept = BTreeSet::new();
    if refresh == Refresh::All {
        return Ok(kept);
    }
    let request = GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) };
    let services: Vec<Service> = match client.list(&request).await {
        Err(error) if error.kind == ErrorKind::NotFound => Vec::new(),
        services => services?,
    };
    for Service { name, spec, .. } in services {
        let hooks = spec.and_then(|spec| spec.template?.container?.hooks);
        for image in hooks.into_iter().flat_map(|hooks| hooks.pre_start).filter_map(|step| step.image) {
            if refresh == Refresh::Nothing || !image.contains('@') {
                kept.insert((name.clone(), strip_digest(&image).to_owned()));
            }
        }
    }
    Ok(kept)
}
