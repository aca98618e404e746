//! Attaches and mounts a CSI volume on the nodes whose tasks may use it (see `admission`), and unmounts and
//! detaches it on the other nodes. An attachment is the record of the volume's state on one node.
//!
//! # States of an attachment
//!
//! ```text
//!  a task is admitted --> recorded -- Attach --> attached -- Mount --> mounted
//!                                                                         | the last task ends
//!                                                                         v
//!             no record <-- Detach -- unmounted <------ Unmount ------- idle
//! ```
//!
//! An idle volume stays mounted for [`LINGER_TIME`], in case the node gets the next task. Drivers that cannot
//! attach skip `Attach` and `Detach`. A call can take effect although its response is lost, so `needs_detach`
//! and `needs_unmount` record that it was requested, not that it succeeded.
//!
//! `Unmount` comes before `Detach`, because a node that does not respond may still write. The volume skips
//! that step only if the node is *given up* (`is_given_up`): a user has declared its machine off, or the node
//! has left the cluster.
//!
//! # Names in a call
//!
//! The driver knows a volume by its `key`, the name under which Wharf has requested it, and by the
//! `volume_id` that the driver has given to it. Calls take both from the attachment, because a restore can
//! replace the volume's storage while a node still has the previous one. `node` is Wharf's id of the
//! attachment's node, and `node_id` is the driver's id of the same node.

use super::Planner;
use crate::csi::{Action, find_node_plugin};
use std::{collections::BTreeMap, time::Duration};
use wharf_model::{CsiAttachment, CsiOrigin, CsiPlugin, CsiRole, Node, NodeState, ids::NodeId};

/// Time for which a node keeps a volume that nobody needs. Its last task may get a successor there.
const LINGER_TIME: Duration = Duration::from_secs(2);

impl Planner<'_> {
    /// Plans the next step of each attachment. `waiting` has the nodes of tasks that were not admitted.
    pub(super) fn plan_attachments(&mut self, waiting: &[(&Node, &CsiPlugin)]) {
        for (node, attachment) in self.csi.attachments.clone() {
            if !attachment.tasks.is_empty() {
                self.plan_setup(node, &attachment);
            } else if !self.may_stay(node, &attachment, waiting) {
                self.plan_teardown(node, &attachment);
            }
        }
    }

    /// Plans the attach call, or the mount call once the volume is attached. A restarted plugin has to mount
    /// again.
    fn plan_setup(&mut self, node: NodeId, attachment: &CsiAttachment) {
        let node_name = &attachment.node_name;
        let key_and_volume_id = (&*attachment.key, &*attachment.volume_id);
        // The context is the driver's answer to `Attach`, so without it the volume is not attached yet.
        let Some(context) = attachment.context.clone() else { return self.attach(node, attachment) };
        let Some(ready_node) = self.state.node(node).filter(|node| node.status.state == NodeState::Ready)
        else {
            return;
        };
        match find_node_plugin(self.state, ready_node, self.driver()) {
            Ok(plugin) if attachment.mounted_by == Some((plugin.task, plugin.pid)) => {}
            Ok(plugin) => {
                let action = Action::Mount { context, tasks: attachment.tasks.clone() };
                self.add_call(
                    format!("mount it on {node_name}"),
                    (node, Some(plugin)),
                    key_and_volume_id,
                    action,
                );
            }
            Err(reason) => self.add_obstacle(format!("{reason} on {node_name}")),
        }
    }

    /// Plans the attach call, or marks the volume as attached if its driver needs no such call.
    fn attach(&mut self, node: NodeId, attachment: &CsiAttachment) {
        // The driver has recently had no capacity for this node, so it is not asked again yet.
        if self.csi.refusals.contains_key(&node) {
            return;
        }
        // A controller plugin is the part of a driver that creates and attaches volumes. A driver may lack
        // one only if its volumes exist already.
        let needs_controller = self.csi.storage.origin != CsiOrigin::Existing
            || self.state.services_of_csi_driver(self.driver(), CsiRole::Controller).next().is_some();
        if needs_controller {
            // The controller plugin may run on another node, whose agent then makes the call. `list_places`
            // returns the volume's CSI topologies, such as zones, for which the plugin is chosen.
            let Some((controller_node, plugin)) = self.choose_controller(&self.list_places()) else { return };
            if plugin.can_attach {
                let purpose = format!("attach it to {}", attachment.node_name);
                let node_id = &attachment.node_id;
                let action = Action::Attach { node, node_id: node_id.clone() };
                let key_and_volume_id = (&*attachment.key, &*attachment.volume_id);
                return self.add_call(purpose, (controller_node, Some(plugin)), key_and_volume_id, action);
            }
        }
        // The driver needs no attach call. An empty context marks the volume as attached.
        if let Some(stored) = self.csi.attachments.get_mut(&node) {
            stored.context = Some(BTreeMap::new());
        }
    }

    /// Returns whether a node keeps the volume without an admitted task, because it will probably need it
    /// again.
    fn may_stay(&self, node: NodeId, attachment: &CsiAttachment, waiting: &[(&Node, &CsiPlugin)]) -> bool {
        let is_needed_elsewhere =
            self.spec.is_for_one_node() && waiting.iter().any(|(other, _)| other.id != node);
        let is_attached = attachment.context.is_some();
        // A hold keeps all tasks from using the volume, for example during a restore.
        let is_on_hold = self.volume.hold.is_some();
        let must_go = attachment.is_leaving
            || !is_attached
            || is_needed_elsewhere
            || self.volume.removing
            || is_on_hold
            || self.state.node(node).is_none_or(|node| node.must_release_tasks());
        // `users` are the tasks with this volume that are placed on a node and have not ended.
        let has_next_task = || self.users.iter().any(|task| task.node == Some(node) && task.is_wanted());
        !must_go && (self.now < attachment.last_used.plus(LINGER_TIME) || has_next_task())
    }

    /// Plans the unmount call, then the detach call, and finally removes the attachment. Each invocation
    /// plans only the next step:
    ///
    /// ```text
    /// needs_unmount  node                 needs_detach  step
    /// yes            ready                any           Unmount
    /// yes            not ready            any           wait, and tell users why
    /// yes            not ready, given up  yes           Detach
    /// yes            not ready, given up  no            keep the record, unless the volume is being removed
    /// no             any                  yes           Detach
    /// no             any                  no            remove the record
    /// ```
    fn plan_teardown(&mut self, node: NodeId, attachment: &CsiAttachment) {
        let node_name = &attachment.node_name;
        let key_and_volume_id = (&*attachment.key, &*attachment.volume_id);
        let ready_node = self.state.node(node).filter(|node| node.status.state == NodeState::Ready);
        if let Some(ready_node) = ready_node
            && attachment.needs_unmount
        {
            // Without a plugin on the node, its agent only confirms that nothing is mounted.
            let plugin = find_node_plugin(self.state, ready_node, self.driver()).ok();
            self.add_call(
                format!("unmount it on {node_name}"),
                (node, plugin),
                key_and_volume_id,
                Action::Unmount,
            );
        } else if attachment.needs_unmount && !attachment.is_given_up {
            // The machine may only be cut off, and its kernel may still write to the mounted file system.
            self.add_obstacle(format!(
                "it is still mounted on {node_name}, which does not respond (if the machine is off: wharf node down {node_name})"
            ));
        } else if attachment.needs_detach {
            let Some((controller_node, plugin)) = self.choose_controller(&self.list_places()) else { return };
            // In these cases the driver may not know the volume or the node, so "not found" counts as
            // success.
            let may_be_gone = attachment.is_given_up || attachment.context.is_none() || self.volume.removing;
            let action = Action::Detach { node, node_id: attachment.node_id.clone(), may_be_gone };
            self.add_call(
                format!("detach it from {node_name}"),
                (controller_node, Some(plugin)),
                key_and_volume_id,
                action,
            );
        } else if !attachment.needs_unmount || self.volume.removing {
            self.csi.attachments.remove(&node);
        }
        // Otherwise, the record stays so that the node unmounts the volume when it returns. It blocks no
        // other node.
    }
}
