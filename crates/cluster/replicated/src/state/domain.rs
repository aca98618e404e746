//! Applies events to the state. This makes no decisions and cannot fail: an event about a missing object has
//! no effect.
//!
//! Each kind of object (nodes, services, volumes, …) has an implementation of the trait `Domain`, which
//! applies the events about such objects, describes them for the history, and tells the leader what to
//! reconcile. `Event::find_domain` routes each event to its domain.

use super::{
    ReconcileQueue, State, access::Accounts, audit::Audit, certificates::Certificates, cluster::Cluster,
    directories::Directories, files::Files, history::Content, networks::Networks, nodes::Nodes,
    proxy::Proxies, registries::Registries, services::events::Services, tasks::events::Tasks,
    volumes::events::Volumes,
};
use crate::{
    event::Event,
    replay::{applied_events::AtLevel, records::has_plain_records},
};
use imbl::OrdMap;
use std::sync::Arc;

/// Handles the events about one kind of object. It gets only those for which `Event::find_domain` names it.
pub(crate) trait Domain {
    /// Changes the state and its indexes.
    fn apply(&self, state: &mut State, event: &Event);

    /// Returns the event's record for the history; `None` if users do not need one. The state is that before
    /// the event. The texts are replicated, so they cannot change without a new feature level.
    fn describe(&self, _: &State, _: &Event) -> Option<Content> {
        None
    }

    /// Returns whether the record may be a repetition, such as the record of a task that fails again and
    /// again. It then replaces the earlier one. The state is that before the event.
    fn is_repeatable(&self, _: &State, _: &Event) -> bool {
        false
    }

    /// Returns the stack that owns the object `_name` of the event's history record. The stack's roles decide
    /// who may read the record. `None` if the object does not exist, or if its name contains the stack.
    ///
    /// The owner is stored in the record, because another stack may later give the same name to an object of
    /// its own.
    fn find_owner<'a>(&self, _: &'a State, _: &Event, _name: &str) -> Option<&'a str> {
        None
    }

    /// Tells the leader what to reconcile or schedule because of the event. The state is that after the
    /// event.
    fn wake(&self, _: &mut ReconcileQueue, _: &State, _: &Event) {}
}

/// Applies `event` to `state`, and updates the indexes and the history.
pub fn apply(state: &mut State, event: &Event) {
    let domain = AtLevel(event.find_domain());
    // The history needs the state before the event, such as the name of an object that is removed.
    let Some(mut content) = domain.describe(state, event) else {
        domain.apply(state, event);
        return;
    };
    let find_owner = |state: &State| domain.find_owner(state, event, &content.name).map(Arc::from);
    let owner = find_owner(state);
    let is_repeatable = domain.is_repeatable(state, event);
    domain.apply(state, event);
    // A removed object has its owner only before the event, and a new object only after it.
    content.stack = owner.or_else(|| find_owner(state));
    // The end of a task has its state as the action. Users find all kills for memory under one action.
    if let Event::TaskReported { report } = event
        && report.exit.is_some_and(|exit| exit.oom_killed)
        && !has_plain_records(state)
        && let Some(kill) = content.restate("out of memory")
    {
        state.record_repeatable(kill);
    }
    if is_repeatable {
        state.record_repeatable(content);
    } else {
        state.history.push(state.now, content);
    }
    state.limit_history();
}

/// Changes the value of `key`, if there is one.
pub(crate) fn change<K: Ord + Clone, V: Clone>(
    map: &mut OrdMap<K, Arc<V>>,
    key: &K,
    edit: impl FnOnce(&mut V),
) {
    if let Some(value) = get_mut(map, key) {
        edit(value);
    }
}

/// Returns a mutable reference to the value of `key`. Clones the value first if other copies of the state
/// share it.
pub(crate) fn get_mut<'a, K: Ord + Clone, V: Clone>(
    map: &'a mut OrdMap<K, Arc<V>>,
    key: &K,
) -> Option<&'a mut V> {
    map.get_mut(key).map(Arc::make_mut)
}

/// Makes sure that later objects get higher ids than `id`.
pub(super) fn advance_next_id(state: &mut State, id: u64) {
    state.next_id = state.next_id.max(id + 1);
}

impl Event {
    /// Returns the domain that applies and describes the event.
    pub(crate) fn find_domain(&self) -> &'static dyn Domain {
        match self {
            Event::ClusterInitialized { .. }
            | Event::TokenRotated { .. }
            | Event::LevelRaised { .. }
            | Event::TimeSetBack { .. }
            | Event::ClusterActivated
            | Event::ControllerRecorded { .. }
            | Event::ControllerRemoved { .. }
            | Event::SubnetPoolSet { .. }
            | Event::PrivateRangesSet { .. }
            | Event::VaultSet { .. } => &Cluster,
            Event::NodeRegistered { .. }
            | Event::NodeRemoved { .. }
            | Event::NodeRenamed { .. }
            | Event::NodeCopiesSet { .. }
            | Event::PlainPeersAdded { .. }
            | Event::PlainPeersRemoved { .. }
            | Event::NodeDescribed { .. }
            | Event::NodeStateChanged { .. }
            | Event::AvailabilityChanged { .. }
            | Event::NodeLabelled { .. } => &Nodes,
            Event::StackUpdated { .. }
            | Event::StackRemoved { .. }
            | Event::ServiceCreated { .. }
            | Event::ServiceUpdated { .. }
            | Event::ServiceRenamed { .. }
            | Event::ServiceRemoving { .. }
            | Event::ServiceRemoved { .. }
            | Event::RolloutChanged { .. }
            | Event::RunSkipped { .. }
            | Event::TemplateCredited { .. }
            | Event::RollbackAccepted { .. }
            | Event::DefaultRollbackSet { .. }
            | Event::ImagePinSet { .. }
            | Event::ImagePinHidden { .. }
            | Event::ExecutionRecorded { .. }
            | Event::UnplacedExplained { .. } => &Services,
            Event::ReleaseBegan { .. }
            | Event::ReleaseProgressed { .. }
            | Event::ReleaseEnded { .. }
            | Event::BuildReported { .. }
            | Event::ReleaseAccepted { .. } => &crate::state::releases::Releases,
            Event::PointChanged { .. } => &crate::state::points::Points,
            Event::ServiceSwitched { .. } => &crate::state::stops::Stops,
            Event::ServiceScaled { .. } | Event::ScalingExplained { .. } => {
                &crate::state::services::scaling::Scaling
            }
            Event::ImageHistoryChanged { .. } | Event::ImageLabelsSet { .. } => {
                &crate::state::services::image_updates::ImageUpdates
            }
            Event::TaskRebalancing { .. } | Event::BalanceSet { .. } => &crate::state::balance::Balance,
            Event::ConsoleSessionOpened { .. } | Event::ConsoleSessionEnded { .. } => {
                &crate::state::console_sessions::ConsoleSessions
            }
            Event::TaskCreated { .. }
            | Event::TaskPending { .. }
            | Event::TaskPlaced { .. }
            | Event::TaskMoving { .. }
            | Event::TaskMoved { .. }
            | Event::TaskDesired { .. }
            | Event::TaskPreempted { .. }
            | Event::CapacityClaimed { .. }
            | Event::TaskLost { .. }
            | Event::TaskReported { .. }
            | Event::TaskEnded { .. }
            | Event::TaskConnected { .. }
            | Event::TaskDisconnected { .. }
            | Event::TaskRemoved { .. } => &Tasks,
            Event::FileStored { .. } | Event::FilePruned { .. } | Event::FileRemoved { .. } => &Files,
            Event::ProjectContentsStored { .. } | Event::ProjectApplied { .. } => {
                &crate::state::projects::Projects
            }
            Event::VolumeRecorded { .. }
            | Event::VolumePlaced { .. }
            | Event::VolumeReserved { .. }
            | Event::VolumeUsed { .. }
            | Event::VolumeMissing { .. }
            | Event::VolumeRemoving { .. }
            | Event::VolumeDeletedOnNode { .. }
            | Event::VolumeRemoved { .. }
            | Event::VolumesReported { .. }
            | Event::VolumeFound { .. }
            | Event::VolumeUnplaced { .. }
            | Event::VolumeDeletionRequested { .. }
            | Event::VolumeDeletionConfirmed { .. }
            | Event::VolumeConflictsChanged { .. }
            | Event::ImageMountChanged { .. }
            | Event::VolumeMoving { .. }
            | Event::VolumeHeld { .. }
            | Event::CsiVolumeChanged { .. }
            | Event::BackupRecorded { .. }
            | Event::UnfinishedWorkChanged { .. }
            | Event::RepositoryUsed { .. }
            | Event::RepositoryChecked { .. }
            | Event::AdminBackupsKept { .. }
            | Event::StandInCreated { .. }
            | Event::VolumeCopiesReported { .. }
            | Event::BackupsPaused { .. } => &Volumes,
            Event::DeletedVolumeChanged { .. }
            | Event::VolumeUndeleted { .. }
            | Event::DeletionSupportChanged { .. } => &crate::state::volumes::deleted::DeletedVolumes,
            Event::StandbyChanged { .. } | Event::StandbyPromoted { .. } => {
                &crate::state::volumes::standby_events::Standbys
            }
            Event::DirectoryAssigned { .. } | Event::DirectoryReleased { .. } => &Directories,
            Event::DataObserved { .. }
            | Event::DataAccepted { .. }
            | Event::PathMeasured { .. }
            | Event::NoticeDismissed { .. } => &crate::state::data::events::Data,
            Event::NetworkRecorded { .. }
            | Event::NodeSubnetAssigned { .. }
            | Event::NodeSubnetReleased { .. }
            | Event::NetworkJoined { .. }
            | Event::NetworkLeft { .. }
            | Event::NetworkRemoving { .. }
            | Event::NetworkRemoved { .. } => &Networks,
            Event::AdoptionRecorded { .. } | Event::AdoptionEnded { .. } => {
                &crate::state::adoptions::Adoptions
            }
            Event::RegistryRecorded { .. } | Event::RegistryRemoved { .. } => &Registries,
            Event::ClusterRepositorySet { .. } | Event::StateBackupRecorded { .. } => {
                &crate::state::cluster_repository::StateBackups
            }
            Event::SourceRecorded { .. } | Event::SourceRemoved { .. } | Event::DeploymentChanged { .. } => {
                &crate::state::sources::Sources
            }
            Event::AccessStored { .. } | Event::AccessRemoved { .. } => &Accounts,
            Event::AuditRecorded { .. } | Event::AuditServerSet { .. } => &Audit,
            Event::TargetRecorded { .. } | Event::TargetRemoved { .. } | Event::SilencesSet { .. } => {
                &crate::state::notify::Notifications
            }
            Event::HolderRecorded { .. } | Event::RotationStarted { .. } | Event::RotationFinished => {
                &Certificates
            }
            Event::ProxyRecordStored { .. } | Event::SiteCertificateRemoved { .. } => &Proxies,
        }
    }
}

impl State {
    /// Returns a copy of the state with the effects of `events`.
    pub fn with_events(&self, events: &[Event]) -> State {
        let mut state = self.clone();
        for event in events {
            apply(&mut state, event);
        }
        state
    }
}
