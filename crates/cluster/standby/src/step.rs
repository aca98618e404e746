//! Steps that the agent and the simulation execute.
//!
//! A unit's *store* has the subvolume `live` with the data that tasks use, the *rounds*, and the subvolumes
//! of *former* copies. A volume is *contained* in the unit while its *marker* names the unit, and is *plain*
//! if it has no marker.

use crate::{
    former::Tending,
    record::{FormerCopy, Record},
    status::{RequiredRound, Status},
};
use wharf_model::ids::Timestamp;

/// Step of a [`Pass`](crate::Pass). Some set a field of [`Observed`](crate::Observed), as they say.
#[derive(Debug)]
pub enum Step {
    /// Brings the deadline that shims enforce in line with the record.
    UpdateLease,
    /// Sets `store`.
    ExamineStore,
    /// Sets `contained` to those of these volumes that the unit contains.
    ListContained(Vec<String>),
    /// Sets `lineage`, with the ancestors of these volumes.
    ReadLineage(Vec<String>),
    /// Sets `has_round` for this round.
    FindRound(String),
    /// Asks the leader to stop the tasks that use these volumes, and sets `has_users`.
    ReportUsers(Vec<String>),
    /// Waits until no job and no task uses these volumes. New ones are blocked until `Reopen`, or until the
    /// pass ends.
    Close(Vec<String>),
    /// Ends `Close`.
    Reopen,
    /// Mounts the store again, once nothing uses those of these volumes that the unit contains.
    Remount(Vec<String>),
    /// Moves plain volumes into the store. It ends after their tasks, and fails for a volume that another
    /// unit has attached by then.
    Attach(Vec<String>),
    /// Moves volumes out of the store, so that they become plain. It ends after their tasks.
    Detach(Vec<String>),
    /// Does this work in its order, up to the first failure.
    Disk(Vec<DiskStep>),
    /// Makes something durable.
    Write(Write),
    /// Calls [`Status::note_current_data`].
    NoteCurrentData,
    /// Records that the data of these volumes descends from all rounds in the store.
    NoteAncestors(Vec<String>),
    /// Sends a round, and sets `is_round_stored`. Its failure goes to [`Status::round_error`], and is none of
    /// the step.
    SendRound {
        /// True for the last round of a handover.
        is_last: bool,
    },
    /// Shows or deletes the volumes of a former copy, and sets `remaining`.
    Tend(Tending),
    /// Deletes what [`Record::judge_removal`] allows. The record must not change meanwhile.
    Remove,
    /// Tells the log or the leader what has happened.
    Announce(Event),
}

/// Work on the node's disk that waits for nobody.
#[derive(Debug, PartialEq, Eq)]
pub enum DiskStep {
    /// Mounts the store, and creates it if it is missing.
    MountStore,
    /// Mounts the store if it exists.
    MountExistingStore,
    /// Mounts a volume's data in `live` for its tasks. Fails if it is missing.
    Bind(String),
    /// Fails unless this volume has a directory.
    RequireDirectory(String),
    /// Fails if this volume has a marker.
    RequirePlain(String),
    /// Makes a volume plain and empty if the store that its marker names is gone.
    LeaveLostStore(String),
    /// Sets or removes the size limit of `live`.
    SetLimit(Option<u64>),
    /// Creates `live` with the content of this round.
    CreateLive(String),
    /// Sets the marker of a volume whose data is in `live`. Fails if another unit contains the volume.
    Adopt {
        /// Name of the volume.
        name: String,
        /// Snapshot that gets the data of a plain volume of that name.
        snapshot: String,
    },
    /// Copies a volume's data in `live` to a snapshot on the node's own disk, unless that exists.
    Save {
        /// Name of the volume.
        name: String,
        /// Name of the snapshot.
        snapshot: String,
        /// Time of the data, if it is known.
        time: Option<Timestamp>,
    },
    /// Removes a contained volume from the node. Its snapshots stay.
    GiveUp(String),
    /// Deletes `live` with the data of all volumes.
    DeleteLive,
    /// Deletes all rounds but this one.
    DeleteOtherRounds(String),
    /// Deletes a volume's data in `live`, unless the unit contains the volume.
    DeleteDetached(String),
    /// Deletes the data of an interrupted restore of this volume.
    DeleteStaged(String),
    /// Deletes unfinished copies.
    DeleteScratch,
}

/// Write that is durable before the next step begins.
#[derive(Debug, PartialEq, Eq)]
pub enum Write {
    /// Makes a snapshot of a subvolume as the former copy with this key.
    Keep(Source, String),
    /// Changes the latest record.
    Record(Change),
}

/// Subvolume of a store.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// The data that tasks have used.
    Live,
    /// The round with this name.
    Round(String),
}

/// Change of a record. Orders arrive at any time, so it is applied to the latest record, under its lock.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// The standby's copy is gone.
    ForgetCopy,
    /// `live` has the data of the copy.
    FinishPromotion,
    /// The writer's store has been compared with the required round.
    NoteComparison {
        /// True if it lacks that round.
        is_lacking: bool,
    },
    /// The writer has these volumes in its store.
    NoteSeen(Vec<String>),
    /// The standby has the last round of the handover with this version.
    Seal(u64),
    /// The last round need not be put aside, because `live` has all that it has.
    CoverCopy,
    /// This round has been put aside, or is not wanted.
    NoteKept(String),
    /// Adds or replaces the former copy with this key.
    SetFormer(String, FormerCopy),
    /// The former copy with this key is gone.
    RemoveFormer(String),
}

impl Change {
    /// Changes `record`.
    pub fn apply(self, record: &mut Record, status: &Status) {
        let Record { member, wanted, held } = record;
        match self {
            Change::ForgetCopy => {
                member.forget_copy();
                held.copy = None;
            }
            Change::FinishPromotion => held.awaits_promotion = false,
            // A person may have accepted the older data meanwhile.
            Change::NoteComparison { is_lacking } => {
                held.lacks_required_round = is_lacking && status.required_round != RequiredRound::Absent;
            }
            Change::NoteSeen(mut names) => {
                names.retain(|name| wanted.volumes.contains(name) && !held.removed.contains(name));
                held.seen.extend(names);
            }
            Change::Seal(version) => member.seal(version),
            Change::CoverCopy => held.kept_copy.clone_from(&held.copy),
            Change::NoteKept(round) => held.kept_copy = Some(round),
            Change::SetFormer(key, former) => drop(held.former.insert(key, former)),
            Change::RemoveFormer(key) => drop(held.former.remove(&key)),
        }
    }
}

impl From<Change> for Step {
    fn from(change: Change) -> Self {
        Step::Write(Write::Record(change))
    }
}

/// Something that has happened in a pass.
#[derive(Debug)]
pub enum Event {
    /// The store with this standby's copy is gone.
    CopyLost,
    /// This node has become the writer.
    Promoted,
    /// This writer has sent its last round, which the leader should learn at once.
    Sealed,
    /// The data of this former writer stays in its store, because its copy has failed with this error.
    SaveFailed(anyhow::Error),
    /// The node has other copies than it has reported.
    CopiesChanged,
}
