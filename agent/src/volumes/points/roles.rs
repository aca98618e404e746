//! Names of the points that no release owns. They are `ROLE@NAME`, and no name of the leader has that sign.

/// Purpose of a point that no release owns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Snapshot of a user. It never expires or gives way.
    Snapshot,
    /// Data that a restore has set aside. Users see it as a snapshot, which expires.
    Replaced,
    /// Data for a restore, which goes with its job.
    Loading,
    /// The same after the leader has named the restore. It stays until that is finished or undone.
    Loaded,
}

impl Role {
    /// These words are stored on the disks of nodes, so they stay the same in all versions.
    fn as_str(self) -> &'static str {
        match self {
            Role::Snapshot => "snapshot",
            Role::Replaced => "replaced",
            Role::Loading => "loading",
            Role::Loaded => "loaded",
        }
    }

    pub(super) fn name_point(self, name: &str) -> String {
        format!("{}@{name}", self.as_str())
    }

    /// Returns `None` for the point of a release.
    pub(super) fn split(point: &str) -> Option<(Role, &str)> {
        let (word, name) = point.split_once('@')?;
        let all = [Role::Snapshot, Role::Replaced, Role::Loading, Role::Loaded];
        Some((all.into_iter().find(|role| role.as_str() == word)?, name))
    }

    pub(super) fn of(point: &str) -> Option<Role> {
        Role::split(point).map(|(role, _)| role)
    }
}
