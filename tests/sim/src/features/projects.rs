//! The world outside the cluster: projects with their registries and repositories.

use super::{
    release::{Defect, Release},
    stacks::{Blueprint, Role},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::sources::Listing;

/// Branch of the main stack.
pub(super) const MAIN_BRANCH: &str = "refs/heads/main";
/// Branch of the preview.
pub(super) const PREVIEW_BRANCH: &str = "refs/heads/feature/x";

/// Project that users change.
pub(super) struct Project {
    /// Latest content.
    pub(super) blueprint: Blueprint,
    /// Newest release in its registry.
    pub(super) newest: Release,
    /// Services that each release was made for, by its number.
    pub(super) together: BTreeMap<u32, BTreeSet<&'static str>>,
    /// Branches of its repository.
    pub(super) listing: Listing,
    /// Contents of its commits by their ids.
    pub(super) commits: BTreeMap<String, Blueprint>,
}

impl Project {
    pub(super) fn new(blueprint: Blueprint) -> Self {
        let listing = Listing { head: Some(MAIN_BRANCH.to_owned()), commits: BTreeMap::new() };
        let (together, commits) = Default::default();
        Project { blueprint, newest: Release::default(), together, listing, commits }
    }

    /// Pushes a new image, and writes it into the selected services.
    pub(super) fn release(&mut self, defect: Defect, mut is_selected: impl FnMut(Role) -> bool) {
        self.newest = Release { number: self.newest.number + 1, defect };
        let services = self.blueprint.services.iter_mut();
        for (role, plan) in services.filter(|(role, _)| role.has_releases() && is_selected(**role)) {
            plan.release = self.newest;
            self.together.entry(self.newest.number).or_default().insert(role.name());
        }
    }

    /// Pushes the latest content to a branch.
    pub(super) fn commit(&mut self, branch: &str) {
        let id = format!("{:07}{:033}", self.commits.len() + 1, 0);
        self.commits.insert(id.clone(), self.blueprint.clone());
        if branch == MAIN_BRANCH {
            self.listing.commits.insert(format!("refs/tags/v1.{}.0", self.commits.len()), id.clone());
        }
        self.listing.commits.insert(branch.to_owned(), id);
    }
}

/// Returns the project of a main stack or a preview.
pub(super) fn find_project<'a>(projects: &'a [Project], stack: &str) -> Option<&'a Project> {
    projects.iter().find(|project| stack.starts_with(project.blueprint.project))
}
