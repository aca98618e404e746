//! Queries about standby units ([`Unit`]): which nodes can be their standby, and whether it can take over.
//!
//! The *writer* is the node on which the volumes are used. It sends copies of them to the *standby* node. The
//! standby becomes the writer by a planned *handover*, or by a *failover* after the writer was lost. The
//! unit's *order* names both nodes and the current phase.
//!
//! A state that was restored from a backup may predate a failover, so it cannot tell which node has a
//! volume's latest data. Such a volume `expects_data`, and each node `awaits_report` until its agent has
//! reported its volumes.

use super::{check_not_moved_or_held, check_users_start_again};
use crate::{
    replay::wording::describe_standby_kernel,
    state::{Candidate, Rejection, RejectionKind, State, check_placement_rules},
};
use std::collections::BTreeMap;
use wharf_model::{
    Availability, CopyRole, DirectoryEvidence, Node, NodeState, Service, Slot, Standby, StandbyChange,
    StandbyPhase, StandbyStep, TRUST_LABEL, Volume, VolumeCopy,
    error::Obstacle,
    expand::has_placeholder,
    ids::{Millis, NodeId},
    level::Level,
};

/// Standby unit: volumes that are copied at one moment, and fail over together.
#[derive(Clone, Debug)]
pub struct Unit<'a> {
    /// Record of the unit, which is stored in each of its volumes.
    pub record: &'a Standby,
    /// Volumes, by name. There is at least one.
    pub volumes: Vec<&'a Volume>,
}

/// Checks that a node has the software to keep volumes with a standby.
fn check_standby_support(node: &Node, level: Level) -> Result<(), Obstacle> {
    if node.description.keeps_standbys {
        return Ok(());
    }
    Err(Obstacle(format!(
        "{} cannot keep volumes with a standby (it needs btrfs-progs, {}, and a current agent as root)",
        node.name,
        describe_standby_kernel(level)
    )))
}

fn describe_old_agent(volume: &Volume, node: &Node) -> Obstacle {
    Obstacle(format!(
        "the agent of {} is too old for the standby of volume {} (wharf upgrade)",
        node.name, volume.name
    ))
}

/// Rejects a downgraded agent, which would start a task without a lease, or on an empty directory.
pub(crate) fn check_lease_support(volume: &Volume, node: &Node) -> Result<(), Obstacle> {
    // A recovered state has no units, but the data of their nodes is still in the stores.
    let ended = volume.find_ended_order();
    let may_have_store = volume.standby.as_ref().is_some_and(|record| record.order.writer == node.id)
        || ended.is_some_and(|order| order.writer == node.id || order.standby == Some(node.id));
    if may_have_store && node.description.ignores_leases() {
        return Err(describe_old_agent(volume, node));
    }
    Ok(())
}

impl Unit<'_> {
    /// Returns the arbiter that the writer is to ask.
    #[must_use]
    pub fn find_active_arbiter(&self) -> Option<NodeId> {
        self.record.arbiter.filter(|arbiter| !arbiter.is_dismissed).map(|arbiter| arbiter.node)
    }

    /// Checks that the arbiter, if there is one, can learn of a takeover.
    pub fn check_arbiter(&self, state: &State) -> Result<(), Obstacle> {
        match self.find_arbiter(state).and_then(|id| state.node(id)) {
            Some(node)
                if node.status.state == NodeState::Down && self.find_absent_writer(state).is_some() =>
            {
                let (arbiter, writer) = (&node.name, state.node_name(self.record.order.writer));
                Err(Obstacle(format!(
                    "{arbiter} is down, and may still renew the lease of {writer} (start it; if {writer} is \
                     switched off for good: wharf node rm {writer})"
                )))
            }
            Some(node) if node.status.state == NodeState::Down => Err(Obstacle(format!(
                "{0} is down, and may still renew the lease of {1} (start it; if one of the two is off for \
                 good: wharf node rm {0})",
                node.name,
                state.node_name(self.record.order.writer)
            ))),
            None if self.record.arbiter.is_some() && self.find_absent_writer(state).is_some() => {
                let writer = state.node_name(self.record.order.writer);
                Err(Obstacle(format!(
                    "a node that was removed may still renew the lease of {writer} (start it; if {writer} is \
                     switched off for good: wharf node rm {writer})"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the arbiter for which a takeover waits.
    #[must_use]
    pub fn find_arbiter(&self, state: &State) -> Option<NodeId> {
        self.record.arbiter.map(|arbiter| arbiter.node).filter(|id| state.node(*id).is_some())
    }

    /// Returns the writer if it is in the cluster, but cannot be told to ask its arbiter no longer.
    pub(crate) fn find_absent_writer<'a>(&self, state: &'a State) -> Option<&'a Node> {
        let writer = state.node(self.record.order.writer)?;
        (state.level() >= Level::GUARDED_FAILOVERS && writer.status.state != NodeState::Ready)
            .then_some(&**writer)
    }

    /// Returns the time span of the writes that an automatic failover may lose: the lowest limit of all
    /// volumes. A volume without standby settings allows no loss.
    #[must_use]
    pub fn find_max_loss(&self) -> Millis {
        let limits = self
            .volumes
            .iter()
            .map(|volume| volume.spec.standby.map_or(Millis::ZERO, |policy| policy.max_loss));
        limits.min().unwrap_or(Millis::ZERO)
    }

    /// Returns the change that applies `step` to the current version of the unit's order.
    #[must_use]
    pub fn create_change(&self, step: StandbyStep) -> StandbyChange {
        StandbyChange::Step { unit: self.record.order.unit.clone(), version: self.record.order.version, step }
    }

    /// Returns the standby, if it could become the writer now.
    ///
    /// # Errors
    /// With the reason why it could not.
    pub fn check_promotable<'a>(&self, state: &'a State) -> Result<&'a Node, Obstacle> {
        let order = &self.record.order;
        let standby = order.standby.and_then(|id| state.node(id));
        let standby = standby.ok_or_else(|| Obstacle("no node is its standby".to_owned()))?;
        if !self.record.has_copy {
            return Err(Obstacle(format!("its standby {} has no complete copy", standby.name)));
        }
        state.check_standby_node(&self.volumes, standby)?;
        if !standby.is_schedulable() {
            return Err(Obstacle(format!("its standby {} cannot start tasks at present", standby.name)));
        }
        for volume in &self.volumes {
            let is_only_on_writer = volume.data.list_homes().eq([order.writer]);
            if !is_only_on_writer {
                return Err(Obstacle(format!("volume {} is on several nodes", volume.name)));
            }
            check_not_moved_or_held(state, volume).map_err(|reason| Obstacle(reason.to_string()))?;
        }
        Ok(standby)
    }

    /// Checks that the writer could hand the volumes over in a short time, and that the tasks which stop for
    /// it would start again.
    ///
    /// # Errors
    /// With the reason why it could not.
    pub fn check_handover(&self, state: &State) -> Result<(), Obstacle> {
        self.check_promotable(state)?;
        if let Some(delay) = &self.record.delay {
            return Err(Obstacle(format!("its copy is too old: {}", delay.reason)));
        }
        for volume in &self.volumes {
            check_users_start_again(state, volume).map_err(|reason| Obstacle(reason.to_string()))?;
        }
        Ok(())
    }
}

impl State {
    /// Returns all units.
    #[must_use]
    pub fn list_standby_units(&self) -> Vec<Unit<'_>> {
        let mut units: BTreeMap<&str, Unit<'_>> = BTreeMap::new();
        for volume in self.volumes() {
            if let Some(record) = volume.standby.as_deref() {
                let unit =
                    units.entry(&record.order.unit).or_insert_with(|| Unit { record, volumes: Vec::new() });
                unit.volumes.push(volume);
            }
        }
        units.into_values().collect()
    }

    /// Returns the unit with this id.
    #[must_use]
    pub fn find_standby_unit(&self, id: &str) -> Option<Unit<'_>> {
        self.list_standby_units().into_iter().find(|unit| *unit.record.order.unit == *id)
    }

    /// Returns the writer of a volume that should be in a unit. Tasks on that node wait until the volume is
    /// in one.
    ///
    /// A volume should be in a unit if it declares a standby, is not being removed, and is on exactly one
    /// node. That node must support standbys, unless the volume is in a unit already.
    #[must_use]
    pub fn find_standby_writer(&self, volume: &Volume) -> Option<NodeId> {
        if volume.spec.standby.is_none() || volume.removing || volume.data.count_homes() != 1 {
            return None;
        }
        let node = volume.data.list_homes().next()?;
        let supports_standbys = self.node(node).is_some_and(|node| node.description.keeps_standbys);
        (supports_standbys || volume.standby.is_some()).then_some(node)
    }

    /// Returns whether `node` is the writer of a volume, and has reported its volumes without this one, or
    /// has found that the volume is no longer in its store.
    #[must_use]
    pub fn has_lost_store(&self, volume: &Volume, node: NodeId) -> bool {
        let lacks_data = |node: &Node| node.volumes.held.is_some() && !node.volumes.has_data_of(&volume.name);
        self.level() >= Level::EMPTY_WRITERS
            && volume.standby.as_ref().is_some_and(|record| record.order.writer == node)
            && (self.node(node).is_some_and(|node| lacks_data(node))
                || volume.find_reported_copy(node, CopyRole::Live).is_some_and(VolumeCopy::is_outside_store))
    }

    /// Returns the nodes that may have taken over a volume after the restored backup was written, and have
    /// not reported their volumes yet.
    pub fn list_possible_writers(&self, volume: &Volume) -> Vec<&Node> {
        if !volume.standby_history.expects_data {
            return Vec::new();
        }
        let nodes = self.nodes().map(|node| &**node);
        nodes.filter(|node| node.volumes.awaits_report && node.description.keeps_standbys).collect()
    }

    /// Checks that it is certain which node has the latest data of a volume. After a restore, that needs the
    /// reports of all possible writers, and at most one node with data.
    pub fn check_writer_known(&self, volume: &Volume) -> Result<(), Obstacle> {
        if !volume.standby_history.expects_data {
            return Ok(());
        }
        let name = &volume.name;
        if let Some(node) = self.list_possible_writers(volume).first() {
            return Err(Obstacle(format!(
                "the latest data of volume {name} may be on {0}, not connected since the cluster was \
                 restored (start its agent; if the node is lost: wharf node rm {0})",
                node.name
            )));
        }
        let holders: Vec<&str> = self.nodes_with_volume_data(name).map(|node| node.name.as_str()).collect();
        if holders.len() > 1 {
            return Err(Obstacle(format!(
                "volume {name} has different data on each of {}, probably because it has failed over \
                 after the cluster's backup (to choose the data: wharf volume use {name} --node NODE)",
                holders.join(", ")
            )));
        }
        if let Some(copy) = self.find_newer_copy(volume) {
            return Err(Obstacle(format!(
                "{} has a copy of volume {name} with later data than any other node (to use it: {command})",
                copy.node.name,
                command = copy.format_command(name)
            )));
        }
        Ok(())
    }

    /// Returns the services that follow a volume to its standby, by name. Containers of `wharf run` or
    /// `docker run` never change their node, so they are left out.
    pub fn list_following_services(&self, volume: &Volume) -> Vec<&Service> {
        let names = self.services_using_volume(&volume.name);
        let services = names.iter().filter_map(|name| self.service_named(name));
        services.filter(|service| !service.is_run()).map(|service| &**service).collect()
    }

    /// Checks that `node` can be the standby of `volumes`: it supports standbys, is neither cordoned nor
    /// drained, and could run their services after a failover. The node may be down.
    pub fn check_standby_node(&self, volumes: &[&Volume], node: &Node) -> Result<(), Obstacle> {
        for volume in volumes {
            for service in self.list_following_services(volume) {
                self.check_follows_standby(service, node)?;
            }
        }
        if node.availability != Availability::Active {
            return Err(Obstacle(format!("{} is {}", node.name, node.availability)));
        }
        check_standby_support(node, self.level())
    }

    /// Checks that a service could move to `node` together with its volumes.
    fn check_follows_standby(&self, service: &Service, node: &Node) -> Result<(), Obstacle> {
        let name = &service.name;
        let template = &service.spec.template;
        if service.spec.mode.is_global() {
            return Err(Obstacle(format!("{name} is a global service, whose tasks never change their node")));
        }
        // A volume without a standby would stay on the old node, and the service with it. Two kinds of
        // volumes do not tie it there: those that all nodes can reach, and paths of the Compose project to
        // which nothing has been written.
        let stays_behind = |used: &&str| match self.volume(used) {
            Some(other) => {
                // A writer that is lost just after the key's removal leaves the volume in its unit.
                let is_in_unit = other.standby.is_some() && self.level() >= Level::GUARDED_FAILOVERS;
                other.spec.standby.is_none()
                    && !is_in_unit
                    && !other.is_shared()
                    && !other.is_unwritten_directory()
            }
            // A name with a placeholder stands for one volume for each task, so there is no record to check.
            None => has_placeholder(used),
        };
        if let Some(other) = template.container.volume_names().find(stays_behind) {
            return Err(Obstacle(format!("{name} also needs volume {other}, which has no x-wharf-standby")));
        }
        if let Some((other, mount)) = service.list_all_image_volumes(&template.container).next() {
            return Err(Obstacle(format!(
                "{name} also needs volume {other} for a path of its image; mount a volume with \
                 x-wharf-standby at {}, or list the path in x-wharf-disposable",
                mount.path
            )));
        }
        // The checks need a slot. The first one stands for all slots of the service.
        let candidate = Candidate { template, service: service.id, slot: Slot::Replica(1) };
        // A task that waits for the writer's data has only reserved its bind mounts, and has no files there.
        let has_only_reservations = self.level() >= Level::RESERVED_DIRECTORY_FAILOVERS
            && self.directories_of(name, 1).all(|directory| directory.evidence == DirectoryEvidence::Placed);
        let checked = check_placement_rules(candidate, node)
            .and_then(|()| self.check_socket_node(candidate, node))
            .and_then(
                |()| if has_only_reservations { Ok(()) } else { self.check_directories(candidate, node) },
            );
        checked.map_err(|reason| Obstacle(format!("{name} cannot run on {}: {reason}", node.name)))
    }

    /// Checks that `node` may get the data of `writer`, and after a failover the secrets of its services.
    pub fn check_standby_trust(&self, writer: NodeId, node: &Node) -> Result<(), Obstacle> {
        if self.is_trusted(node) || !self.node(writer).is_some_and(|writer| self.is_trusted(writer)) {
            return Ok(());
        }
        Err(Obstacle(format!(
            "{} is not trusted with the data of {} (label {TRUST_LABEL})",
            node.name,
            self.node_name(writer)
        )))
    }

    /// Returns a result for each node except the writer: the node if it could become the standby of these
    /// volumes now, and otherwise the reason.
    pub fn list_standby_candidates<'a>(
        &'a self,
        volumes: &[&Volume],
        writer: NodeId,
    ) -> impl Iterator<Item = Result<&'a Node, Obstacle>> {
        self.nodes().filter(move |node| node.id != writer).map(move |node| {
            self.check_standby_node(volumes, node)?;
            self.check_standby_trust(writer, node)?;
            if !node.is_schedulable() {
                let is_down = node.status.state == NodeState::Down;
                let cause = if is_down { "is down" } else { "cannot start tasks at present" };
                return Err(Obstacle(format!("{} {cause}", node.name)));
            }
            let has_data_on_node = |volume: &&&Volume| {
                node.volumes.has_data_of(&volume.name) || node.volumes.to_delete.contains_key(&volume.name)
            };
            match volumes.iter().find(has_data_on_node) {
                Some(volume) => {
                    Err(Obstacle(format!("{} has other data of volume {}", node.name, volume.name)))
                }
                None => Ok(&**node),
            }
        })
    }

    /// Returns why a volume that declares a standby has no usable standby and cannot get one. Returns `None`
    /// if its standby is usable, if a node could become its standby, or if the volume is on no node yet.
    #[must_use]
    pub fn explain_missing_standby(&self, volume: &Volume) -> Option<Obstacle> {
        if volume.spec.standby.is_none() || volume.removing {
            return None;
        }
        let writer = self.node(volume.data.list_homes().next()?)?;
        if let Err(obstacle) = self.check_writer_known(volume) {
            return Some(obstacle);
        }
        if volume.data.count_homes() > 1 {
            return Some(Obstacle("it has different data on several nodes".to_owned()));
        }
        if volume.standby.is_none()
            && let Err(obstacle) = check_standby_support(writer, self.level())
        {
            return Some(obstacle);
        }
        if writer.description.ignores_leases() {
            return Some(describe_old_agent(volume, writer));
        }
        let volumes = [volume];
        let standby = volume.standby.as_ref().and_then(|record| self.node(record.order.standby?));
        if let Some(standby) = standby {
            return self.check_standby_node(&volumes, standby).err();
        }
        let mut first_obstacle = None;
        for candidate in self.list_standby_candidates(&volumes, writer.id) {
            let Err(obstacle) = candidate else { return None };
            first_obstacle.get_or_insert(obstacle);
        }
        Some(first_obstacle.unwrap_or_else(|| Obstacle("the cluster has no other node".to_owned())))
    }

    /// Rejects a new task during a handover or a failover of its volume.
    pub(crate) fn check_steady(&self, volume: &Volume) -> Result<(), Obstacle> {
        if let Some(order) = volume.standby.as_ref().map(|record| &record.order)
            && order.phase != StandbyPhase::Steady
            && let Some(standby) = order.standby
        {
            let name = &volume.name;
            let standby = self.node_name(standby);
            return Err(Obstacle(format!("volume {name} is changing to its standby {standby}")));
        }
        Ok(())
    }

    /// Rejects a node without support for standbys for the first task of a volume, which decides its writer.
    pub(crate) fn check_first_writer(&self, volume: &Volume, node: &Node) -> Result<(), Obstacle> {
        let needs_first_writer = volume.spec.standby.is_some()
            && !volume.data.has_home()
            && self.nodes_with_volume_data(&volume.name).next().is_none();
        // If no available node supports standbys, the service runs without a standby rather than not at all.
        if needs_first_writer
            && self.nodes().any(|other| other.description.keeps_standbys && other.is_schedulable())
        {
            return check_standby_support(node, self.level());
        }
        Ok(())
    }
}

/// Rejects the removal of an arbiter that may be renewing a lease out of the cluster's sight. The standby
/// would take over without waiting for it.
pub(crate) fn check_arbiter_removal(state: &State, node: &Node) -> Result<(), Rejection> {
    for unit in state.list_standby_units().iter().filter(|unit| unit.find_arbiter(state) == Some(node.id)) {
        let standby = unit.record.order.standby.and_then(|id| state.node(id));
        if let (Some(writer), Some(standby), Some(volume)) =
            (unit.find_absent_writer(state), standby, unit.volumes.first())
        {
            let (arbiter, writer) = (&node.name, &writer.name);
            let kind = RejectionKind::NeededArbiter;
            return Err(kind.advise(state.level(), [&["node", "rm", writer]], |[command]| {
                format!(
                    "node {arbiter} renews the lease with which {writer} writes to volume {}; both may only \
                     be cut off, so {} could become a second writer; bring one of them back; if {writer} is \
                     switched off for good, remove it first: {command}",
                    volume.name, standby.name
                )
            }));
        }
    }
    Ok(())
}
