//! The one check of a finished change: what it does to data that may have been written.
//!
//! The check compares the state before a command with the state after it. It follows the data and not the
//! names of services, so it is the same for every kind of storage, and for every way to change a stack.
//! Plans show the effects to people. Automation avoids them, or stops.
//!
//! * `uses`: who has mounted which data at which path, and who will
//! * `successors`: which new service takes the place of one that is gone
//! * `contents`: what a service finds at a path, and what stays behind
//! * `writers`: who writes the data, and with which image; `earlier_images`: which of those is a step back
//! * `containers`: the same for a single container, which no file declares
//! * `copies`: backups, standbys and deletions
//! * `elsewhere`: data under another stack's name, or on another node
//! * `ownerless`: found or restored volumes that no service gets
//! * `adopted_files`: data that an adopted container has outside of its mounts
//! * `project_copies`: the volume of a project's path, mounted at the wrong level
//! * `text`: the words for an effect

mod adopted_files;
mod containers;
mod contents;
mod copies;
mod earlier_images;
mod elsewhere;
mod ownerless;
mod project_copies;
mod successors;
mod text;
mod uses;
mod writers;

pub use containers::{
    accepts_loss, check_started_databases, find_second_server, is_serving, list_container_effects,
    may_start_database,
};
pub(crate) use earlier_images::find_started_spec;
pub use elsewhere::{add_node_effects, may_leave_own_path};

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use uses::Comparison;
use wharf_model::{DataId, ServiceName};
use wharf_replicated::{
    command::{Command, Envelope},
    databases::MajorUpgrade,
    state::{Rejection, State},
};

/// Paths of the `VOLUME` instructions of the images that could be read, by image.
pub type DeclaredVolumes = BTreeMap<String, Vec<String>>;

/// Effect of a change on data that may have been written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataEffect {
    /// Service that gets or loses the data. Its name within the stack is empty if no service has used it.
    pub service: ServiceName,
    /// Data that exists before the change.
    pub data: DataId,
    /// What happens to it.
    pub kind: EffectKind,
    /// False for a loss or damage that a reader of the Compose file cannot see. A person has to accept it
    /// separately.
    pub is_shown_by_file: bool,
}

/// What a change does to data. `target` is the path in the container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum EffectKind {
    /// The data is deleted.
    Deleted,
    /// The files that an adopted container has outside of its mounts end with its task.
    OwnFilesDeleted { target: Arc<str> },
    /// The new image no longer declares the path of the data, but perhaps `new_target`.
    VolumeMoved { target: Arc<str>, new_target: Option<Arc<str>> },
    /// The new image declares a path within the data, and so hides what is there.
    VolumeCovers { target: Arc<str> },
    /// A new mount hides a path within the data. It has `cover`, or nothing that outlives the task.
    MountCovers { target: Arc<str>, cover: Option<DataId> },
    /// The whole copy of a project's path is mounted, whose files are in a subdirectory.
    AboveFiles { target: Arc<str> },
    /// A new major version of a database starts on the data. Only a reader of images can find this effect.
    MajorVersion(MajorUpgrade),
    /// The path gets other data, or none that outlives the task.
    OtherData { target: Arc<str>, replacement: Option<DataId> },
    /// The data is mounted at `new_target` instead, where the program may not look.
    OtherTarget { target: Arc<str>, new_target: Arc<str> },
    /// No service writes the data any more.
    LeftBehind { target: Arc<str> },
    /// Tasks leave what they have written to their image's `VOLUME` on their nodes. It is in no volume yet,
    /// so the effect's data is the pattern of the names that it gets.
    LeftOnNodes,
    /// The replicas of a new service start without what earlier ones have left at their image's `VOLUME`.
    LeftByReplicas { target: Arc<str> },
    /// The image's `VOLUME` gets its earlier volume back, in place of files that have not outlived a task.
    EarlierData { target: Arc<str> },
    /// A task starts on `node`, which does not have the directory's data.
    OtherNode { target: Arc<str>, node: Arc<str> },
    /// A new stack starts empty, while a stack of another name has written data for the same mount.
    OtherStack { target: Arc<str>, is_in_use: bool },
    /// Its backups end.
    BackupEnds,
    /// Its standby ends.
    StandbyEnds,
    /// The service begins to write data that `other` writes too.
    AnotherWriter { other: ServiceName },
    /// The service begins to write data that `other`, of another stack, has written last.
    TakenOver { other: ServiceName },
    /// Up to this number of tasks write the data, which one task has had for itself.
    MoreTasks { tasks: u32 },
    /// Nobody knows whether the new image declares the path of the data.
    UnreadImage { target: Arc<str> },
    /// The image `after` starts on data that was used with `before`.
    AnotherImage { before: Arc<str>, after: Arc<str> },
}

impl DataEffect {
    fn new(service: &ServiceName, data: &DataId, kind: EffectKind) -> Self {
        DataEffect { service: service.clone(), data: data.clone(), kind, is_shown_by_file: true }
    }

    /// Returns whether a service no longer finds the data.
    #[must_use]
    pub fn cuts_off(&self) -> bool {
        matches!(
            self.kind,
            EffectKind::Deleted
                | EffectKind::OwnFilesDeleted { .. }
                | EffectKind::VolumeMoved { .. }
                | EffectKind::VolumeCovers { .. }
                | EffectKind::MountCovers { .. }
                | EffectKind::OtherData { .. }
                | EffectKind::LeftBehind { .. }
                | EffectKind::OtherNode { .. }
        )
    }

    /// Returns whether a service loses the data, or the data loses its protection.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        self.cuts_off() || matches!(self.kind, EffectKind::BackupEnds | EffectKind::StandbyEnds)
    }
}

/// Returns the effects of a change of `stack` on data, the most harmful first. `after` is `before` with the
/// events of the command. Its tasks need not have changed yet.
#[must_use]
pub fn list_data_effects(
    before: &State,
    after: &State,
    stack: &str,
    declared: &DeclaredVolumes,
) -> Vec<DataEffect> {
    let comparison = Comparison::new(before, after, stack, declared);
    let mut effects = contents::list_effects(&comparison);
    effects.extend(adopted_files::list_effects(&comparison));
    effects.extend(project_copies::list_effects(&comparison));
    effects.extend(writers::list_effects(&comparison));
    effects.extend(copies::list_effects(&comparison));
    effects.extend(elsewhere::list_other_stacks(&comparison));
    effects.extend(ownerless::list_effects(&comparison));
    effects.extend(ownerless::list_left_by_replicas(&comparison));
    effects.sort_by(|first, second| first.kind.cmp(&second.kind).then_with(|| first.cmp(second)));
    effects.dedup();
    effects
}

/// Returns the effects that `command` would have on the data of `stack`.
///
/// # Errors
/// When the command would be rejected.
pub fn predict_data_effects(
    state: &State,
    command: &Command,
    stack: &str,
    declared: &DeclaredVolumes,
) -> Result<Vec<DataEffect>, Rejection> {
    Ok(list_data_effects(state, &apply_command(state, command)?, stack, declared))
}

/// Returns a copy of the state on which `command` has been executed.
///
/// # Errors
/// When the command is rejected.
pub fn apply_command(state: &State, command: &Command) -> Result<State, Rejection> {
    let mut after = state.clone();
    after.execute(&Envelope { at: state.now(), request: None, command: command.clone(), audit: None }).0?;
    Ok(after)
}

/// Returns the images whose `VOLUME` instructions can change the effects: the old and the new image of each
/// service with data whose image or mounts change, and that of a new service beside ownerless volumes.
#[must_use]
pub fn list_images_to_read(before: &State, after: &State, stack: &str) -> BTreeSet<String> {
    let declared = DeclaredVolumes::new();
    let comparison = Comparison::new(before, after, stack, &declared);
    let mut images = contents::list_deciding_images(&comparison);
    images.extend(ownerless::list_deciding_images(&comparison));
    images
}
