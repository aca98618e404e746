//! Stores the leader's answers in a record: an order, the end of a role, and the removal of a volume.

use crate::record::{Record, Role, Writer};
use std::collections::BTreeMap;
use wharf_model::{
    StandbyOrder,
    fencing::Leftover,
    ids::{NodeId, Timestamp},
};

/// The leader's instruction for the writer or the standby of a unit.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// Version, epoch, nodes and phase.
    pub roles: StandbyOrder,
    /// Volumes of the unit.
    pub volumes: Vec<String>,
    /// Size limits in bytes, by volume.
    pub size_limits: BTreeMap<String, u64>,
    /// Further node that renews the lease, and its address, which is empty if it is unknown.
    pub arbiter: Option<(NodeId, String)>,
    /// Part for the writer.
    pub writer: Writer,
    /// Time in the name of the last round that another node has, and that the writer therefore must have.
    pub required_round: Option<Timestamp>,
    /// True if the standby has to release the writer from the lease when its machine shuts down.
    pub releases_writer: bool,
}

impl Record {
    /// Adopts an order for `node`, unless it is older than the stored one. `own` are the volumes that no
    /// other node has.
    pub fn follow(&mut self, node: NodeId, order: &Order, own: &[String]) {
        let (roles, stored) = (&order.roles, self.member.order());
        if roles.version < stored.version {
            return;
        }
        let mut writer = order.writer.clone();
        // A new leader may not know the standby's address yet. Then the stored address stays, if the standby
        // is the same.
        if let Some(previous) = self.find_writer_order()
            && writer.address.is_empty()
            && stored.standby == roles.standby
        {
            writer.address.clone_from(&previous.address);
        }
        let held = &mut self.held;
        // A later order that names a removed volume means a new volume of that name.
        if roles.version > stored.version {
            held.removed.retain(|name| !order.volumes.contains(name));
        }
        if roles.epoch != stored.epoch && self.member.has_current_copy() {
            held.copy_epoch = stored.epoch;
        }
        held.seen.retain(|name| order.volumes.contains(name));
        held.known.extend(order.volumes.iter().cloned());
        held.lacks_required_round &= order.required_round.is_some();
        // A standby that becomes the writer must first turn its copy into the volumes' data (promotion). The
        // first writer of a unit, which had no order before, has no copy.
        held.awaits_promotion |= stored.version > 0 && roles.writer == node && !self.member.is_writer();
        self.member.follow(node, roles);
        let wanted = &mut self.wanted;
        wanted.role = if self.member.is_writer() {
            held.written_epoch = roles.epoch;
            Role::Writer(writer)
        } else {
            Role::Standby { releases_writer: order.releases_writer }
        };
        match (&wanted.arbiter, &order.arbiter) {
            // The arbiter's address stays like that of the standby.
            (Some((previous, _)), Some((arbiter, address))) if previous == arbiter && address.is_empty() => {}
            _ => wanted.arbiter.clone_from(&order.arbiter),
        }
        wanted.volumes.clone_from(&order.volumes);
        // Only the limits of the order's volumes are replaced. Volumes that have left the unit keep theirs,
        // because their data may still be in the unit's file system.
        wanted.size_limits.retain(|name, _| !order.volumes.contains(name));
        wanted.size_limits.extend(order.size_limits.clone());
        self.update_own(own);
    }

    /// Records that the node has no role in the unit any more.
    pub fn end_role(&mut self, verdict: Leftover, own: &[String]) {
        self.wanted.role = Role::Leftover { verdict, writer: self.find_writer_order().cloned() };
        self.update_own(own);
    }

    /// Records that a user has removed a volume of this unit, so that its copies in the store go.
    pub fn note_removal(&mut self, name: &str) {
        self.held.removed.insert(name.to_owned());
        self.held.seen.remove(name);
    }

    fn update_own(&mut self, own: &[String]) {
        self.wanted.own = self.held.known.iter().filter(|name| own.contains(name)).cloned().collect();
    }
}
