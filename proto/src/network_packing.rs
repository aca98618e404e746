//! Packs the long lists of a network update, and unpacks them on the agent.
//!
//! Every node of a network gets every task and every other node of it. With thousands of nodes, these lists
//! are nearly all that the leader sends. Their neighbouring entries differ only in a few numbers, such as the
//! id, the node and the address. So packing has three steps:
//!
//! 1. Consecutive entries that are equal apart from these numbers form a *run*, which has the common part
//!    once.
//! 2. Each kind of number is a *column* of the run, with the difference from the previous entry.
//! 3. All runs are compressed with DEFLATE, into the field `packed` of the update.
//!
//! A task then takes about 4 bytes instead of 45. After [`unpack`], an update has its plain lists again, so
//! the rest of the agent knows nothing of this.

mod peers;
mod tasks;

use std::io::{Read, Write};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use prost::Message;
use thiserror::Error;
use wharf_model::ids::TaskId;

use crate::v1::{NetworkNews, PackedNetworkLists};
pub use tasks::{TaskChanges, TaskRow};

/// Smallest number of tasks and peers (the other nodes of a network) that is packed. For fewer, setting up
/// the compressor costs more than packing saves.
const MIN_ENTRIES: usize = 8;
/// Largest size of the runs after decompression. It equals the limit of a session's messages.
const MAX_UNPACKED_BYTES: u64 = 64 << 20;

/// Error for packed lists that [`pack`] cannot have written.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("the packed lists of a network update are invalid")]
pub struct InvalidPacking;

/// Adds changes of tasks to an update, and packs them together with its peers. Short lists stay plain.
pub fn pack(update: &mut NetworkNews, changes: &TaskChanges<'_>) {
    let peer_count: usize = peers::list_peer_lists(update).map(|(_, peers)| peers.len()).sum();
    if peer_count + changes.reachable.len() + changes.gone.len() < MIN_ENTRIES {
        return changes.add_plain(update);
    }
    let lists = PackedNetworkLists {
        task_runs: tasks::create_runs(changes),
        gone_tasks: encode_column(changes.gone.iter().map(|task| task.0)),
        peer_runs: peers::take_runs(update),
    };
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(2));
    let compressed = encoder.write_all(&lists.encode_to_vec()).and_then(|()| encoder.finish());
    update.packed = compressed.expect("writing to memory cannot fail").into();
}

/// Moves the packed entries of an update to its plain lists.
///
/// # Errors
/// If the packed lists are damaged or too large. The update is then incomplete, and must not be applied.
pub fn unpack(update: &mut NetworkNews) -> Result<(), InvalidPacking> {
    let packed = std::mem::take(&mut update.packed);
    if packed.is_empty() {
        return Ok(());
    }
    let mut encoded = Vec::new();
    let mut decoder = DeflateDecoder::new(&*packed).take(MAX_UNPACKED_BYTES + 1);
    decoder.read_to_end(&mut encoded).map_err(|_| InvalidPacking)?;
    // The limit is one byte above the maximum, so reaching it means that the data is too large.
    if decoder.limit() == 0 {
        return Err(InvalidPacking);
    }
    let lists = PackedNetworkLists::decode(&*encoded).map_err(|_| InvalidPacking)?;
    update.gone_tasks.extend(decode_column(&lists.gone_tasks).map(|id| TaskId(id).to_string()));
    lists.task_runs.iter().try_for_each(|run| tasks::expand_run(run, update))?;
    lists.peer_runs.iter().try_for_each(|run| peers::expand_run(run, update))
}

/// Returns a column: the difference of each value from the previous one, beginning at 0. For example, 100,
/// 101, 99 becomes 100, 1, -2.
fn encode_column(values: impl Iterator<Item = u64>) -> Vec<i64> {
    let mut previous = 0;
    let differences = values.map(|value| {
        let difference = value.wrapping_sub(previous).cast_signed();
        previous = value;
        difference
    });
    differences.collect()
}

/// Returns the values of a column.
fn decode_column(column: &[i64]) -> impl Iterator<Item = u64> {
    column.iter().scan(0_u64, |value, difference| {
        *value = value.wrapping_add_signed(*difference);
        Some(*value)
    })
}

/// Returns the next value of a column whose values have 32 bits.
fn take_u32(column: &mut impl Iterator<Item = u64>) -> Result<u32, InvalidPacking> {
    column.next().and_then(|value| u32::try_from(value).ok()).ok_or(InvalidPacking)
}
