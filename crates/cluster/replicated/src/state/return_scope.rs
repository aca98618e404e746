//! Finds the data and the services that the return to a restore point concerns.

use super::State;
use std::collections::BTreeSet;
use wharf_model::{DataId, PointData, RestorePoint, Stack, level::Level};

/// Extent of the return to a point. A return takes back all later updates too, so it also has the data that
/// their images may have changed.
#[derive(Clone, Debug, Default)]
pub struct ReturnScope<'a> {
    /// Number of the release that has the point.
    pub source: u64,
    /// Data that returns.
    pub data: Vec<&'a PointData>,
    /// Services of the applications that have this data.
    pub members: BTreeSet<&'a str>,
    /// Data that may have changed, and that the point lacks.
    pub left: BTreeSet<&'a DataId>,
}

impl ReturnScope<'_> {
    /// Returns whether this data returns.
    #[must_use]
    pub fn has(&self, data: &DataId) -> bool {
        self.data.iter().any(|entry| entry.data == *data)
    }
}

impl State {
    /// Returns whether a point has all data that its image can reach, and keeps its release.
    #[must_use]
    pub fn has_complete_points(&self) -> bool {
        self.level() >= Level::COMPLETE_POINTS
    }

    /// Returns the extent of the return to the point of the release `source`. It is empty without such a
    /// point.
    #[must_use]
    pub fn find_return_scope<'a>(&self, stack: &'a Stack, source: u64) -> ReturnScope<'a> {
        let Some(point) = stack.release(source).and_then(|release| release.point.as_deref()) else {
            return ReturnScope { source, ..ReturnScope::default() };
        };
        let members = point.list_members().map(String::as_str).collect();
        let mut scope = ReturnScope { source, members, ..ReturnScope::default() };
        if !self.has_complete_points() {
            scope.data.extend(&point.data);
            return scope;
        }
        let later = stack.list_points().take_while(|(release, _)| release.number > source);
        let later = Vec::from_iter(later.map(|(_, own)| own).filter(|own| own.has_released_data()));
        let all = later.iter().copied().chain([point]);
        let affected = BTreeSet::from_iter(all.flat_map(RestorePoint::list_affected));
        let own =
            point.data.iter().filter(|entry| point.affected.is_some() || !is_foreign_path(stack, entry));
        scope.data.extend(own.filter(|entry| affected.contains(&entry.data)));
        for other in later {
            if other.list_affected().any(|data| scope.has(data)) {
                scope.members.extend(other.list_members().map(String::as_str));
            }
        }
        scope.left = affected.into_iter().filter(|data| !scope.has(data)).collect();
        scope
    }
}

/// Returns whether only other stacks have written a path on a node. Points of feature level 9 have such
/// nodes.
fn is_foreign_path(stack: &Stack, entry: &PointData) -> bool {
    matches!(entry.data, DataId::Path(_))
        && !entry.writers.is_empty()
        && entry.writers.iter().all(|writer| *writer.service.stack != *stack.name)
}
