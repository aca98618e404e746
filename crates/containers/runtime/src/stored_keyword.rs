//! Stores an enum of the cluster's model as its *keyword*, the word that users write for the value, such as
//! `host`. For `#[serde(with = …)]`.
//!
//! The enums' own serialization, which the replicated state uses, writes the names of the variants. Files on
//! nodes have had keywords since version 0.1, and must stay readable.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use wharf_model::keywords::Keyword;

/// Stored in place of an empty keyword, which stands for the enum's default value.
const DEFAULT: &str = "default";

pub(crate) fn serialize<T: Keyword, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let keyword = value.keyword();
    serializer.serialize_str(if keyword.is_empty() { DEFAULT } else { keyword })
}

pub(crate) fn deserialize<'de, T: Keyword, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    let value = if text == DEFAULT { T::DEFAULT } else { T::from_keyword(&text) };
    value.ok_or_else(|| D::Error::custom(format!("unknown keyword {text:?}")))
}

#[cfg(test)]
mod tests {
    use crate::spec::{CgroupNamespace, ContainerSpec, IpcMode};

    #[test]
    fn namespaces_are_stored_as_in_version_0_1() {
        for (ipc, cgroup_namespace, stored) in [
            (IpcMode::Private, CgroupNamespace::Default, ["private", "default"]),
            (IpcMode::Host, CgroupNamespace::Private, ["host", "private"]),
            (IpcMode::None, CgroupNamespace::Host, ["none", "host"]),
        ] {
            let spec = ContainerSpec { ipc, cgroup_namespace, ..ContainerSpec::new("c", "/r", Vec::new()) };
            let record = serde_json::to_value(&spec).unwrap();
            assert_eq!([&record["ipc"], &record["cgroup_namespace"]], stored);
            assert_eq!(serde_json::from_value::<ContainerSpec>(record).unwrap(), spec);
        }
    }
}
