//! Decides which images a change keeps, because nobody has asked for the new ones: a new version of a
//! database, or a build that was rolled back.
//!
//! A spec alone does not show that. Its digests are those to which the tags refer now, whether or not the
//! user wants them. So a client also sends the *intent* of the change.

mod data_images;
mod notes;

pub use data_images::list_data_images;
pub use notes::{SOCKET_WARNING, has_unlimited_socket};

use crate::releases::find_rolled_back_build;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};
use wharf_model::{ServiceName, ServiceSpec, StackSpec, strip_digest};
use wharf_replicated::state::State;
use wharf_units::CommandLine;

/// What a user has asked for, beyond the spec. Services have their names within the stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intent {
    /// Services whose image has no digest in the files, and is not built by the project.
    pub outside_services: BTreeSet<String>,
    /// True if the project's images were built for this change.
    pub has_built: bool,
    /// True if builds that were rolled back are wanted again.
    pub takes_rolled_back_builds: bool,
    /// True if the newest image of a tag is also wanted for services with data.
    pub takes_new_data_images: bool,
    /// Id of the commit, if a Git source deploys it.
    pub commit: Option<String>,
}

impl Intent {
    /// Returns whether a service keeps its image in place of a build that was rolled back.
    #[must_use]
    pub fn avoids_rolled_back_build(&self, name: &str, spec: &ServiceSpec) -> bool {
        // Nobody watches the deployment of a commit, so even a digest in its files is no new choice.
        let is_unchosen = self.commit.is_some()
            || (spec.rollback_hints.is_built && !self.has_built)
            || self.outside_services.contains(name);
        // The cluster itself chooses the image of a service that follows new images.
        is_unchosen && !self.takes_rolled_back_builds && spec.image_policy.is_none()
    }

    /// Returns whether a service keeps the image with which data was written, although its tag has moved.
    #[must_use]
    pub fn avoids_new_data_image(&self, name: &str) -> bool {
        !self.takes_new_data_images && self.outside_services.contains(name)
    }
}

/// Image that a service keeps in place of the requested one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptImage {
    /// Service that keeps it.
    pub service: ServiceName,
    /// Name with the digest.
    pub image: String,
    /// Reason why the requested image is not taken.
    pub reason: KeepReason,
}

/// Reason why a service keeps its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepReason {
    /// Data was written with this image, and its tag has moved since.
    Data,
    /// The tag names a build of the project that was rolled back.
    RolledBackBuild,
    /// The tag names an image from outside of the project that was rolled back.
    RolledBackImage,
    /// The commit has a build that was rolled back.
    RolledBackCommit {
        /// Number of the release that has taken the build back.
        release: u64,
    },
}

impl KeepReason {
    /// Returns the reason for a service whose tag names an image that was rolled back.
    #[must_use]
    pub fn for_rolled_back_tag(spec: &ServiceSpec) -> Self {
        if spec.rollback_hints.is_built { KeepReason::RolledBackBuild } else { KeepReason::RolledBackImage }
    }
}

impl KeptImage {
    /// Returns the warning for the plan, with the way to get the requested image.
    #[must_use]
    pub fn describe(&self) -> String {
        let tag = strip_digest(&self.image);
        match self.reason {
            KeepReason::Data => {
                let update_command =
                    CommandLine::wharf(["update", &self.service.to_string(), "--image", tag]);
                format!(
                    "the newest image of {tag} is not deployed, because data was written with an earlier one; to \
                     take it, apply with --resolve-image always, or run: {update_command}; to follow the tag \
                     from now on, add pull_policy: always"
                )
            }
            KeepReason::RolledBackBuild => format!(
                "the newest build of {tag} was rolled back, so the present one stays; to make a new one, apply \
                 with --build; to take that one again, with --resolve-image always"
            ),
            KeepReason::RolledBackImage => format!(
                "the newest build of {tag} was rolled back, so the present one stays; push a new one, or take \
                 that one again with --resolve-image always"
            ),
            KeepReason::RolledBackCommit { release } => format!(
                "the commit's build was rolled back in release {release}, so the present one stays; to take it \
                 again: {command}",
                command = CommandLine::wharf(["source", "deploy", &*self.service.stack])
            ),
        }
    }
}

/// Returns the images that the services of `spec` keep. `spec` must be ready for `Command::ApplyStack`.
#[must_use]
pub fn choose_kept_images(state: &State, spec: &StackSpec, intent: &Intent) -> Vec<KeptImage> {
    let mut kept: BTreeMap<String, KeptImage> = BTreeMap::new();
    for (name, wanted) in &spec.services {
        let service = ServiceName::new(&spec.name, name);
        let commit = intent.commit.as_deref();
        if intent.avoids_rolled_back_build(name, wanted)
            && let Some(build) =
                find_rolled_back_build(state, &service, &wanted.template.container.image, commit)
        {
            let reason = match commit {
                Some(_) => KeepReason::RolledBackCommit { release: build.release },
                None => KeepReason::for_rolled_back_tag(wanted),
            };
            kept.insert(name.clone(), KeptImage { service, image: build.present, reason });
        }
    }
    // The builds come first, because a service that keeps its build no longer changes.
    let mut spec = Cow::Borrowed(spec);
    for (name, build) in &kept {
        if let Some(wanted) = spec.to_mut().services.get_mut(name) {
            wanted.template.container.image.clone_from(&build.image);
        }
    }
    for (name, image) in list_data_images(state, &spec) {
        if intent.avoids_new_data_image(&name) {
            let service = ServiceName::new(&spec.name, &name);
            kept.insert(name, KeptImage { service, image, reason: KeepReason::Data });
        }
    }
    kept.into_values().collect()
}
