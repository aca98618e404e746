//! Keeps a change of one service from installing a new version of another one's database. The cluster decides
//! which images should stay, because it knows the data. The client knows whether the user has asked for them.

use crate::{
    Client, Result,
    images::{CurrentImages, Image, list_images},
};
use std::collections::BTreeSet;
use wharf_compose::Project;
use wharf_proto::{
    display::strip_digest,
    v1::{PlannedNote, StackSpec},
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
        let is_outside = |service: &str| outside_services.iter().any(|outside| outside == service);
        let current = CurrentImages::fetch(self, &spec.name).await?;
        // Usually no tag has moved, which saves a plan.
        let has_moved_tag = list_images(spec).iter().any(|image| {
            let pinned = &image.container.image;
            let present = current.find(image.service, strip_digest(pinned));
            is_outside(image.service) && present.is_some_and(|present| present != pinned)
        });
        if !has_moved_tag {
            return Ok(Vec::new());
        }
        let plan = self.plan_stack(spec, /* completing_services */ &[]).await?;
        let stack = spec.name.clone();
        let mut notes = Vec::new();
        for Image { service, container } in list_images(spec) {
            if is_outside(service)
                && let Some(kept) = plan.images_to_keep.get(service)
            {
                container.image.clone_from(kept);
                let tag = strip_digest(kept);
                let service = format!("{stack}/{service}");
                let text = format!(
                    "a newer image of {tag} exists, but data was written with the present one, so that stays; to take \
                     it: wharf update {service} --image {tag}, or apply with --resolve-image always"
                );
                notes.push(PlannedNote { service, text, is_warning: false });
            }
        }
        Ok(notes)
    }
}
