//! Packs and unpacks the tasks of a network update (`NetworkNews`).
//!
//! The leader writes each task once for every node of the network. So it keeps the task as a `TaskRow`, which
//! has ids and addresses as numbers, and from which both plain and packed lists can be written.
//!
//! In a packed list, consecutive tasks that differ only in these numbers form a *run*. A run has their common
//! part once, and one *column* for each kind of number, which `encode_column` encodes as differences.

use std::{borrow::Cow, net::Ipv4Addr};

use wharf_model::ids::{NodeId, TaskId};

use super::{InvalidPacking, decode_column, encode_column, take_u32};
use crate::v1::{AddressColumn, NetworkNews, TaskEndpoint, TaskRun};

/// Reachable task, split into its own numbers and the part that the replicas of a service share.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskRow {
    /// Id of the task.
    pub id: TaskId,
    /// Node on which it runs.
    pub node: NodeId,
    /// Number of its slot; 0 in a global service.
    pub slot: u32,
    /// Its address in each network, with the VNI of the network.
    pub addresses: Vec<(u32, Ipv4Addr)>,
    /// True if the task belongs in the list `starting_tasks`.
    pub is_starting: bool,
    /// All other fields of its message.
    pub common: TaskEndpoint,
    /// True if the number of the slot has to be appended to the host name in `common`.
    pub hostname_ends_with_slot: bool,
}

/// Tasks about which an update informs.
#[derive(Debug, Default)]
pub struct TaskChanges<'a> {
    /// Tasks that are new or have changed.
    pub reachable: Vec<Cow<'a, TaskRow>>,
    /// Tasks that can no longer be reached.
    pub gone: Vec<TaskId>,
}

impl TaskRow {
    /// Moves a final slot number out of the host name, so that `web-1` and `web-2` have the same common part.
    #[must_use]
    pub fn split_hostname(mut self) -> Self {
        if let Some(start) = self.common.hostname.strip_suffix(&self.slot.to_string()) {
            self.common.hostname.truncate(start.len());
            self.hostname_ends_with_slot = true;
        }
        self
    }

    /// Returns the VNIs of the task's networks.
    pub fn list_vnis(&self) -> impl Iterator<Item = u32> {
        self.addresses.iter().map(|(vni, _)| *vni)
    }

    /// Returns the task without its addresses and aliases in networks that `is_visible` refuses. Returns
    /// `None` if no address is left.
    pub fn restrict(&self, is_visible: impl Fn(u32) -> bool) -> Option<Cow<'_, Self>> {
        if self.list_vnis().all(&is_visible) {
            return Some(Cow::Borrowed(self));
        }
        let mut row = self.clone();
        row.addresses.retain(|(vni, _)| is_visible(*vni));
        row.common.aliases.retain(|alias| is_visible(alias.vni));
        (!row.addresses.is_empty()).then_some(Cow::Owned(row))
    }

    fn shares_run_with(&self, other: &TaskRow) -> bool {
        self.is_starting == other.is_starting
            && self.hostname_ends_with_slot == other.hostname_ends_with_slot
            && self.list_vnis().eq(other.list_vnis())
            && self.common == other.common
    }

    /// Adds the task to its plain list in an update.
    fn add_to(&self, update: &mut NetworkNews) {
        let mut message = self.common.clone();
        message.id = self.id.to_string();
        message.node = self.node.to_string();
        message.slot = self.slot;
        message.addresses.extend(self.addresses.iter().map(|(vni, address)| (*vni, address.to_string())));
        if self.hostname_ends_with_slot {
            message.hostname += &self.slot.to_string();
        }
        let list = if self.is_starting { &mut update.starting_tasks } else { &mut update.tasks };
        list.push(message);
    }
}

impl TaskChanges<'_> {
    /// Adds the changes to the plain lists of an update.
    pub fn add_plain(&self, update: &mut NetworkNews) {
        for row in &self.reachable {
            row.add_to(update);
        }
        update.gone_tasks.extend(self.gone.iter().map(ToString::to_string));
    }
}

pub(super) fn create_runs(changes: &TaskChanges<'_>) -> Vec<TaskRun> {
    changes.reachable.chunk_by(|row, next| row.shares_run_with(next)).map(create_run).collect()
}

/// Returns the run for one or more tasks that share their common part and their networks.
fn create_run(rows: &[Cow<'_, TaskRow>]) -> TaskRun {
    let first = &rows[0];
    // All rows have the same networks in the same order, so `position` selects the same network in each.
    let addresses = first.list_vnis().enumerate().map(|(position, vni)| AddressColumn {
        vni,
        addresses: encode_column(rows.iter().map(|row| row.addresses[position].1.to_bits().into())),
    });
    TaskRun {
        common: Some(first.common.clone()),
        is_starting: first.is_starting,
        hostname_ends_with_slot: first.hostname_ends_with_slot,
        ids: encode_column(rows.iter().map(|row| row.id.0)),
        nodes: encode_column(rows.iter().map(|row| row.node.0)),
        slots: encode_column(rows.iter().map(|row| row.slot.into())),
        addresses: addresses.collect(),
    }
}

/// Adds the tasks of a run to the plain lists of an update.
pub(super) fn expand_run(run: &TaskRun, update: &mut NetworkNews) -> Result<(), InvalidPacking> {
    let mut nodes = decode_column(&run.nodes);
    let mut slots = decode_column(&run.slots);
    let mut address_columns: Vec<_> =
        run.addresses.iter().map(|column| (column.vni, decode_column(&column.addresses))).collect();
    // One row serves all tasks of the run, because only its numbers change.
    let mut row = TaskRow {
        id: TaskId::default(),
        node: NodeId::default(),
        slot: 0,
        addresses: Vec::new(),
        is_starting: run.is_starting,
        common: run.common.clone().ok_or(InvalidPacking)?,
        hostname_ends_with_slot: run.hostname_ends_with_slot,
    };
    for id in decode_column(&run.ids) {
        row.id = TaskId(id);
        row.node = NodeId(nodes.next().ok_or(InvalidPacking)?);
        row.slot = take_u32(&mut slots)?;
        row.addresses.clear();
        for (vni, column) in &mut address_columns {
            row.addresses.push((*vni, Ipv4Addr::from_bits(take_u32(column)?)));
        }
        row.add_to(update);
    }
    Ok(())
}
