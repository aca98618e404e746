//! Form of a record on the disks of nodes: one flat object, which agents of feature level 9 also read after a
//! downgrade.

use crate::{
    Member,
    record::{Held, Record, Role, Wanted, Writer},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{fencing::Leftover, ids::NodeId};

/// The fields of the roles that the node does not have are stored with their defaults.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredRecord {
    member: Member,
    volumes: Vec<String>,
    own: BTreeSet<String>,
    size_limits: BTreeMap<String, u64>,
    arbiter: Option<NodeId>,
    arbiter_address: String,
    leftover: Option<Leftover>,
    releases_writer: bool,
    #[serde(flatten)]
    writer: Writer,
    #[serde(flatten)]
    held: Held,
}

impl From<StoredRecord> for Record {
    fn from(stored: StoredRecord) -> Self {
        let StoredRecord { member, volumes, own, size_limits, releases_writer, held, .. } = stored;
        let role = match (stored.leftover, member.is_writer().then_some(stored.writer)) {
            (Some(verdict), writer) => Role::Leftover { verdict, writer },
            (None, Some(writer)) => Role::Writer(writer),
            (None, None) => Role::Standby { releases_writer },
        };
        let arbiter = stored.arbiter.map(|node| (node, stored.arbiter_address));
        Record { member, wanted: Wanted { role, volumes, own, size_limits, arbiter }, held }
    }
}

impl From<Record> for StoredRecord {
    fn from(Record { member, wanted, held }: Record) -> Self {
        let Wanted { role, volumes, own, size_limits, arbiter } = wanted;
        let (arbiter, address) = arbiter.unzip();
        let mut stored = StoredRecord { member, volumes, own, size_limits, arbiter, held, ..Self::default() };
        stored.arbiter_address = address.unwrap_or_default();
        match role {
            Role::Writer(writer) => stored.writer = writer,
            Role::Standby { releases_writer } => stored.releases_writer = releases_writer,
            Role::Leftover { verdict, writer } => {
                stored.leftover = Some(verdict);
                stored.writer = writer.unwrap_or_default();
            }
        }
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use wharf_model::StandbyOrder;

    /// Returns the record of `node` in a unit whose writer is node 1, with all keys that agents write.
    fn create_json(node: u64) -> Value {
        let (writer, standby) = (NodeId(1), Some(NodeId(2)));
        let mut member = Member::default();
        member.follow(NodeId(node), &StandbyOrder { version: 9, writer, standby, ..StandbyOrder::default() });
        json!({
            "member": member, "volumes": ["a"], "known": ["a", "b"], "own": ["b"], "size_limits": {"a": 5},
            "was_copied": true, "joining": ["c"], "existing_volumes": ["d"], "address": "10.0.0.2:7",
            "copy": "round", "written_epoch": u64::MAX, "awaits_promotion": true, "leftover": null,
            "copied_at": 11, "contacted_at": 12, "copy_epoch": 3, "kept_copy": "earlier",
            "former": {"key": {"snapshot": "standby-3-abcdef", "time": 10, "volumes": 2, "is_saved": true}},
            "removed": ["b"], "seen": ["a"], "standby_has_copy": true, "outdated_epoch": 4,
            "lacks_required_round": true, "releases_writer": false, "arbiter": NodeId(3),
            "arbiter_address": "10.0.0.3:7",
        })
    }

    fn read(json: &Value) -> Record {
        serde_json::from_str(&json.to_string()).unwrap()
    }

    #[test]
    fn the_record_of_a_writer_is_written_as_it_was_read() {
        let mut json = create_json(1);
        for leftover in [Value::Null, json!("Keep"), json!("Discard")] {
            json["leftover"] = leftover;
            assert_eq!(read(&json).is_active_writer(), json["leftover"].is_null());
            assert_eq!(serde_json::to_value(read(&json)).unwrap(), json);
        }
    }

    #[test]
    fn a_standby_keeps_all_but_the_order_of_its_writer() {
        let mut json = create_json(2);
        json["releases_writer"] = json!(true);
        let record = read(&json);
        assert_eq!(record.wanted.role, Role::Standby { releases_writer: true });
        for (key, default) in json!(Writer::default()).as_object().unwrap() {
            json[key] = default.clone();
        }
        assert_eq!(serde_json::to_value(record).unwrap(), json);
    }

    #[test]
    fn missing_and_unknown_keys_are_accepted() {
        assert_eq!(read(&json!({"of_a_later_version": 1})), Record::default());
    }
}
