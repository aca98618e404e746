//! Finds a new major version of a database that is about to start on existing data.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;

use super::ImageReader;
use wharf_leader::{
    data_effects::{DataEffect, EffectKind},
    image_updates::{find_major_upgrade, hides_major_version},
};

/// Longest wait for a registry. A plan does not fail for lack of its answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns an effect that needs consent for each service whose other image in `effects` is such a version.
pub(crate) async fn list_major_upgrades(reader: &dyn ImageReader, effects: &[DataEffect]) -> Vec<DataEffect> {
    // A database that moves to a new volume is upgraded by a dump. The volume that it keeps has that dump.
    let mut judged = BTreeSet::new();
    for effect in effects {
        if matches!(effect.kind, EffectKind::OtherData { .. } | EffectKind::LeftBehind { .. }) {
            judged.insert(&effect.service);
        }
    }
    let mut upgrades = Vec::new();
    for effect in effects {
        if let EffectKind::AnotherImage { before, after } = &effect.kind
            && judged.insert(&effect.service)
        {
            upgrades.push(find_upgrade(reader, effect, before, after));
        }
    }
    join_all(upgrades).await.into_iter().flatten().collect()
}

async fn find_upgrade(
    reader: &dyn ImageReader,
    effect: &DataEffect,
    before: &str,
    after: &str,
) -> Option<DataEffect> {
    let (old, new) = tokio::join!(read_version(reader, before), read_version(reader, after));
    let upgrade = find_major_upgrade([(before, old.as_str()), (after, new.as_str())])?;
    Some(DataEffect { kind: EffectKind::MajorVersion(upgrade), is_shown_by_file: false, ..effect.clone() })
}

/// Reads an image only if its tag does not suffice, because that counts as a pull.
async fn read_version(reader: &dyn ImageReader, image: &str) -> String {
    if !image.contains('@') || !hides_major_version(image) {
        return String::new();
    }
    timeout(TIMEOUT, reader.read_version(image)).await.ok().flatten().unwrap_or_default()
}
