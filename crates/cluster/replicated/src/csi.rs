//! Decisions about the volumes of CSI drivers (Container Storage Interface, as in Kubernetes).
//!
//! The replicated state has a *record* for each volume (`CsiVolume`): what exists in the driver, and on which
//! nodes it is attached and mounted. A *plugin* is a container of the driver. The leader compares the record
//! with the volume's tasks, and makes the necessary calls, one at a time, through the agents of the plugins.
//!
//! * `plan`: finds what a volume needs next
//! * `call`: the calls, and how they change the record
//! * `retries`: decides when a failed call is repeated
//! * `plugins`: finds the plugins that answer calls
//! * `copies`: changes of the record for snapshots and restores
//! * `keys`: names of objects in a driver
//! * `defaults`: settings that drivers need and users have not given

mod call;
mod copies;
mod defaults;
mod keys;
mod plan;
mod plugins;
mod retries;

pub use call::{Action, Call, CallError, ErrorKind};
pub use copies::{add_snapshot, check_no_dependents, finish_restore, start_restore};
pub use defaults::{choose_default_fs_type, choose_snapshot_options};
pub use plan::{Plan, explain_task, plan_volume};
pub(crate) use plugins::describe_places;
pub use plugins::{find_controller, find_node_plugin, is_reachable};
pub use retries::Retries;

use crate::state::State;
use wharf_model::{CsiHandle, CsiObject, CsiOrigin, CsiVolume, Volume, ids::NodeId, level::Level};

/// Returns the record of a volume whose first task is being placed.
pub(crate) fn create_record(state: &State, volume: &Volume) -> CsiVolume {
    let cluster = state.cluster().map_or("", |cluster| &cluster.id);
    // Below feature level 6, all replicas must compute the name that older versions do.
    let create_key = if state.level() >= Level::CSI_VOLUME_KEYS {
        keys::create_volume_key
    } else {
        keys::create_plain_key
    };
    // The key is the volume's name in the driver. The cluster and the time make it unique.
    let key = create_key(&volume.name, &format!("{cluster} {} {}", volume.name, state.now().0));
    // A volume that names existing storage (`x-wharf-id`) is not created, so its handle is known at once.
    let handle = volume.spec.find_existing_id().map(|id| CsiHandle {
        id: id.to_owned(),
        context: volume.spec.options.clone(),
        ..CsiHandle::default()
    });
    let origin = if handle.is_some() { CsiOrigin::Existing } else { CsiOrigin::Empty };
    CsiVolume {
        identity: key.clone(),
        revision: 0,
        storage: CsiObject { key, origin, requested: None, handle },
        attachments: Default::default(),
        copies: Default::default(),
        refusals: Default::default(),
        failures: Default::default(),
    }
}

/// Records that a user has declared these machines to be off. Their volumes are then detached without an
/// unmount, unless a task still counts as running there.
pub fn give_up_nodes(state: &State, csi: &mut CsiVolume, nodes: &[NodeId]) {
    for (_, attachment) in csi.attachments.iter_mut().filter(|(node, _)| nodes.contains(node)) {
        if attachment.tasks.iter().all(|id| state.task(*id).is_none_or(|task| task.is_final())) {
            attachment.is_given_up = true;
            attachment.is_leaving = true;
        }
    }
}
