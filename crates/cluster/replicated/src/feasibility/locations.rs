//! Checks whether the volumes and networks of a task allow it to run on a node. A volume is usually on one
//! node, and only tasks on this node can use it.
//!
//! The scheduler and the state machine use `Locations` for a batch of placements: they call `check` for a
//! task and a node, and `add_placement` when they accept the node. Later checks then see the volumes and
//! subnets that earlier placements of the batch have claimed, although the state does not contain them yet.
//!
//! The main danger is to start a task with an empty volume while its data is elsewhere. So a volume gets no
//! node as long as the place of its data is in doubt, for example after the cluster was restored from a
//! backup.
//!
//! A *directory* volume holds a relative path of a stack's project, such as `./data`. Its `Binding` says when
//! it is tied to a node. If it has an *origin*, it mounts an existing directory of that node.

use super::{
    Candidate, Reason, csi::CsiLocations, namespaces::NamespaceUsers, node_subnets::NodeSubnets,
    shared_paths::SharedPaths, steps::Steps, unwritten_copies::UnwrittenCopies,
};
use crate::{
    access::check_late_volume,
    backup::advise_restore,
    event::Event,
    replay,
    state::{ACTIVATE_COMMAND, NodeLoad, State, advise_force, describe_shared_writer, host_paths::PathKind},
};
use std::{
    borrow::Cow,
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    Binding, Node, PluginScope, Protocol, Slot, Volume,
    expand::{self, TaskContext},
    ids::NodeId,
    planted_bugs::{self, Bug},
};

/// Largest number of nodes that an error names.
pub(crate) const MAX_NAMED_NODES: usize = 3;

/// Nodes of named volumes and networks.
#[derive(Clone, Debug)]
pub struct Locations<'a> {
    /// State that has them.
    pub state: &'a State,
    steps: &'static dyn Steps,
    /// Nodes that placements add to each volume.
    added_nodes: BTreeMap<Arc<str>, BTreeSet<NodeId>>,
    /// Nodes that may have volumes which the state does not contain, because they have not reported their
    /// volumes since the cluster was restored.
    unreported: OnceCell<Vec<&'a Node>>,
    held_stand_ins: OnceCell<Vec<&'a Volume>>,
    node_subnets: NodeSubnets<'a>,
    csi: CsiLocations<'a>,
    pub(crate) shared_paths: SharedPaths<'a>,
    /// `None` in the state machine.
    unwritten_copies: Option<UnwrittenCopies<'a>>,
    /// Services that use the namespaces of others.
    pub(super) namespace_users: OnceCell<NamespaceUsers<'a>>,
}

impl<'a> Locations<'a> {
    /// Starts with the nodes in `state`.
    #[must_use]
    pub fn new(state: &'a State) -> Self {
        Locations {
            state,
            steps: replay::placements::select_steps(state),
            added_nodes: BTreeMap::new(),
            unreported: OnceCell::new(),
            held_stand_ins: OnceCell::new(),
            node_subnets: NodeSubnets::new(state, state.networks_by_name()),
            csi: CsiLocations::new(state),
            shared_paths: SharedPaths::new(state),
            unwritten_copies: None,
            namespace_users: OnceCell::new(),
        }
    }

    /// Like [`Locations::new`], but also keeps the writers of unwritten directories on one node, and new
    /// reservations out of the nodes' system reserves.
    pub fn for_leader(state: &'a State) -> Self {
        Locations { unwritten_copies: Some(UnwrittenCopies::new(state)), ..Locations::new(state) }
    }

    pub(crate) fn is_for_leader(&self) -> bool {
        self.unwritten_copies.is_some()
    }

    /// Checks whether the volumes and networks of `candidate` allow it to run on `node`, which has `load`.
    /// The task of a replicated service must run on a node of its volumes, if they have one, and its networks
    /// need a free address there.
    ///
    /// # Errors
    /// When a volume or the directory of a bind mount is on another node, a volume is being removed or moved,
    /// or a network has no free address or cannot be on the node.
    pub fn check(&self, candidate: Candidate<'_>, node: &Node, load: &NodeLoad) -> Result<(), Reason> {
        self.check_volumes(candidate, node)?;
        self.steps.check_paths(self, candidate, node)?;
        if let Some(copies) = &self.unwritten_copies {
            copies.check(candidate, node.id)?;
        }
        self.node_subnets.check(&candidate.template.container, node, load)
    }

    pub(super) fn check_volumes(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        list_volumes(self.state, candidate, Some(node))
            .try_for_each(|name| self.check_volume(&name, candidate, node))
    }

    /// Rejects a task whose slot may have image volumes that a restored state does not know.
    pub(super) fn check_unreported_image_volumes(&self, candidate: Candidate<'_>) -> Result<(), Reason> {
        let unreported = self.state.find_unreported_image_node(candidate, self.list_unreported());
        let Some(Node { name, .. }) = unreported else { return Ok(()) };
        Err(Reason::Volume(format!(
            "the data of its image's volumes may be on {name}, not connected since the cluster was restored (if the \
             node is lost: wharf node rm {name})"
        )))
    }

    /// Rejects a task whose host path is being copied or restored.
    pub(crate) fn check_held_paths(&self, candidate: Candidate<'_>) -> Result<(), Reason> {
        let (state, container) = (self.state, &candidate.template.container);
        if container.list_mounted_directories().next().is_none() {
            return Ok(());
        }
        let Some(service) = state.service(candidate.service) else { return Ok(()) };
        let held = self.held_stand_ins.get_or_init(|| state.list_held_stand_ins().collect());
        match held.iter().find(|volume| volume.stands_in_for(&service.name, container)) {
            Some(volume) => {
                Err(Reason::Volume(format!("volume {} is being copied or restored", volume.name)))
            }
            None => Ok(()),
        }
    }

    /// Returns what a stack knows about a host path, or `None` if no task has written there.
    pub fn find_path_kind(&self, stack: &Arc<str>, source: &str) -> Option<PathKind> {
        self.shared_paths.find_kind(stack, source)
    }

    /// Returns whether a service publishes this port on every node, so that no task can publish it on its own
    /// node.
    #[must_use]
    pub fn is_published(&self, port: u16, protocol: Protocol) -> bool {
        self.state.publishing_service(port, protocol).is_some()
    }

    /// Checks whether the volume `name` allows `candidate` to run on `node`. The volume may not exist yet.
    ///
    /// After the checks for all volumes, the kind of the volume decides: a CSI volume has its own filter, a
    /// shared volume allows every node that has its plugin, and other volumes allow only their own node.
    fn check_volume(&self, name: &str, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        // The name may come from placeholders, so only now is it known whether the spec's author may use it.
        check_late_volume(self.state, candidate, name).map_err(|refusal| Reason::Volume(refusal.0))?;
        if node.volumes.to_delete.contains_key(name) {
            return Err(Reason::Volume(format!("the node is still deleting older data of volume {name}")));
        }
        // A task of a global service uses the volume's data on its own node, whatever other nodes have.
        let is_replica = matches!(candidate.slot, Slot::Replica(_));
        let Some(volume) = self.state.volume(name) else {
            return if is_replica { self.check_new_volume(name, node) } else { Ok(()) };
        };
        if volume.removing {
            return Err(Reason::Volume(format!("volume {name} is being removed")));
        }
        // Tests activate this bug to prove that the simulation detects it.
        if let Some(moving) = volume.moving
            && !planted_bugs::is_active(Bug::MovingVolumeUsed)
        {
            let to = self.state.node_name(moving.to);
            return Err(Reason::Volume(format!("volume {name} is being moved to {to}")));
        }
        self.steps.check_shared_storage(self, volume, candidate, node)?;
        if self.state.is_volume_returning(&volume.name) {
            return Err(Reason::Volume(format!("volume {name} is coming back from its deletion")));
        }
        if volume.hold.is_some() || self.state.is_being_replaced(volume) {
            return Err(Reason::Volume(format!("volume {name} is being copied or restored")));
        }
        if volume.data.has_vanished_on(node.id) {
            let restore = advise_restore(volume).map(|advice| advice + "; ").unwrap_or_default();
            let is_forced = self.state.needs_forced_empty_start(volume);
            let upgrade = if is_forced { "; upgrade the client if it lacks that option" } else { "" };
            return Err(Reason::Volume(format!(
                "the data of volume {name} is missing on {} ({restore}to start with an empty volume: {command}{upgrade})",
                node.name,
                command = self.state.format_empty_start(volume, node.id)
            )));
        }
        self.steps.check_standby(self.state, volume, node).map_err(|obstacle| Reason::Volume(obstacle.0))?;
        if self.csi.includes(volume) {
            return self
                .csi
                .check(volume, candidate, node, self.list_unreported())
                .map_err(|reason| Reason::Volume(reason.0));
        }
        // A driver is a Docker volume plugin. A plugin with global scope has the same data on every node.
        let driver = &volume.spec.driver;
        let scope = node.find_plugin_scope(&volume.spec.driver);
        if !driver.is_empty() && scope.is_none() {
            return Err(Reason::Volume(format!("no volume plugin {driver}")));
        }
        if volume.global && scope != Some(PluginScope::Global) {
            return Err(Reason::Volume(format!("volume plugin {driver} is not global")));
        }
        // The first placement records the scope of the plugin.
        let becomes_shared = !volume.data.has_home() && scope == Some(PluginScope::Global);
        // A task of a global service is only tied to the volume's node by a directory that is not `PerNode`.
        let needs_node_of_volume =
            is_replica || volume.find_binding().is_some_and(|binding| binding != Binding::PerNode);
        if !needs_node_of_volume || volume.is_shared() || becomes_shared {
            return Ok(());
        }
        if !self.added_nodes.contains_key(&volume.name) {
            super::bound_volumes::check(self.state, volume, candidate, node)?;
        }
        self.check_node_of_volume(volume, node)
    }

    /// Keeps a silent cluster from writing to storage that its original may still use.
    pub(crate) fn check_silence(
        &self,
        volume: &Volume,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<(), Reason> {
        let state = self.state;
        if !state.is_silent() || !volume.spec.can_hold_data() {
            return Ok(());
        }
        let is_shared = volume.is_shared()
            || self.csi.includes(volume)
            || node.find_plugin_scope(&volume.spec.driver) == Some(PluginScope::Global);
        let name = &volume.name;
        let is_written = || {
            let Some(service) = state.service(candidate.service) else { return false };
            let mounts = state.list_data_mounts(&service.name, &candidate.template.container, candidate.slot);
            mounts.iter().any(|mount| mount.is_writable && *mount.data.as_str() == **name)
        };
        if is_shared && is_written() {
            return Err(Reason::Volume(describe_shared_writer(&format!("volume {name}"))));
        }
        Ok(())
    }

    /// Checks a volume that is not in the state. An earlier placement of this batch may have chosen its node.
    fn check_new_volume(&self, name: &str, node: &Node) -> Result<(), Reason> {
        match self.added_nodes.get(name) {
            Some(nodes) if !nodes.contains(&node.id) => {
                Err(self.describe_location(name, nodes.iter().copied()))
            }
            Some(_) => Ok(()),
            None => self.check_missing_data(name).and_then(|()| self.check_unknown_nodes(name)),
        }
    }

    /// Checks that `node` has, or may get, a volume that can be on only one node.
    fn check_node_of_volume(&self, volume: &Volume, node: &Node) -> Result<(), Reason> {
        if planted_bugs::is_active(Bug::VolumeNodeIgnored) {
            return Ok(());
        }
        let name = &*volume.name;
        let added = self.added_nodes.get(name);
        if volume.data.is_on(node.id) && node.volumes.awaits_report {
            return Err(Reason::Volume(format!(
                "volume {name} was on the node, which has not connected since the cluster was restored"
            )));
        }
        if volume.data.is_on(node.id) || added.is_some_and(|nodes| nodes.contains(&node.id)) {
            return Ok(());
        }
        if !volume.data.has_home() && added.is_none() {
            return self.check_existing_data(volume, node);
        }
        if self.state.is_volume_lost(volume) {
            return Err(self.describe_lost_volume(volume));
        }
        Err(self
            .describe_location(name, volume.data.list_homes().chain(added.into_iter().flatten().copied())))
    }

    /// Checks whether a volume that is on no node yet may be placed on `node`. If a node already has data of
    /// the volume, only that node is allowed. If several nodes have data, the user must choose one.
    fn check_existing_data(&self, volume: &Volume, node: &Node) -> Result<(), Reason> {
        let name = &volume.name;
        match volume.find_origin() {
            Some(origin) if origin == node.id => return Ok(()),
            Some(origin) if self.state.node(origin).is_some() => {
                return Err(self.describe_location(name, [origin].into_iter()));
            }
            Some(_) => {
                return Err(Reason::Volume(format!(
                    "volume {name} is a directory of a node that has left the cluster (if another node has it: wharf volume use \
                     {name} --node NODE)"
                )));
            }
            None => {}
        }
        // After a restore of the cluster, a volume that had a standby waits until it is known which node has
        // written it last.
        self.state.check_writer_known(volume).map_err(|obstacle| Reason::Volume(obstacle.0))?;
        let nodes: Vec<&Node> =
            self.state.nodes_with_relevant_data(name).take(MAX_NAMED_NODES).map(|node| &**node).collect();
        if nodes.is_empty()
            && let Err(obstacle) = self.state.check_empty_start(volume)
        {
            self.check_missing_data(name)?;
            return Err(Reason::Volume(obstacle.0));
        }
        match nodes[..] {
            // The volume had a standby before the restore, so it must not silently start empty.
            [] if volume.standby_history.expects_data => {
                self.check_missing_data(name)?;
                let restore = advise_restore(volume).map(|advice| advice + "; ").unwrap_or_default();
                Err(Reason::Volume(format!(
                    "no node has volume {name} since the cluster was restored, but its standby may have a snapshot ({restore}to \
                     start with an empty volume: wharf volume use {name} --node NODE)"
                )))
            }
            [] => {
                self.check_missing_data(name)?;
                self.check_unknown_nodes(name)?;
                self.check_group(volume, node)
            }
            [owner] if !self.state.is_credible_about_volume(owner, name) => {
                // A restored state believes each node's copies, so it refuses an empty start beside them.
                let force = advise_force(self.state.level());
                Err(Reason::Volume(format!(
                    "only {}, which is not trusted, reports data of volume {name} (to use that data, or to start \
                     empty on another node: wharf volume use {name} --node NODE{force})",
                    owner.name
                )))
            }
            [owner] if owner.id == node.id => Ok(()),
            [owner] => Err(self.describe_location(name, [owner.id].into_iter())),
            _ => Err(Reason::Volume(format!(
                "volume {name} has different data on each of {} (to choose one: wharf volume use {name} --node NODE)",
                join_names(nodes.into_iter())
            ))),
        }
    }

    /// Rejects a node for a new directory volume if the other directories of its group are elsewhere. A group
    /// consists of directories that services mount together, so they must be on one node.
    fn check_group(&self, volume: &Volume, node: &Node) -> Result<(), Reason> {
        let group = volume.spec.directory.as_ref().map_or("", |directory| &directory.group);
        let Some(stack) = volume.stack.as_deref() else { return Ok(()) };
        if group.is_empty() {
            return Ok(());
        }
        // First volume of the group that is on another node, and that node.
        let mut elsewhere = None;
        for other in self.state.list_directory_volumes(stack) {
            if other.spec.directory.as_ref().is_none_or(|directory| directory.group != group) {
                continue;
            }
            let nodes = other
                .data
                .list_homes()
                .chain(self.added_nodes.get(&other.name).into_iter().flatten().copied());
            let origin = if !other.data.has_home() { other.find_origin() } else { None };
            for id in nodes.chain(origin).filter(|id| self.state.node(*id).is_some()) {
                if id == node.id {
                    return Ok(());
                }
                elsewhere.get_or_insert((&other.name, id));
            }
        }
        let Some((other, other_node)) = elsewhere else { return Ok(()) };
        let node = self.state.node_name(other_node);
        Err(Reason::Volume(format!(
            "volume {} is needed together with {other}, which is on {node}",
            volume.name
        )))
    }

    fn list_unreported(&self) -> &[&'a Node] {
        self.unreported.get_or_init(|| {
            self.state.nodes().map(|node| &**node).filter(|node| node.volumes.awaits_report).collect()
        })
    }

    /// Rejects a new empty volume while a node that may have its data has not reported its volumes.
    fn check_missing_data(&self, name: &str) -> Result<(), Reason> {
        let unreported = self.list_unreported();
        let mut possible_nodes =
            unreported.iter().copied().filter(|node| !node.volumes.to_delete.contains_key(name)).peekable();
        if possible_nodes.peek().is_none() {
            return Ok(());
        }
        let restore = self.state.volume(name).and_then(|volume| advise_restore(volume));
        let restore = restore.map(|advice| advice + "; ").unwrap_or_default();
        Err(Reason::Volume(format!(
            "volume {name} may be on {}, not connected since the cluster was restored (if the node is lost: wharf node \
             rm NODE; {restore}to start with an empty volume: wharf volume use {name} --node NODE)",
            join_names(possible_nodes)
        )))
    }

    /// Rejects a new empty volume that the backup of a silent cluster does not know. Its data may be on a
    /// node that has joined the original after the backup.
    fn check_unknown_nodes(&self, name: &str) -> Result<(), Reason> {
        let cluster = self.state.cluster().filter(|cluster| cluster.is_silent);
        let Some(restored) = cluster.and_then(|cluster| cluster.restores.last()) else { return Ok(()) };
        // The name of an anonymous volume is random.
        if self
            .state
            .volume(name)
            .is_some_and(|volume| volume.created < *restored || volume.spec.is_anonymous())
        {
            return Ok(());
        }
        Err(Reason::Volume(format!(
            "volume {name} is not in the backup from which the cluster was restored, and may be on a machine that \
             has joined later (join it again; if all machines are back: {ACTIVATE_COMMAND}; to start with an \
             empty volume: wharf volume use {name} --node NODE; upgrade the client if it lacks an option)"
        )))
    }

    fn describe_location(&self, name: &str, nodes: impl Iterator<Item = NodeId>) -> Reason {
        let node_name =
            |id: NodeId| self.state.node(id).map_or_else(|| id.to_string(), |node| node.name.clone());
        let nodes: BTreeSet<String> = nodes.map(node_name).collect();
        let nodes: Vec<String> = nodes.into_iter().take(MAX_NAMED_NODES).collect();
        Reason::Volume(format!("volume {name} is on {}", nodes.join(", ")))
    }

    /// Describes a volume whose nodes have all left the cluster.
    fn describe_lost_volume(&self, volume: &Volume) -> Reason {
        let nodes: Vec<&str> =
            volume.data.list_named_homes().take(MAX_NAMED_NODES).map(|(_, name)| &**name).collect();
        let name = &volume.name;
        let nodes = nodes.join(", ");
        if let Some(copy) = self.state.find_spare_copy(volume).filter(|copy| !copy.snapshot.is_empty()) {
            return Reason::Volume(format!(
                "volume {name} was on {nodes}, which left the cluster; {} has a copy of it (to start from that: {command})",
                copy.node.name,
                command = copy.format_command(name)
            ));
        }
        let copies = join_names(self.state.nodes_with_copies(volume).map(|node| &**node));
        let restore = advise_restore(volume).map(|advice| advice + "; ").unwrap_or_default();
        Reason::Volume(if copies.is_empty() {
            format!(
                "volume {name} was on {nodes}, which left the cluster ({restore}to start with an empty volume: wharf volume rm {name})"
            )
        } else {
            format!(
                "volume {name} was on {nodes}, which left the cluster; there is other data of it on {copies} (to use that: \
                 wharf volume use {name} --node NODE; {restore}to delete that data and start with an empty volume: wharf volume rm {name})"
            )
        })
    }

    /// Records that `candidate` will be placed on `node` when enough resources are free. The task of a global
    /// service adds its node to its volumes only when it is placed.
    pub fn reserve(&mut self, candidate: Candidate<'_>, node: NodeId) {
        // The events are discarded here. The placement itself will create them again.
        match candidate.slot {
            Slot::Replica(_) => drop(self.add_placement(candidate, node)),
            Slot::Node(_) => {
                self.node_subnets.add_placement(&candidate.template.container, node, &mut Vec::new());
            }
        }
    }

    /// Records that `candidate` is placed on `node`, and returns the events that this causes for its volumes
    /// and networks.
    pub fn add_placement(&mut self, candidate: Candidate<'_>, node: NodeId) -> Vec<Event> {
        self.steps.add_placement(self, candidate, node)
    }

    /// Records the volumes, directories and subnets that a placement claims, and returns their events.
    pub(crate) fn claim(&mut self, candidate: Candidate<'_>, node: NodeId) -> Vec<Event> {
        let mut events = Vec::new();
        for name in list_volumes(self.state, candidate, self.state.node(node).map(|node| &**node)) {
            let name = &*name;
            let volume = self.state.volume(name);
            if let Some(volume) = volume.filter(|volume| self.csi.includes(volume)) {
                events.extend(self.csi.add_placement(volume, node));
                continue;
            }
            let has_data = self.state.node(node).is_some_and(|node| node.volumes.has_data_of(name));
            if !has_data && volume.is_some_and(|volume| is_placed_on_write(volume, candidate)) {
                continue;
            }
            if volume.is_some_and(|volume| volume.data.is_on(node)) {
                continue;
            }
            let is_first_placement = !self.added_nodes.contains_key(name);
            let is_new_node = self.added_nodes.entry(name.into()).or_default().insert(node);
            if !is_new_node {
                continue;
            }
            // A volume that nobody has declared is created by its first task.
            if volume.is_none() && is_first_placement {
                let stack = self.state.service(candidate.service).map(|service| service.name.stack.clone());
                let spec = self.state.create_volume_spec(stack.as_deref(), name);
                events.push(Event::VolumeRecorded { name: name.into(), stack, spec });
            }
            events.push(Event::VolumePlaced { name: name.into(), node });
            // Without data on the node, the placement is only a reservation, which is undone if the task
            // never starts.
            if !has_data {
                events.push(Event::VolumeReserved { name: name.into(), node });
            }
        }
        events.extend(self.state.reserve_directories(candidate, node));
        if let Some(copies) = &mut self.unwritten_copies {
            copies.add_placement(candidate, node);
        }
        self.node_subnets.add_placement(&candidate.template.container, node, &mut events);
        events
    }
}

/// Returns whether the volume of a relative path only gets its node when a node reports a write. This needs a
/// mount of the path, because a mount of the volume by its name does not bring the project's files to the
/// node.
fn is_placed_on_write(volume: &Volume, candidate: Candidate<'_>) -> bool {
    volume.find_binding().is_some_and(|binding| binding != Binding::AtStart)
        && candidate.template.container.directory_mounts().any(|mount| *mount.volume == *volume.name)
}

/// Returns the names of the volumes that `candidate` has on `node`, including its slot's image volumes.
fn list_volumes<'a>(
    state: &'a State,
    candidate: Candidate<'a>,
    node: Option<&'a Node>,
) -> impl Iterator<Item = Cow<'a, str>> {
    let (container, slot) = (&candidate.template.container, candidate.slot);
    let service = state.service(candidate.service);
    let context = service.map(|service| TaskContext::new(service, slot, node));
    let of_image = service.into_iter().flat_map(move |service| service.list_image_volumes(container, slot));
    expand::expand_volume_names(container, context).chain(of_image.map(|(name, _)| Cow::Borrowed(&**name)))
}

/// Returns the names of the first nodes, for an error.
fn join_names<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    let names: Vec<&str> = nodes.take(MAX_NAMED_NODES).map(|node| node.name.as_str()).collect();
    names.join(", ")
}
