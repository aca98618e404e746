//! Warns of a new major version of a database that is about to start on existing data.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;

use super::ImageReader;
use wharf_cluster::{
    data_effects::{DataEffect, EffectKind},
    image_updates::{describe_major_upgrade, hides_major_version},
    model::ServiceName,
};
use wharf_proto::{remarks::NoteKind, v1::PlannedNote};

/// Longest wait for a registry. A plan does not fail for lack of its answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn list_warnings(reader: &dyn ImageReader, effects: &[DataEffect]) -> Vec<PlannedNote> {
    let mut changes = BTreeSet::new();
    for effect in effects {
        if let EffectKind::AnotherImage { before, after } = &effect.kind {
            changes.insert((&effect.service, &**before, &**after));
        }
    }
    let mut warnings = Vec::new();
    for (service, before, after) in changes {
        warnings.push(find_warning(reader, service, before, after));
    }
    join_all(warnings).await.into_iter().flatten().collect()
}

async fn find_warning(
    reader: &dyn ImageReader,
    service: &ServiceName,
    before: &str,
    after: &str,
) -> Option<PlannedNote> {
    let (old, new) = tokio::join!(read_version(reader, before), read_version(reader, after));
    let text = describe_major_upgrade([(before, old.as_str()), (after, new.as_str())])?;
    Some(PlannedNote::warning(NoteKind::Data, service, text))
}

/// Reads an image only if its tag does not suffice, because that counts as a pull.
async fn read_version(reader: &dyn ImageReader, image: &str) -> String {
    if !image.contains('@') || !hides_major_version(image) {
        return String::new();
    }
    timeout(TIMEOUT, reader.read_version(image)).await.ok().flatten().unwrap_or_default()
}
