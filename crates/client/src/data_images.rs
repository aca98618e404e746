//! Keeps a change from installing an image that nobody has asked for: a new version of a database, or a build
//! that was rolled back. The cluster decides which images should stay, because it knows the data and the
//! releases. The client knows whether the user has asked for them.

use crate::{
    Client, Result,
    images::{CurrentImages, Image, list_images},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_compose::Project;
use wharf_proto::{
    display::strip_digest,
    v1::{PlanStackResponse, PlannedNote, StackSpec},
};

/// Returns the services with an *outside image*: the files name no digest, and the project does not build it.
/// `spec` must have the images as the files name them.
pub(crate) fn list_outside_services(
    spec: &wharf_cluster::model::StackSpec,
    project: &Project,
) -> Vec<String> {
    let builders = project.services.values().filter(|service| service.build.is_some());
    let built: BTreeSet<&String> = builders.map(|service| &service.container.image).collect();
    let outside = spec.services.iter().filter(|(_, service)| {
        let image = &service.template.container.image;
        !image.contains('@') && !built.contains(image)
    });
    outside.map(|(name, _)| name.clone()).collect()
}

impl Client {
    /// Changes `spec` so that an otherwise unchanged service that writes data keeps its image, although the
    /// tag has moved. Returns notes for the plan. Call it right before [`Client::plan_stack`].
    ///
    /// Only `outside_services` can keep their images. See [`Stack`](crate::apply::Stack).
    ///
    /// # Errors
    /// As [`Client::plan_stack`].
    pub async fn keep_data_images(
        &self,
        spec: &mut StackSpec,
        outside_services: &[String],
    ) -> Result<Vec<PlannedNote>> {
        let explain = |service: &str, tag: &str| {
            format!(
                "a newer image of {tag} exists, but data was written with the present one, so that stays; to take \
                 it: wharf update {service} --image {tag}, or apply with --resolve-image always"
            )
        };
        self.keep_images(spec, outside_services, |plan| plan.images_to_keep, explain).await
    }

    /// Changes `spec` so that a service keeps its image if its tag names a build that was rolled back.
    /// Returns notes for the plan. `has_built` is true if the caller has just built the images of the
    /// project.
    ///
    /// # Errors
    /// As [`Client::plan_stack`].
    pub async fn keep_builds(
        &self,
        spec: &mut StackSpec,
        outside_services: &[String],
        has_built: bool,
    ) -> Result<Vec<PlannedNote>> {
        // The cluster itself chooses the image of a service that follows new images.
        let candidates = spec.services.iter().filter(|(name, service)| {
            service.image_policy.is_none()
                && ((service.built && !has_built) || outside_services.contains(*name))
        });
        let services = Vec::from_iter(candidates.map(|(name, _)| name.clone()));
        let explain = |_: &str, tag: &str| {
            format!(
                "the newest build of {tag} was rolled back, so the present one stays; to make a new one, apply with \
                 --build; to take that one again, with --resolve-image always"
            )
        };
        self.keep_images(spec, &services, |plan| plan.builds_to_keep, explain).await
    }

    /// Gives `services` the images that `select` finds in the plan. `explain` takes the full name of a
    /// service and its tag.
    async fn keep_images(
        &self,
        spec: &mut StackSpec,
        services: &[String],
        select: fn(PlanStackResponse) -> BTreeMap<String, String>,
        explain: fn(&str, &str) -> String,
    ) -> Result<Vec<PlannedNote>> {
        let may_keep = |service: &str| services.iter().any(|candidate| candidate == service);
        let current = CurrentImages::fetch(self, &spec.name).await?;
        // Usually no tag has moved, which saves a plan.
        let has_moved_tag = list_images(spec).iter().any(|image| {
            let pinned = &image.container.image;
            let present = current.find(image.service, strip_digest(pinned));
            may_keep(image.service) && present.is_some_and(|present| present != pinned)
        });
        if !has_moved_tag {
            return Ok(Vec::new());
        }
        let images = select(self.plan_stack(spec, /* completing_services */ &[]).await?);
        let stack = spec.name.clone();
        let mut notes = Vec::new();
        for Image { service, container } in list_images(spec) {
            if may_keep(service)
                && let Some(kept) = images.get(service)
            {
                container.image.clone_from(kept);
                let service = format!("{stack}/{service}");
                let text = explain(&service, strip_digest(kept));
                notes.push(PlannedNote { service, text, is_warning: false });
            }
        }
        Ok(notes)
    }
}
