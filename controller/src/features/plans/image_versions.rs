//! Names the builds behind a moved tag in the differences of a plan. The specs have only their digests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream};

use super::ImageReader;
use wharf_client::release_changes::tell_builds_apart;
use wharf_model::{ImageParts, ServiceName, StackSpec, image_registry, strip_registry};
use wharf_proto::v1::{BuildChange, PlannedChange};
use wharf_replicated::state::State;

/// Longest wait for the registries. A plan does not fail for lack of their answers.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Largest number of images that one plan reads at the same time.
const MAX_READS: usize = 8;

/// Service whose image keeps its name, except perhaps for the registry, and gets another digest.
pub(super) struct MovedTag {
    service: ServiceName,
    present: String,
    new: String,
}

pub(super) fn list_moved_tags(state: &State, spec: &StackSpec) -> Vec<MovedTag> {
    let moved = spec.services.iter().filter_map(|(name, wanted)| {
        let service = ServiceName::new(&spec.name, name);
        let present = &state.service_named(&service)?.spec.template.container.image;
        let new = &wanted.template.container.image;
        let [from, to] = [present, new].map(|image| ImageParts::split(strip_registry(image)));
        (from.digest? != to.digest? && (from.repository, from.tag) == (to.repository, to.tag))
            .then(|| MovedTag { service, present: present.clone(), new: new.clone() })
    });
    moved.collect()
}

/// Adds the version labels and dates to the difference of each service, if one of its two images has them.
/// With another registry, the digests stand in for them, or the change would look like one of the address.
pub(super) async fn name_builds(reader: &dyn ImageReader, moved: &[MovedTag], changes: &mut [PlannedChange]) {
    let mut images = BTreeSet::new();
    for tag in moved {
        images.extend([tag.present.clone(), tag.new.clone()]);
    }
    let mut reads = Vec::new();
    for image in images {
        reads.push(read_one(reader, image).boxed());
    }
    let answers = stream::iter(reads).buffer_unordered(MAX_READS).take_until(tokio::time::sleep(TIMEOUT));
    let answers = answers.collect::<Vec<_>>().await;
    let versions: BTreeMap<String, String> = answers.into_iter().flatten().collect();
    let builds = moved.iter().filter_map(|tag| {
        let images = [&tag.present, &tag.new].map(|image| (image.as_str(), versions.get(image)));
        let is_known = images.iter().any(|(_, version)| version.is_some());
        let [before, after] = tell_builds_apart(images);
        let has_moved = image_registry(&tag.present) != image_registry(&tag.new);
        (is_known || has_moved).then(|| (tag.service.to_string(), BuildChange { before, after }))
    });
    let mut builds = BTreeMap::from_iter(builds);
    for change in changes {
        if let Some(image) = change.settings.iter_mut().find(|difference| difference.setting == "image") {
            image.builds = builds.remove(&change.service);
        }
    }
}

async fn read_one(reader: &dyn ImageReader, image: String) -> Option<(String, String)> {
    let build = reader.read_build(&image).await?;
    Some((image, build))
}
