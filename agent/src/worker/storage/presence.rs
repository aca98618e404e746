//! Decides whether a path of the node still has the data that it had. The functions are pure.
//!
//! The path belongs to the user, so it gets no marker. The node compares a [`Sighting`] with its last one.
//! Device numbers are no part of that, because they change with the order in which a machine finds its disks.
//!
//! | the path now | its disk is mounted, or a new one | its disk is not mounted |
//! |---|---|---|
//! | has files | present | present if they are a copy of the last ones |
//! | is the same directory, without files | present: it was emptied | missing |
//! | is another directory without files, or is gone | missing if it may have had files | missing |
//!
//! A disk that a user has given up may come back. It then hides what was written since, which is missing too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use wharf_model::ids::Timestamp;

/// Number of acceptances that are remembered. Tasks may still carry the ones before the latest.
const MAX_ACCEPTANCES: usize = 8;
/// Number of users of a path that are remembered.
const MAX_USERS: usize = 64;
/// Seconds by which the files of a running task may get newer before the node writes its memory again.
const MAX_TIME_LAG: i64 = 600;

/// What tells a file or directory from another one at the same path. File systems reuse inodes at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) inode: u64,
    pub(super) created: Option<SystemTime>,
}

/// State of a path at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Sighting {
    /// Top of the file system that has the path, or else its nearest parent.
    pub(super) mount_point: PathBuf,
    /// Id of that file system. Some derive it from the device number, so another one alone is no loss.
    pub(super) file_system: Option<u64>,
    /// `None` if the path does not exist.
    pub(super) identity: Option<Identity>,
    /// Set if there is more than empty directories.
    pub(super) has_files: bool,
    /// Some of the entries at the top.
    pub(super) names: Vec<String>,
    /// Latest modification of these entries, in seconds since 1970.
    pub(super) modified: Option<i64>,
    /// Entries at the top at which other file systems are mounted.
    pub(super) disks: BTreeSet<String>,
    /// Time since which the path is known to be at `mount_point`, in seconds since 1970.
    pub(super) since: Option<i64>,
    /// For a path on a tmpfs or in `/tmp`: a value that changes when the machine clears that place.
    pub(super) scratch: Option<String>,
}

impl Sighting {
    /// Returns a sighting that says of `path` only that it needs the disk at `mount_point`.
    pub(super) fn with_disk(path: &Path, mount_point: &Path) -> Self {
        match mount_point.strip_prefix(path).ok().filter(|_| mount_point != path) {
            Some(inner) => {
                Sighting { disks: [inner.to_string_lossy().into_owned()].into(), ..Sighting::default() }
            }
            None => Sighting { mount_point: mount_point.to_owned(), ..Sighting::default() },
        }
    }
}

/// Present state of a path.
#[derive(Clone, Debug, Default)]
pub(super) struct Look {
    pub(super) sighting: Sighting,
    /// Latest modification of the entries that the last sighting names. `None` if all of them are gone.
    pub(super) known_modified: Option<i64>,
    /// Latest change of their inodes. A copy cannot preserve this time.
    pub(super) known_changed: Option<i64>,
    /// Mount point of one of the last sighting's `disks` that is only an empty directory now.
    pub(super) bare_mount_point: Option<PathBuf>,
}

/// Reason why data counts as missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The data was on a file system at this mount point.
    Unmounted(PathBuf),
    /// A file system that a user has given up is back at this mount point, in place of the later data.
    Covered(PathBuf),
    /// The path does not exist.
    Vanished,
    /// The path is another directory, which has no files.
    Replaced,
}

/// Last start of a replica with a writable bind mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SlotUse {
    /// Full name of the service.
    pub(super) service: String,
    pub(super) slot: u32,
    pub(super) at: Timestamp,
}

/// What a node remembers of some data. It is stored on the disks of nodes, so its fields keep their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    /// Path that `sighting` is about. For a volume, the path of the node from which it was saved.
    pub(super) path: PathBuf,
    pub(super) sighting: Option<Sighting>,
    /// Data that was missing when a user chose other data.
    pub(super) abandoned: Option<Sighting>,
    /// Ids of the services that have used the path. They may be stopped, or gone.
    pub(super) services: BTreeSet<String>,
    /// Slots that a new cluster has to bring back to the path, the latest last.
    pub(super) slots: Vec<SlotUse>,
    /// Set while a service has found the data missing. A new name or `wharf down` does not end its wait.
    pub(super) is_missed: bool,
    /// Set once the data was saved. The backups of a new beginning would push out the good ones.
    pub(super) is_saved: bool,
    /// Set while a task can write to a directory that had no files at the last look. What it has written
    /// since would vanish unseen.
    pub(super) awaits_files: bool,
    /// Numbers of the latest acceptances. Each counts once, so a later loss is noticed again.
    pub(super) acceptances: Vec<u64>,
    /// Set once a write to the path has been seen.
    pub(super) is_written: bool,
    /// Set if written files were given up without a command, until a task reports that.
    pub(super) has_begun_anew: bool,
    /// For a volume of the agent: hash of the files that an image has given it.
    pub(super) image_files: Option<String>,
}

/// Who wants to use a path.
#[derive(Clone, Debug)]
pub(super) enum Visitor {
    /// A task of a service.
    Task {
        service: String,
        /// Services that have a task on the node which has not ended.
        active: BTreeSet<String>,
    },
    /// A task of `wharf run`.
    Run {
        /// As for a task of a service.
        active: BTreeSet<String>,
    },
    /// A standalone container, by the id of its service.
    Container(String),
    /// A backup or a snapshot.
    Copy,
}

/// How closely the memory follows the times of files. Each change costs a write to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    Exact,
    Rough,
}

/// Returns why the data that `memory` knows is no longer there, or `None` if it is.
fn find_loss(memory: &Memory, look: &Look) -> Option<Loss> {
    let (seen, abandoned) = (memory.sighting.as_ref()?, memory.abandoned.as_ref());
    let now = &look.sighting;
    // The user may have copied the data to the other disk. But files that were there all the time are other
    // ones, or older, or were last changed before the data came to its present disk.
    let is_recent = look.known_modified >= seen.modified && look.known_changed >= seen.since;
    if !now.mount_point.starts_with(&seen.mount_point) {
        let is_copy = now.has_files && (!seen.has_files || is_recent);
        return (!is_copy).then(|| Loss::Unmounted(seen.mount_point.clone()));
    }
    let is_other_disk = (&now.mount_point, now.file_system) != (&seen.mount_point, seen.file_system);
    let is_abandoned = |old: &Sighting| {
        // Of a path that has never had its disk, only the mount point is known.
        old.mount_point == now.mount_point && old.identity.is_none_or(|known| Some(known) == now.identity)
    };
    if is_other_disk && abandoned.is_some_and(is_abandoned) && seen.has_files && !is_recent {
        return Some(Loss::Covered(now.mount_point.clone()));
    }
    let is_back = |name: &&String| now.disks.contains(*name) && !seen.disks.contains(*name);
    if let Some(name) = abandoned.filter(|_| seen.has_files).and_then(|old| old.disks.iter().find(is_back)) {
        return Some(Loss::Covered(memory.path.join(name)));
    }
    let was_cleared = seen.scratch.is_some() && now.scratch != seen.scratch;
    let was_emptied = now.identity == seen.identity && now.mount_point == seen.mount_point;
    let may_be_written = memory.awaits_files && now.mount_point == seen.mount_point;
    let was_empty = !seen.has_files && !may_be_written;
    if now.has_files || was_empty || was_cleared || was_emptied {
        return None;
    }
    Some(if now.identity.is_some() { Loss::Replaced } else { Loss::Vanished })
}

impl Memory {
    /// Forgets what the path had, if this acceptance of a user is new.
    pub(super) fn accept(&mut self, number: u64) {
        if self.acceptances.contains(&number) {
            return;
        }
        if self.acceptances.len() >= MAX_ACCEPTANCES {
            self.acceptances.remove(0);
        }
        self.acceptances.push(number);
        self.replace_data(/* sighting */ None);
        self.is_saved = false;
    }

    /// Returns whether the node knows nothing of the path.
    pub(super) fn is_blank(&self) -> bool {
        self.sighting.is_none() && self.services.is_empty() && self.acceptances.is_empty()
    }

    /// Returns the mount point of this memory's disk, if a path that is new to the node needs it too. An edit
    /// of a mount would otherwise end the wait for that disk. Unrelated paths are free, because the disk may
    /// be gone for good.
    pub(super) fn find_disk_for(&self, new: &Path) -> Option<&Path> {
        let seen = self.sighting.as_ref().filter(|seen| seen.has_files && seen.scratch.is_none())?;
        let is_nested = self.path.starts_with(new) || new.starts_with(&self.path);
        let needs_disk = if new.starts_with(&seen.mount_point) {
            seen.mount_point.parent().is_some() && (self.is_missed || is_nested)
        } else {
            // Monitors mount the root, and must run also then.
            self.is_missed && seen.mount_point.starts_with(new) && new.parent().is_some()
        };
        needs_disk.then_some(&*seen.mount_point)
    }

    /// Takes other files for the data, because a user wants that.
    pub(super) fn replace_data(&mut self, sighting: Option<Sighting>) {
        let previous = std::mem::replace(&mut self.sighting, sighting);
        self.awaits_files = false;
        if std::mem::take(&mut self.is_missed) {
            self.abandoned = previous;
        }
    }

    /// Remembers whether a task can write after the last look, which has found the data.
    pub(super) fn expect_writes(&mut self, can_write: bool) {
        self.awaits_files = can_write && self.sighting.as_ref().is_some_and(|seen| !seen.has_files);
    }

    /// Returns whether another path has the very directory that was last seen at this one.
    pub(super) fn has_moved_to(&self, other: &Sighting) -> bool {
        self.sighting
            .as_ref()
            .is_some_and(|seen| seen.identity == other.identity && seen.mount_point == other.mount_point)
    }

    /// Remembers the start of a replica.
    pub(super) fn add_use(&mut self, latest: SlotUse) {
        self.slots.retain(|other| (&other.service, other.slot) != (&latest.service, latest.slot));
        if self.slots.len() >= MAX_USERS {
            self.slots.remove(0);
        }
        self.slots.push(latest);
    }

    /// Returns why `visitor` must not use the path now. If the data is there, remembers its present state.
    pub(super) fn check(&mut self, look: Look, visitor: &Visitor, precision: Precision) -> Option<Loss> {
        // A disk that goes while a task runs is a removable one.
        let is_running = matches!(visitor, Visitor::Task { .. }) && precision == Precision::Rough;
        let inner = if is_running { None } else { look.bare_mount_point.clone().map(Loss::Unmounted) };
        let own = find_loss(self, &look);
        let Some(loss) = own.or(inner) else {
            self.remember(look, visitor, precision);
            return None;
        };
        let is_unmounted = matches!(loss, Loss::Unmounted(_));
        let is_needed = is_unmounted || matches!(loss, Loss::Covered(_)) || self.is_missed || self.is_saved;
        match visitor {
            Visitor::Copy => Some(loss),
            // As in Docker, a new container takes the path as it is, and so does one whose user has deleted
            // it. The memory stays for the services.
            Visitor::Container(id) => (is_unmounted && self.services.contains(id)).then_some(loss),
            Visitor::Run { active } => (is_needed || !self.services.is_disjoint(active)).then_some(loss),
            Visitor::Task { service, active } => {
                if is_needed || self.services.contains(service) || !self.services.is_disjoint(active) {
                    self.is_missed = true;
                    return Some(loss);
                }
                // The user has removed the services, and then deleted their files to begin anew.
                self.has_begun_anew |= std::mem::take(&mut self.is_written);
                self.awaits_files = false;
                self.sighting = None;
                self.services.clear();
                self.remember(look, visitor, precision);
                None
            }
        }
    }

    fn remember(&mut self, look: Look, visitor: &Visitor, precision: Precision) {
        self.is_missed = false;
        match visitor {
            Visitor::Task { service: id, .. } | Visitor::Container(id) => {
                // The ids of removed services and containers would pile up.
                if self.services.len() >= MAX_USERS && !self.services.contains(id) {
                    self.services.pop_first();
                }
                self.services.insert(id.clone());
            }
            Visitor::Copy => self.is_saved = true,
            Visitor::Run { .. } => {}
        }
        let mut now = look.sighting;
        if let Some(seen) = self.sighting.as_ref().filter(|seen| seen.mount_point == now.mount_point) {
            now.since = seen.since.min(now.since);
        }
        let is_current = |seen: &Sighting| {
            let lag = if precision == Precision::Exact { 0 } else { MAX_TIME_LAG };
            let is_recent = match (seen.modified, look.known_modified) {
                (Some(then), Some(since)) => (then..=then.saturating_add(lag)).contains(&since),
                (then, _) => then.is_none(),
            };
            let is_same = (&seen.mount_point, seen.identity, seen.has_files, &seen.scratch)
                == (&now.mount_point, now.identity, now.has_files, &now.scratch);
            is_same && is_recent && seen.disks == now.disks && seen.file_system == now.file_system
        };
        if !self.sighting.as_ref().is_some_and(is_current) {
            // A path that has never existed has nothing to lose.
            self.sighting = now.identity.is_some().then_some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a directory with the inode `inode` on the file system at `mount_point`. With `modified`, it
    /// has the file `rows`. The time is 50, and the file was changed at 60.
    fn look(mount_point: &str, inode: u64, modified: Option<i64>) -> Look {
        let sighting = Sighting {
            mount_point: mount_point.into(),
            identity: Some(Identity { inode, created: None }),
            has_files: modified.is_some(),
            names: modified.iter().map(|_| "rows".to_owned()).collect(),
            modified,
            disks: BTreeSet::new(),
            file_system: None,
            since: Some(50),
            scratch: None,
        };
        Look {
            sighting,
            known_modified: modified,
            known_changed: modified.map(|_| 60),
            bare_mount_point: None,
        }
    }

    fn look_at_nothing(mount_point: &str) -> Look {
        let sighting = Sighting { mount_point: mount_point.into(), ..Sighting::default() };
        Look { sighting, ..Look::default() }
    }

    fn task(service: &str, others: &[&str]) -> Visitor {
        let active = others.iter().chain([&service]).map(|id| (*id).to_owned()).collect();
        Visitor::Task { service: service.to_owned(), active }
    }

    fn check(memory: &mut Memory, look: Look, visitor: &Visitor) -> Option<Loss> {
        memory.check(look, visitor, Precision::Exact)
    }

    /// Returns the memory after service 1 has used `first`.
    fn remember(first: Look) -> Memory {
        let mut memory = Memory::default();
        assert_eq!(check(&mut memory, first, &task("1", &[])), None);
        memory
    }

    #[test]
    fn data_is_missing_only_if_it_may_be_elsewhere() {
        let unmounted = Some(Loss::Unmounted("/mnt".into()));
        let cases = [
            ("unchanged", look("/mnt", 5, Some(100)), None),
            ("emptied", look("/mnt", 5, None), None),
            ("copied to a new disk", look("/mnt", 9, Some(100)), None),
            ("copied to a disk of its own", look("/mnt/db", 2, Some(100)), None),
            ("copied to the root disk", look("/", 9, Some(100)), None),
            ("no disk", look_at_nothing("/"), unmounted.clone()),
            ("an empty mount point", look("/", 5, None), unmounted.clone()),
            ("older files below the mount", look("/", 9, Some(99)), unmounted.clone()),
            (
                "the source of the copy below the mount",
                Look { known_changed: Some(49), ..look("/", 9, Some(100)) },
                unmounted.clone(),
            ),
            ("other files below it", Look { known_modified: None, ..look("/", 9, Some(200)) }, unmounted),
            ("moved away", look_at_nothing("/mnt"), Some(Loss::Vanished)),
            ("a new directory", look("/mnt", 9, None), Some(Loss::Replaced)),
            ("an empty disk above it", look("/mnt/db", 5, None), Some(Loss::Replaced)),
        ];
        for (name, now, expected) in cases {
            for visitor in [task("1", &[]), Visitor::Copy] {
                let mut memory = remember(look("/mnt", 5, Some(100)));
                assert_eq!(check(&mut memory, now.clone(), &visitor), expected, "{name}");
                assert_eq!(check(&mut memory, now.clone(), &visitor), expected, "{name}, again");
            }
        }
    }

    #[test]
    fn an_empty_directory_may_go_but_not_its_disk() {
        let mut memory = remember(look("/mnt", 5, None));
        assert!(check(&mut memory, look("/", 7, None), &task("1", &[])).is_some());
        assert_eq!(check(&mut memory, look_at_nothing("/mnt"), &task("1", &[])), None);
    }

    #[test]
    fn a_new_path_needs_the_disk_of_a_related_one() {
        let mut known = Memory { path: "/mnt/db".into(), ..remember(look("/mnt", 5, Some(1))) };
        let infer = |known: &Memory, path: &str| Memory {
            sighting: known
                .find_disk_for(Path::new(path))
                .map(|disk| Sighting::with_disk(Path::new(path), disk)),
            ..Memory::default()
        };
        let waits =
            |known: &Memory, path| check(&mut infer(known, path), look("/", 7, None), &task("2", &[]));
        for path in ["/mnt", "/mnt/db/17"] {
            assert_eq!(waits(&known, path), Some(Loss::Unmounted("/mnt".into())), "{path}");
            assert_eq!(check(&mut infer(&known, path), look_at_nothing("/mnt"), &task("2", &[])), None);
        }
        assert_eq!(waits(&known, "/mnt/other"), None);
        known.is_missed = true;
        assert!(waits(&known, "/mnt/other").is_some());
        assert_eq!([known.find_disk_for(Path::new("/")), known.find_disk_for(Path::new("/srv"))], [None; 2]);

        let mut given_up = infer(&known, "/mnt");
        assert!(check(&mut given_up, look("/", 7, None), &task("2", &[])).is_some());
        given_up.accept(1);
        assert_eq!(check(&mut given_up, look("/", 7, Some(200)), &task("2", &[])), None);
        let returned = check(&mut given_up, look("/mnt", 2, Some(1)), &task("2", &[]));
        assert_eq!(returned, Some(Loss::Covered("/mnt".into())));
    }

    #[test]
    fn a_place_that_the_machine_clears_loses_nothing() {
        let in_boot = |boot: &str, mut look: Look| {
            look.sighting.scratch = Some(boot.to_owned());
            look
        };
        let mut memory = remember(in_boot("a", look("/tmp", 5, Some(1))));
        assert!(check(&mut memory, in_boot("a", look_at_nothing("/tmp")), &task("1", &[])).is_some());
        assert_eq!(check(&mut memory, in_boot("b", look_at_nothing("/tmp")), &task("1", &[])), None);
    }

    #[test]
    fn a_directory_may_be_deleted_after_its_services() {
        let gone = || look_at_nothing("/mnt");
        let used = || remember(look("/mnt", 5, Some(1)));
        assert_eq!(check(&mut used(), gone(), &task("2", &[])), None);
        assert!(check(&mut used(), look_at_nothing("/"), &task("2", &[])).is_some(), "its disk is missing");
        let mut renamed = used();
        assert!(check(&mut renamed, gone(), &task("2", &["1"])).is_some());
        assert!(check(&mut renamed, gone(), &task("2", &[])).is_some(), "the old service has ended");
    }

    #[test]
    fn a_new_service_does_not_replace_data_that_was_missed_or_saved() {
        let (present, gone) = (|| look("/mnt", 5, Some(1)), || look_at_nothing("/mnt"));
        let mut missed = remember(present());
        assert!(check(&mut missed, gone(), &task("1", &[])).is_some());
        assert!(check(&mut missed, gone(), &task("2", &[])).is_some());
        assert_eq!(check(&mut missed, present(), &task("2", &[])), None);
        assert_eq!(check(&mut missed, gone(), &task("3", &[])), None, "it was back in between");

        let mut saved = remember(present());
        assert_eq!(check(&mut saved, present(), &Visitor::Copy), None);
        assert!(check(&mut saved, gone(), &task("2", &[])).is_some());
    }

    #[test]
    fn a_stopped_service_misses_its_data_after_other_visitors() {
        let mut memory = remember(look("/mnt", 5, Some(1)));
        assert_eq!(check(&mut memory, look("/mnt", 5, Some(1)), &task("2", &[])), None);
        let run = Visitor::Run { active: BTreeSet::new() };
        assert_eq!(check(&mut memory, look_at_nothing("/mnt"), &run), None);
        assert_eq!(check(&mut memory, look("/mnt", 9, None), &task("1", &[])), Some(Loss::Replaced));
    }

    #[test]
    fn a_standalone_container_misses_only_its_own_disk() {
        let [own, new] = ["1", "2"].map(|id| Visitor::Container(id.to_owned()));
        let mut memory = remember(look("/mnt", 5, Some(1)));
        assert_eq!(check(&mut memory, look("/", 9, None), &new), None);
        assert_eq!(check(&mut memory, look_at_nothing("/mnt"), &own), None);
        assert!(check(&mut memory, look("/", 9, None), &own).is_some());
    }

    #[test]
    fn an_acceptance_counts_once() {
        let mut memory = remember(look("/mnt", 5, Some(1)));
        memory.accept(7);
        assert_eq!(check(&mut memory, look("/", 9, None), &task("1", &[])), None);
        assert_eq!(check(&mut memory, look("/", 9, Some(2)), &task("1", &[])), None);
        memory.accept(7);
        assert_eq!(check(&mut memory, look_at_nothing("/"), &task("1", &[])), Some(Loss::Vanished));
    }

    #[test]
    fn a_disk_that_was_given_up_does_not_hide_later_data() {
        let disk = |modified| look("/mnt", 5, Some(modified));
        let give_up = |later: Option<i64>| {
            let mut memory = remember(disk(100));
            assert!(check(&mut memory, look("/", 9, None), &task("1", &[])).is_some());
            memory.accept(7);
            assert_eq!(check(&mut memory, look("/", 9, later), &task("1", &[])), None);
            memory
        };
        assert_eq!(check(&mut give_up(None), disk(100), &task("1", &[])), None, "nothing was written");
        assert_eq!(check(&mut give_up(Some(200)), disk(200), &task("1", &[])), None, "it was copied");
        let mut memory = give_up(Some(200));
        assert_eq!(check(&mut memory, disk(100), &task("1", &[])), Some(Loss::Covered("/mnt".into())));
        memory.accept(8);
        assert_eq!(check(&mut memory, disk(100), &task("1", &[])), None);
    }

    #[test]
    fn a_directory_that_was_given_up_may_return_only_on_the_same_disk() {
        for (later_disk, expected) in [(1, None), (2, Some(Loss::Covered("/mnt".into())))] {
            let on_disk = |disk, inode, modified| {
                let mut found = look("/mnt", inode, modified);
                found.sighting.file_system = Some(disk);
                found
            };
            let mut memory = remember(on_disk(1, 5, Some(100)));
            assert!(check(&mut memory, on_disk(later_disk, 9, None), &task("1", &[])).is_some());
            memory.accept(7);
            assert_eq!(check(&mut memory, on_disk(later_disk, 9, Some(200)), &task("1", &[])), None);
            assert_eq!(check(&mut memory, on_disk(1, 5, Some(100)), &task("1", &[])), expected);
        }
    }

    #[test]
    fn a_disk_within_the_path_may_go_only_while_a_task_runs() {
        let bare = || Look { bare_mount_point: Some("/srv/db".into()), ..look("/", 5, Some(1)) };
        let mut mounted = look("/", 5, Some(1));
        mounted.sighting.disks.insert("db".to_owned());
        let mut memory = remember(mounted);
        assert_eq!(check(&mut memory, bare(), &task("1", &[])), Some(Loss::Unmounted("/srv/db".into())));
        assert_eq!(memory.check(bare(), &task("1", &[]), Precision::Rough), None);
        assert!(memory.sighting.unwrap().disks.is_empty());
    }

    #[test]
    fn a_disk_within_the_path_that_was_given_up_does_not_hide_later_data() {
        let mut mounted = look("/", 5, Some(1));
        mounted.sighting.disks.insert("db".to_owned());
        let mut memory = Memory { path: "/srv".into(), ..remember(mounted.clone()) };
        let bare = Look { bare_mount_point: Some("/srv/db".into()), ..look("/", 5, Some(1)) };
        assert!(check(&mut memory, bare, &task("1", &[])).is_some());
        memory.accept(1);
        assert_eq!(check(&mut memory, look("/", 5, Some(2)), &task("1", &[])), None);
        assert_eq!(
            check(&mut memory, mounted.clone(), &task("1", &[])),
            Some(Loss::Covered("/srv/db".into()))
        );
        memory.accept(2);
        for _ in 0..2 {
            assert_eq!(check(&mut memory, mounted.clone(), &task("1", &[])), None);
        }
    }

    #[test]
    fn an_empty_directory_is_missed_only_if_it_vanishes_while_a_task_can_write() {
        for (has_ended, expected) in [(false, Some(Loss::Vanished)), (true, None)] {
            let mut memory = remember(look("/", 5, None));
            memory.expect_writes(/* can_write */ true);
            assert_eq!(check(&mut memory, look("/", 5, None), &task("1", &[])), None);
            memory.expect_writes(!has_ended);
            assert_eq!(check(&mut memory, look_at_nothing("/"), &task("1", &[])), expected);
        }
    }

    #[test]
    fn a_busy_directory_seldom_changes_the_memory() {
        let mut memory = remember(look("/", 5, Some(100)));
        let before = memory.clone();
        memory.check(look("/", 5, Some(110)), &task("1", &[]), Precision::Rough);
        assert_eq!(memory, before);
        memory.check(look("/", 5, Some(1000)), &task("1", &[]), Precision::Rough);
        assert_ne!(memory, before);
    }
}
