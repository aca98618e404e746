//! Names the image that a service runs.

use serde_json::{Map, Value};

use super::Service;
use crate::api;
use crate::document::put;
use crate::draft::Draft;
use crate::model::Image;
use crate::projects::to_name;

pub(super) fn add(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    image: Option<&api::Image>,
    settings: &mut Map<String, Value>,
) {
    let given = service.container.config.image.as_str();
    let Some(image) = image else {
        put(settings, "image", given);
        let name = service.name;
        return draft.refuse(format!("Docker has lost the image {given} of {name}: recreate the container, as with docker compose up -d --force-recreate"));
    };
    let id = image.id.as_str();
    let normalised = normalise_name(given);
    let repository = normalised.rsplit_once(':').map_or("", |(repository, _)| repository);
    let digests = image.repo_digests.iter().filter_map(|entry| entry.split_once('@'));
    let mut digests = digests.filter(|(other, _)| shorten(other) == repository).map(|(_, digest)| digest);
    let pinned = given.split_once('@').map(|(_, digest)| digest);
    // containerd's store gives a digest also to an image that Compose has built and named, which no registry
    // has.
    let is_built = ["-", "_"]
        .iter()
        .any(|separator| given == format!("{}{separator}{}", draft.project.name, service.name));
    let digest = if is_built { None } else { pinned.or_else(|| digests.next()) };
    let has_tag = image.repo_tags.iter().any(|tag| normalise_name(tag) == normalised);
    let name = if has_tag || pinned.is_some() {
        given.to_owned()
    } else {
        let name = match digest {
            Some(digest) => format!("{given}@{digest}"),
            None => {
                let repository = to_name(&format!("{}-{}", draft.project.name, service.name));
                format!("{repository}:{:.12}", id.trim_start_matches("sha256:"))
            }
        };
        draft.note(format!(
            "{} keeps the image that it runs as {name}: {given} is no tag of it",
            service.name
        ));
        name
    };
    put(settings, "image", name.as_str());
    let node = draft.context.host.node.clone();
    let image = Image { node, id: id.to_owned(), name, digest: digest.map(str::to_owned) };
    draft.stack.images.insert(service.name.to_owned(), image);
}

/// Returns the name of an image without Docker Hub's prefixes, and with a tag or a digest.
pub(crate) fn normalise_name(name: &str) -> String {
    let name = shorten(name);
    let has_version = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_version { name.to_owned() } else { format!("{name}:latest") }
}

fn shorten(name: &str) -> &str {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}
