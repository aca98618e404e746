//! Decides which tasks may use a CSI volume.
//!
//! The scheduler has already placed these tasks. A task is *admitted* when it is added to the volume's
//! attachment for its node. An agent starts only admitted tasks, so this is the fencing that prevents a
//! second writer. A task waits while another node has the volume, and is replaced if its node cannot get the
//! volume at all.

use super::Planner;
use crate::csi::{find_node_plugin, is_reachable};
use wharf_model::{
    CsiAttachment, CsiPlugin, CsiSharing, DesiredState, Node, NodeState, Task, error::Obstacle,
};

impl<'a> Planner<'a> {
    /// Removes ended tasks from the record, and expired refusals: the notes that the driver has no capacity
    /// for a node.
    pub(super) fn forget_ended_tasks(&mut self) {
        for (node, attachment) in &mut self.csi.attachments {
            let count = attachment.tasks.len();
            attachment.tasks.retain(|id| self.state.task(*id).is_some_and(|task| !task.is_final()));
            if attachment.tasks.len() < count {
                attachment.last_used = self.now;
            }
            // The node has left the cluster, so it can no longer unmount the volume, which is only detached.
            if self.state.node(*node).is_none() {
                attachment.is_given_up = true;
                attachment.is_leaving = true;
                attachment.needs_unmount = false;
            }
        }
        self.csi.refusals.retain(|_, refusal| refusal.until > self.now);
    }

    /// Admits the tasks that should run, the oldest first. Returns the nodes of the tasks that still wait,
    /// with their plugins.
    pub(super) fn admit_tasks(&mut self) -> Vec<(&'a Node, &'a CsiPlugin)> {
        let mut tasks: Vec<&Task> = self.users.iter().map(|task| &***task).collect();
        tasks.retain(|task| task.is_wanted() && task.desired == DesiredState::Running);
        tasks.sort_by_key(|task| task.id);
        let mut waiting = Vec::new();
        for task in tasks {
            let Some(node) = task.node.and_then(|node| self.state.node(node)) else { continue };
            let attachment = self.csi.attachments.get(&node.id);
            let is_admitted = attachment.is_some_and(|own| own.tasks.contains(&task.id));
            // The context is set once the volume is attached. Until then, the node is checked even for an
            // admitted task, because the driver can still refuse it.
            let is_attached = attachment.is_some_and(|own| own.context.is_some());
            if is_admitted && is_attached {
                continue;
            }
            let plugin = match self.check_node(task, node) {
                Ok(plugin) => plugin,
                Err(Obstacle(reason)) => {
                    self.add_obstacle(reason);
                    continue;
                }
            };
            if is_admitted {
                continue;
            }
            if !self.try_admit(task, node, plugin) {
                waiting.push((&**node, plugin));
            }
        }
        waiting
    }

    /// Returns the plugin of a task's node, or why the node cannot get the volume. Adds the task to
    /// `misplaced` if it has to be replaced on another node.
    fn check_node(&mut self, task: &Task, node: &'a Node) -> Result<&'a CsiPlugin, Obstacle> {
        let name = &node.name;
        let plugin = find_node_plugin(self.state, node, self.driver())
            .map_err(|reason| Obstacle(format!("{reason} on {name}")))?;
        let reason = match self.csi.refusals.get(&node.id) {
            Some(refusal) => format!("the driver has no room for it on {name}: {}", refusal.reason),
            None if !is_reachable(&self.list_places(), &plugin.topology) => {
                format!("it cannot be reached from {name}")
            }
            None => match self.find_keeping_node().filter(|other| other.id != node.id) {
                Some(other) => format!("it is in use on {}", other.name),
                None => return Ok(plugin),
            },
        };
        // A run is a single container, as from `wharf run`, whose task is never replaced. So it waits instead
        // of being stopped.
        if self.state.service(task.service).is_some_and(|service| !service.is_run()) {
            self.misplaced.push(task.id);
        }
        Err(Obstacle(reason))
    }

    /// Returns the node that keeps a volume which can be on only one node: a ready node that is not being
    /// drained, and has an admitted task that should keep running. Other tasks may have been placed elsewhere
    /// while that node was down.
    fn find_keeping_node(&self) -> Option<&'a Node> {
        if !self.spec.is_for_one_node() {
            return None;
        }
        let attachments = self.csi.attachments.values();
        let tasks =
            attachments.flat_map(|attachment| &attachment.tasks).filter_map(|id| self.state.task(*id));
        let mut nodes = tasks.filter(|task| task.is_wanted()).filter_map(|task| self.state.node(task.node?));
        nodes
            .find(|node| node.status.state == NodeState::Ready && !node.must_release_tasks())
            .map(|node| &**node)
    }

    /// Adds a task to the attachment of its node. Returns false if it has to wait.
    fn try_admit(&mut self, task: &Task, node: &Node, plugin: &CsiPlugin) -> bool {
        // Without a handle, the driver has not created the volume yet.
        let Some(volume_id) = self.csi.storage.handle.as_ref().map(|handle| handle.id.clone()) else {
            return false;
        };
        if let Some(reason) = self.find_conflict(task, node) {
            self.add_obstacle(reason);
            return false;
        }
        let key = self.csi.storage.key.clone();
        let attachment = self.csi.attachments.entry(node.id).or_insert_with(|| CsiAttachment {
            node_name: node.name.clone(),
            node_id: plugin.node_id.clone(),
            key,
            volume_id,
            ..CsiAttachment::default()
        });
        attachment.tasks.insert(task.id);
        // This requests a new `Mount` call, which tells the agent about the task.
        attachment.mounted_by = None;
        true
    }

    /// Returns why a task cannot be admitted on `node` now. It has to wait if:
    ///
    /// * another node has an admitted task or an active attachment, and the volume can be on only one node,
    /// * the sharing mode excludes it because of another admitted task, or
    /// * the previous attachment on its own node is still being undone.
    fn find_conflict(&self, task: &Task, node: &Node) -> Option<String> {
        for (id, attachment) in &self.csi.attachments {
            let name = &attachment.node_name;
            let is_own_node = *id == node.id;
            let blocks_other_nodes = !is_own_node && self.spec.is_for_one_node();
            let mut others = attachment.tasks.iter().filter_map(|id| self.state.task(*id));
            let other = others.find(|other| blocks_other_nodes || self.exclude_each_other(task, other));
            if let Some(other) = other {
                let is_down = self.state.node(*id).is_some_and(|node| node.status.state == NodeState::Down);
                let hint = if is_down {
                    format!(", which is down (if the machine is off: wharf node down {name})")
                } else {
                    String::new()
                };
                return Some(format!("{} uses it on {name}{hint}", self.state.task_name(other)));
            }
            if (blocks_other_nodes && attachment.is_active()) || (is_own_node && attachment.is_leaving) {
                return Some(format!("it has to leave {name} first"));
            }
        }
        None
    }

    /// Returns whether the volume's sharing mode forbids two tasks to use it at the same time.
    fn exclude_each_other(&self, first: &Task, second: &Task) -> bool {
        match self.spec.sharing {
            CsiSharing::All | CsiSharing::ReadOnly => false,
            CsiSharing::None => true,
            CsiSharing::OneWriter => self.may_write(first) && self.may_write(second),
        }
    }

    fn may_write(&self, task: &Task) -> bool {
        let Some(template) = self.state.template_of(task) else { return false };
        // The names of the task's volumes have the order of their mounts.
        let mut mounts = template
            .container
            .mounts
            .iter()
            .filter(|mount| mount.volume_name().is_some())
            .zip(self.state.volumes_of(task));
        mounts.any(|(mount, name)| *name == *self.volume.name && !mount.read_only)
    }
}
