//! Initializes an empty store for a new cluster or a joining replica.

use ::raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState};
use protobuf_for_raft::Message as _;

use super::storage::{Batch, Store, StoreError, encode_entry};

/// Initializes an empty store as the log of a new cluster with `id` as its only member. `context` is opaque
/// data about that member, such as its address, which the state machine receives when the member is added.
///
/// The member is added by the log's first entry, so that members that join later receive it like any other
/// entry.
///
/// # Errors
/// When the store already belongs to a replica, or cannot be written.
pub fn bootstrap(store: &impl Store, id: u64, context: &[u8]) -> Result<(), StoreError> {
    let change = ConfChangeV2 {
        changes: vec![ConfChangeSingle { change_type: ConfChangeType::AddNode as i32, node_id: id }],
        context: context.to_vec(),
        ..ConfChangeV2::default()
    };
    let first = Entry {
        entry_type: EntryType::EntryConfChangeV2 as i32,
        term: 1,
        index: 1,
        data: change.encode_to_vec(),
        ..Entry::default()
    };
    // The same state as if the replica had been elected in term 1 and had committed the entry.
    let batch = Batch {
        hard_state: HardState { term: 1, vote: id, commit: 1 },
        entries: vec![encode_entry(&first)],
        ..Batch::default()
    };
    store.initialize(id, &batch)
}

/// Initializes an empty store as the log of a replica that joins a cluster. It has no members and waits for
/// the leader, which was asked to add it.
///
/// # Errors
/// When the store already belongs to a replica, or cannot be written.
pub fn join(store: &impl Store, id: u64) -> Result<(), StoreError> {
    store.initialize(id, &Batch::default())
}
