//! Serializes [`Submounts`], which says how a bind mount treats the mounts below its source, for
//! `#[serde(with = …)]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Submounts;

/// Value in the container specs that an agent stores on its node. Version 0.1 knows only a boolean: whether
/// the mounts below are excluded. So those two cases stay booleans, and the others are stored as keywords.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredSubmounts {
    Excluded(bool),
    Other(#[serde(with = "crate::stored_keyword")] Submounts),
}

pub(super) fn serialize<S: Serializer>(submounts: &Submounts, serializer: S) -> Result<S::Ok, S::Error> {
    let stored = match submounts {
        Submounts::Included => StoredSubmounts::Excluded(false),
        Submounts::Excluded => StoredSubmounts::Excluded(true),
        other => StoredSubmounts::Other(*other),
    };
    stored.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Submounts, D::Error> {
    Ok(match StoredSubmounts::deserialize(deserializer)? {
        StoredSubmounts::Excluded(false) => Submounts::Included,
        StoredSubmounts::Excluded(true) => Submounts::Excluded,
        StoredSubmounts::Other(other) => other,
    })
}

#[cfg(test)]
mod tests {
    use super::super::{MountKind, Propagation};
    use super::*;

    #[test]
    fn records_of_version_0_1_can_be_read() {
        let kind = |submounts| MountKind::Bind {
            source: "/srv".into(),
            propagation: Propagation::Rprivate,
            submounts,
        };
        for (submounts, stored) in [
            (Submounts::Included, "false"),
            (Submounts::Excluded, "true"),
            (Submounts::Writable, r#""writable""#),
            (Submounts::ReadOnly, r#""readonly""#),
        ] {
            let text = format!(
                r#"{{"Bind":{{"source":"/srv","propagation":"rprivate","non_recursive":{stored}}}}}"#
            );
            assert_eq!(serde_json::from_str::<MountKind>(&text).unwrap(), kind(submounts));
            assert_eq!(serde_json::to_string(&kind(submounts)).unwrap(), text);
        }
    }
}
