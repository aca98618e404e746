//! Plans the calls that create and delete the objects of a CSI volume in its driver: the volume itself
//! (`storage`) and its snapshots (`copies`).
//!
//! The volume is created lazily, in the topology ("place") of the first node with a waiting task. An object's
//! `requested` is set before its creation is requested, and its `handle` when the driver has answered.

use super::Planner;
use crate::csi::{Action, copies::find_fixed_directory};
use wharf_model::{CsiCopyState, CsiObject, CsiOrigin, CsiPlugin, Node, Topology, ids::NodeId};

impl Planner<'_> {
    /// Plans the calls for all objects. `waiting` has the nodes of the tasks that wait for the volume, with
    /// their plugins. `has_job` is true while a snapshot or restore runs.
    ///
    /// Returns true if the volume is being removed, and nothing is left of it.
    pub(super) fn plan_objects(&mut self, waiting: &[(&Node, &CsiPlugin)], has_job: bool) -> bool {
        // Nothing is deleted before the volume is detached from all nodes.
        if self.volume.removing && !self.csi.attachments.is_empty() {
            return false;
        }
        self.plan_copies(has_job);
        let storage = self.csi.storage.clone();
        if self.volume.removing {
            // The calls so far delete snapshots, and the volume waits for them. But a driver may refuse to
            // delete a snapshot while the volume depends on it, so the volume does not wait for calls that
            // have failed.
            let has_pending_call =
                self.plan.calls.iter().any(|call| !self.csi.failures.contains_key(&call.purpose));
            if has_pending_call {
                return false;
            }
            let is_deleted = self.delete(&storage, "it");
            return is_deleted && self.csi.copies.is_empty();
        }
        if let Some((node, plugin)) = waiting.first()
            && storage.handle.is_none()
        {
            // An earlier request may have taken effect, so it is repeated with the same place.
            let place = storage.requested.clone().unwrap_or_else(|| plugin.topology.clone());
            // If the driver has no capacity in the node's own place, the node is avoided for a while.
            let for_node = (!place.is_empty() && place == plugin.topology).then_some(node.id);
            self.create(&storage, "it", place, for_node);
        }
        false
    }

    /// Creates pending copies and deletes removed copies. Without a running snapshot or restore (`has_job`),
    /// nobody waits for an unfinished copy, so it is deleted.
    fn plan_copies(&mut self, has_job: bool) {
        for (name, mut copy) in self.csi.copies.clone() {
            let is_abandoned = !has_job && copy.state != CsiCopyState::Kept;
            if is_abandoned || self.volume.removing {
                copy.state = CsiCopyState::Removing;
                self.csi.copies.insert(name.clone(), copy.clone());
            }
            let object = &copy.object;
            let noun = format!("its snapshot {name}");
            match copy.state {
                CsiCopyState::Removing => {
                    // After a restore, a lost node may not have been detached from the previous data yet.
                    let mut attachments = self.csi.attachments.values();
                    let is_attached = attachments.any(|own| own.key == object.key && own.is_active());
                    if !is_attached && self.delete(object, &noun) {
                        self.csi.copies.remove(&name);
                    }
                }
                CsiCopyState::Refused(_) => {}
                _ if object.handle.as_ref().is_some_and(|handle| !handle.is_incomplete) => {}
                // The idempotent creation is repeated until the driver reports the copy as complete.
                CsiCopyState::Pending | CsiCopyState::Kept => {
                    let place = object.requested.as_ref().or(self.csi.storage.requested.as_ref());
                    self.create(object, &noun, place.cloned().unwrap_or_default(), /* for_node */ None);
                }
            }
        }
    }

    /// Plans the creation of an object, which users know as `noun`.
    fn create(&mut self, object: &CsiObject, noun: &str, place: Topology, for_node: Option<NodeId>) {
        // The controller plugin must be where the present volume is, or else in the requested place.
        let mut places = self.list_places();
        if places.is_empty() && !place.is_empty() {
            places.push(place.clone());
        }
        let Some((agent, plugin)) = self.choose_controller(&places) else { return };
        if !plugin.can_create && !object.origin.is_snapshot() {
            let driver = self.driver();
            return self.add_obstacle(format!(
                "CSI driver {driver} cannot create volumes: name an existing one with x-wharf-id in x-cluster-spec"
            ));
        }
        let action = Action::Create { origin: object.origin.clone(), place, for_node };
        self.add_call(format!("create {noun}"), (agent, Some(plugin)), (&object.key, ""), action);
    }

    /// Returns whether deleting an object would delete data that has to stay.
    ///
    /// An option such as `subDir` makes a driver use one fixed directory for all volumes. At feature level 5,
    /// a restore could create several objects in this directory, and deleting one would delete the files of
    /// all. So only the present volume may be deleted, and not even that one if the directory belongs to
    /// existing storage (`x-wharf-id`).
    fn is_directory_needed(&self, object: &CsiObject) -> bool {
        let is_present_volume = object.key == self.csi.storage.key;
        !object.origin.is_snapshot()
            && find_fixed_directory(&self.volume.spec).is_some()
            && (!is_present_volume || !self.spec.existing_id.is_empty())
    }

    /// Plans the deletion of an object, which users know as `noun`. Returns true if there is nothing to
    /// delete.
    fn delete(&mut self, object: &CsiObject, noun: &str) -> bool {
        // Existing storage was created by somebody else, so the cluster never deletes it.
        if object.origin == CsiOrigin::Existing || self.is_directory_needed(object) {
            return true;
        }
        match (&object.handle, &object.requested) {
            // The object was never created, or is deleted.
            (None, None) => return true,
            // The driver may have created the object. Only repeating the creation reveals the id to delete.
            (None, Some(place)) => self.create(object, noun, place.clone(), /* for_node */ None),
            (Some(handle), _) => {
                // The handle of a snapshot has no topology, so the place for which its volume was requested
                // is used.
                let requested =
                    object.requested.iter().filter(|place| object.origin.is_snapshot() && !place.is_empty());
                let places: Vec<Topology> = handle.topology.iter().chain(requested).cloned().collect();
                if let Some((agent, plugin)) = self.choose_controller(&places) {
                    let action = Action::Delete { origin: object.origin.clone() };
                    let object = (&*object.key, &*handle.id);
                    self.add_call(format!("delete {noun}"), (agent, Some(plugin)), object, action);
                }
            }
        }
        false
    }
}
