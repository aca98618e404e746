//! The placement filter for CSI volumes. A node may get a task if it runs the volume's driver, is in a
//! topology from which the volume can be reached, and is below the driver's limit of volumes. If the volume
//! can be on only one node, no other node may be using it.
//!
//! This only chooses nodes. The volume's plan ([`crate::csi`]) later decides when a task may use the volume
//! there.

use super::{Candidate, check_placement_rules};
use crate::{
    csi::{create_record, describe_places, find_node_plugin, is_reachable},
    event::Event,
    state::{CsiUsers, State, csi::is_csi_volume},
};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{CsiPlugin, CsiRole, CsiSpec, Mode, Node, Task, Volume, error::Obstacle, ids::NodeId};

/// Nodes of CSI volumes, with the nodes that the placements accepted so far add.
#[derive(Clone, Debug)]
pub(super) struct CsiLocations<'a> {
    state: &'a State,
    /// Names of the drivers for which a service declares a node plugin. Computed on first use.
    drivers: OnceCell<BTreeSet<&'a str>>,
    /// Tasks that use each CSI volume, by the volume's name. Computed on first use.
    users: OnceCell<CsiUsers<'a>>,
    /// Nodes that the accepted placements add to each volume.
    added_nodes: BTreeMap<&'a str, BTreeSet<NodeId>>,
}

impl<'a> CsiLocations<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        CsiLocations { state, drivers: OnceCell::new(), users: OnceCell::new(), added_nodes: BTreeMap::new() }
    }

    /// Returns whether a volume belongs to a CSI driver. The result is the same as with
    /// [`State::is_csi_volume`], but the services are examined only once.
    pub(super) fn includes(&self, volume: &Volume) -> bool {
        let list_drivers = || {
            // Single containers, as from `docker run`, are not trusted as drivers.
            let services = self.state.services().filter(|service| !service.is_run());
            let declared = services.filter_map(|service| service.spec.template.container.csi_driver.as_ref());
            declared.filter(|own| own.role.includes(CsiRole::Node)).map(|own| own.name.as_str()).collect()
        };
        is_csi_volume(volume, || self.drivers.get_or_init(list_drivers).contains(volume.spec.driver.as_str()))
    }

    fn users(&self) -> &CsiUsers<'a> {
        self.users.get_or_init(|| self.state.list_csi_users())
    }

    /// Returns the nodes with tasks that are to use a volume, without the tasks for which `is_ignored` is
    /// true.
    fn list_nodes(&self, name: &str, is_ignored: impl Fn(&Task) -> bool) -> impl Iterator<Item = NodeId> {
        let tasks = self.users().get(name).into_iter().flatten();
        let tasks = tasks.filter(move |task| task.is_wanted() && !is_ignored(task));
        tasks.filter_map(|task| task.node).chain(self.added_nodes.get(name).into_iter().flatten().copied())
    }

    /// Checks whether `candidate` could get a volume on `node`. `unreported` are the nodes that have not
    /// connected since the cluster was restored.
    pub(super) fn check(
        &self,
        volume: &Volume,
        candidate: Candidate<'_>,
        node: &Node,
        unreported: &[&Node],
    ) -> Result<(), Obstacle> {
        let name = &*volume.name;
        let default = CsiSpec::default();
        let spec = volume.spec.csi.as_deref().unwrap_or(&default);
        let plugin = find_node_plugin(self.state, node, &volume.spec.driver)?;
        // The handle is the driver's answer when it has created the volume. Until then, the places
        // (topologies) that the user has allowed apply.
        let handle = volume.csi.as_ref().and_then(|csi| csi.storage.handle.as_ref());
        let places = handle.map_or(&spec.requisite, |handle| &handle.topology);
        if !is_reachable(places, &plugin.topology) {
            return Err(Obstacle(format!(
                "volume {name} can be reached only from {}",
                describe_places(places)
            )));
        }
        if let Some(refusal) = volume.csi.as_ref().and_then(|csi| csi.refusals.get(&node.id)) {
            return Err(Obstacle(format!("the driver has no room for volume {name}: {}", refusal.reason)));
        }
        if let Some(other) = unreported.first()
            && spec.is_for_one_node()
        {
            return Err(Obstacle(format!(
                "volume {name} may be in use on {0}, not connected since the cluster was restored (if the node is lost: \
                 wharf node rm {0})",
                other.name
            )));
        }
        let mut nodes = self.list_nodes(name, |task| self.is_replaced_elsewhere(task, candidate));
        if spec.is_for_one_node() {
            if let Some(other) = nodes.find(|other| *other != node.id) {
                return Err(Obstacle(format!("volume {name} is in use on {}", self.state.node_name(other))));
            }
        } else if handle.is_none() && !plugin.topology.is_empty() && nodes.next().is_some() {
            // The topology of the volume is only known once the driver has created it for the first node, so
            // further tasks wait.
            return Err(Obstacle(format!("volume {name} is being created")));
        }
        self.check_limit(volume, candidate, node, plugin)
    }

    /// Returns whether `candidate` is the successor of `task`, cannot run on the node of `task`, and only
    /// starts after `task` has stopped. Then `task` must not tie the volume to its node.
    fn is_replaced_elsewhere(&self, task: &Task, candidate: Candidate<'_>) -> bool {
        let service = self.state.service(task.service).filter(|service| service.id == candidate.service);
        let stops_first = service.is_some_and(|service| {
            service.spec.mode == Mode::Replicated { replicas: 1 }
                && !service.starts_successor_first(task.template_version, service.template_version)
        });
        let node = task.node.and_then(|node| self.state.node(node));
        stops_first && node.is_some_and(|node| check_placement_rules(candidate, node).is_err())
    }

    /// Checks that the node can have the volumes of `candidate` beside the volumes of its other tasks.
    fn check_limit(
        &self,
        volume: &Volume,
        candidate: Candidate<'_>,
        node: &Node,
        plugin: &CsiPlugin,
    ) -> Result<(), Obstacle> {
        let max = plugin.max_volumes;
        let driver = &volume.spec.driver;
        // The driver has no limit.
        if max == 0 {
            return Ok(());
        }
        // Count the driver's volumes that the node has already, together with the candidate's volumes.
        let used = self.users().keys().chain(self.added_nodes.keys()).copied();
        let used = used.filter(|name| self.list_nodes(name, |_| false).any(|other| other == node.id));
        let mut names: BTreeSet<&str> = used.collect();
        names.extend(candidate.template.container.volume_names().chain([&*volume.name]));
        names.retain(|name| self.state.volume(name).is_some_and(|other| other.spec.driver == *driver));
        if names.len() as u64 <= max {
            Ok(())
        } else {
            Err(Obstacle(format!(
                "CSI driver {driver} allows no more volumes on the node (its limit is {max})"
            )))
        }
    }

    /// Records that a task with a volume is placed on `node`. At the first use of the volume, returns the
    /// event that creates its CSI record.
    pub(super) fn add_placement(&mut self, volume: &'a Volume, node: NodeId) -> Option<Event> {
        let is_first = volume.csi.is_none() && !self.added_nodes.contains_key(&*volume.name);
        self.added_nodes.entry(&volume.name).or_default().insert(node);
        if !is_first {
            return None;
        }
        let csi = Arc::new(create_record(self.state, volume));
        Some(Event::CsiVolumeChanged { name: volume.name.clone(), csi })
    }
}
