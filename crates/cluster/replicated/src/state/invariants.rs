//! Invariants that hold after every command, whatever the leader has proposed. The behaviour tests and the
//! simulation check them. Controllers do not, because a check reads the whole state.

use super::{SnapshotItem, State};
use thiserror::Error;

/// Description of an invariant that does not hold.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct BrokenInvariant(String);

impl State {
    /// Checks that ids cannot be reused, that tasks refer to existing objects, and that the indexes agree
    /// with the objects.
    ///
    /// # Errors
    /// Returns the first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), BrokenInvariant> {
        self.check_ids()?;
        self.check_task_references()?;
        self.check_indexes()
    }

    fn check_ids(&self) -> Result<(), BrokenInvariant> {
        let highest = [
            self.nodes.get_max().map(|(id, _)| id.0),
            self.services.get_max().map(|(id, _)| id.0),
            self.tasks.get_max().map(|(id, _)| id.0),
        ];
        match highest.into_iter().flatten().find(|id| *id >= self.next_id) {
            Some(id) => Err(BrokenInvariant(format!("id {id} is in use, and would be assigned again"))),
            None => Ok(()),
        }
    }

    fn check_task_references(&self) -> Result<(), BrokenInvariant> {
        for task in self.tasks.values() {
            let is_live = task.node.is_some() && !task.is_final();
            let missing = if self.service(task.service).is_none() {
                "service"
            } else if is_live && self.template_of(task).is_none() {
                "template"
            } else if is_live && task.node.and_then(|node| self.node(node)).is_none() {
                "node"
            } else {
                continue;
            };
            return Err(BrokenInvariant(format!("the {missing} of task {} does not exist", task.id)));
        }
        Ok(())
    }

    /// Events update the indexes incrementally, and a restore builds them from the objects. If the results
    /// differed, a controller that has restarted would decide differently from the others.
    fn check_indexes(&self) -> Result<(), BrokenInvariant> {
        let mut rebuilt = State::default();
        // The history and the responses come last. They are long, and have no index.
        self.snapshot_items()
            .take_while(|item| !matches!(item, SnapshotItem::Record(_) | SnapshotItem::Response(..)))
            .for_each(|item| rebuilt.restore_item(item));
        macro_rules! compare {
            ($($index:ident),*) => {$(
                if self.$index != rebuilt.$index {
                    return Err(BrokenInvariant(format!(
                        "the index {} is {:?}, but the objects give {:?}",
                        stringify!($index), self.$index, rebuilt.$index
                    )));
                }
            )*};
        }
        compare!(
            node_names,
            socket_nodes,
            trusted_nodes,
            wireguard_keys,
            service_names,
            removing_services,
            remounted_services,
            slots,
            loads,
            device_needs,
            volume_holders,
            returning_volumes,
            written_data,
            image_volume_names,
            path_directories,
            node_directories,
            published_ports,
            dependents,
            affinity_owners,
            priorities,
            lost_tasks,
            unplaced_tasks
        );
        Ok(())
    }
}
