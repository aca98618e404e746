//! Rules that agents and controllers share about projects that are taken over from Docker.

use crate::v1::{AdoptionRequest, adoption_request::Step};

/// Key in a node's `limitations` for adopted containers that Docker has started again.
pub const REVIVED_TOPIC: &str = "docker-revived";
/// Key in a node's `limitations` for adoptions that stand still while their containers are stopped.
pub const STALLED_TOPIC: &str = "adoption-stalled";

/// Returns the names of the images that an agent pushes for a request.
#[must_use]
pub fn list_pushes(request: &AdoptionRequest) -> Vec<&str> {
    let Some(Step::TakeImages(wanted)) = &request.step else { return Vec::new() };
    wanted.images.iter().filter(|image| image.push).map(|image| image.name.as_str()).collect()
}
