//! Finds the newer images of services, and prepares the change that installs them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use wharf_proto::{
    display::shorten_image_digest,
    remarks::NoteKind,
    v1::{GetRequest, Kind, ListNewImagesRequest, PlannedNote, Service, ServiceImages, StackSpec},
};

use crate::{Client, Result, objects::list_request};

/// Pause between two calls while a registry is being asked.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Allowance for the travel time of a call, so that it does not miss an answer to the first one.
const TRAVEL_TIME: Duration = Duration::from_secs(1);

/// Longest waits for registries.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For the images of the services' own tags.
    pub images: Duration,
    /// For the other tags, once a registry has answered that. The leader gives up a list if a page does not
    /// arrive.
    pub tags: Duration,
}

impl Timeouts {
    fn allow_waiting(self, row: &ServiceImages, elapsed: Duration) -> bool {
        row.is_pending && elapsed < if row.awaits_tags { self.tags } else { self.images }
    }
}

impl Client {
    /// Returns what registries have for the services of a stack, or of all stacks if `stack` is empty.
    /// Earlier answers up to `max_age` are used. Returns within seconds, so some may still be pending.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn list_new_images(&self, stack: &str, max_age: Duration) -> Result<Vec<ServiceImages>> {
        let max_age = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let request = &ListNewImagesRequest { stack: stack.to_owned(), max_age };
        Ok(self.call(|mut api| async move { api.list_new_images(request.clone()).await }).await?.services)
    }

    /// Works as [`Client::list_new_images`], but asks the registries now, and waits for them.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn check_new_images(&self, stack: &str, timeouts: Timeouts) -> Result<Vec<ServiceImages>> {
        let began = Instant::now();
        let mut rows = self.list_new_images(stack, Duration::ZERO).await?;
        while rows.iter().any(|row| timeouts.allow_waiting(row, began.elapsed())) {
            tokio::time::sleep(POLL_INTERVAL).await;
            rows = self.list_new_images(stack, began.elapsed() + TRAVEL_TIME).await?;
        }
        Ok(rows)
    }

    /// Returns the changed services of a stack that installs the new images of `rows`, for
    /// [`Client::plan_changes`].
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn prepare_new_images(&self, stack: &str, rows: &[ServiceImages]) -> Result<StackSpec> {
        let installable = Vec::from_iter(rows.iter().filter(|row| row.is_installable));
        let by_service: BTreeMap<_, _> =
            installable.iter().map(|row| (&row.service, &row.new_image)).collect();
        let by_image: BTreeMap<_, _> = installable.iter().map(|row| (&row.image, &row.new_image)).collect();
        let request = GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) };
        let services: Vec<Service> = self.list(&request).await?;
        let mut changes = StackSpec { name: stack.to_owned(), ..StackSpec::default() };
        for Service { name, spec, .. } in services {
            let (Some(present), Some((_, short_name))) = (spec, name.split_once('/')) else { continue };
            let mut spec = present.clone();
            if let Some(container) = spec.template.as_mut().and_then(|template| template.container.as_mut()) {
                if let Some(new) = by_service.get(&name) {
                    container.image.clone_from(new);
                }
                // A step with the image of a service, such as its migration, must not stay behind.
                let steps = container.hooks.iter_mut().flat_map(|hooks| &mut hooks.pre_start);
                for image in steps.filter_map(|step| step.image.as_mut()) {
                    if let Some(new) = by_image.get(&*image) {
                        image.clone_from(new);
                    }
                }
            }
            if spec != present {
                changes.services.insert(short_name.to_owned(), spec);
            }
        }
        Ok(changes)
    }
}

/// Returns a warning for each image that an update replaces, although its file may name its digest.
#[must_use]
pub fn warn_of_pins(rows: &[ServiceImages]) -> Vec<PlannedNote> {
    let text = "an earlier version of Wharf has deployed its image, so it is unknown whether its file names the \
                digest; if it does, apply that file first, and updates leave the image alone";
    let unsure = rows.iter().filter(|row| row.is_installable && row.may_be_pinned);
    unsure.map(|row| PlannedNote::warning(NoteKind::Image, &row.service, text)).collect()
}

/// Describes the new image of a service's tag, as in `17.2 -> 17.4`; empty if there is none.
#[must_use]
pub fn describe_new_image(row: &ServiceImages) -> String {
    if row.new_image.is_empty() {
        return String::new();
    }
    if !row.version.is_empty() && row.version == row.new_version {
        return format!("new build of {}", row.version);
    }
    let name = |version: &str, image: &str| match (version, shorten_image_digest(image)) {
        ("", "") => "any build".to_owned(),
        ("", digest) => digest.to_owned(),
        (version, _) => version.to_owned(),
    };
    format!("{} -> {}", name(&row.version, &row.image), name(&row.new_version, &row.new_image))
}

/// Says what is unknown about a service, and why. Returns `None` if its registry has given all answers.
#[must_use]
pub fn describe_missing_answer(row: &ServiceImages) -> Option<String> {
    if !row.error.is_empty() {
        return Some(format!("not checked: {}", row.error));
    }
    (!row.tags_error.is_empty()).then(|| format!("not checked for higher versions: {}", row.tags_error))
}

#[cfg(test)]
mod tests {
    use super::{Duration, ServiceImages, Timeouts};

    #[test]
    fn a_long_list_of_tags_is_awaited_longer_than_a_silent_registry() {
        let timeouts = Timeouts { images: Duration::from_secs(30), tags: Duration::from_secs(900) };
        let silent = ServiceImages { is_pending: true, ..ServiceImages::default() };
        let listing = ServiceImages { awaits_tags: true, ..silent.clone() };
        let list_waits = |row: &ServiceImages| {
            [10, 50, 1000].map(|seconds| timeouts.allow_waiting(row, Duration::from_secs(seconds)))
        };
        assert_eq!(list_waits(&silent), [true, false, false]);
        assert_eq!(list_waits(&listing), [true, true, false]);
        assert_eq!(list_waits(&ServiceImages::default()), [false; 3]);
    }
}
