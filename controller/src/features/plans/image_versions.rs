//! Notes that name the versions behind a moved tag, of which a difference only says "another build".

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream};

use super::ImageReader;
use wharf_cluster::{
    model::{ServiceName, StackSpec},
    state::State,
};
use wharf_proto::{display::strip_digest, remarks::NoteKind, v1::PlannedNote};
use wharf_units::text::escape_value;

/// Longest wait for the registries. A plan does not fail for lack of these notes.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Largest number of images that one plan reads at the same time.
const MAX_READS: usize = 8;

/// Service whose image keeps its name, and gets another digest.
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
        let are_pinned = present.contains('@') && new.contains('@');
        (are_pinned && present != new && strip_digest(present) == strip_digest(new)).then(|| MovedTag {
            service,
            present: present.clone(),
            new: new.clone(),
        })
    });
    moved.collect()
}

/// Returns a note for each service whose two images name different versions in their labels.
pub(super) async fn describe_versions(reader: &dyn ImageReader, moved: &[MovedTag]) -> Vec<PlannedNote> {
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
    let notes = moved.iter().filter_map(|tag| {
        let (present, new) = (versions.get(&tag.present)?, versions.get(&tag.new)?);
        let text = format!("the version of its image changes: {present} -> {new}");
        (present != new).then(|| PlannedNote::note(NoteKind::Image, &tag.service, text))
    });
    notes.collect()
}

async fn read_one(reader: &dyn ImageReader, image: String) -> Option<(String, String)> {
    let version = reader.read_version(&image).await?;
    Some((image, escape_value(&version)))
}
