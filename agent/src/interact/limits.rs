//! Enforces the limits that the leader sets for a non-admin user. The leader cannot enforce them itself,
//! because it sees neither the messages of a build nor which image a name refers to.

use tonic::Code;
use wharf_build::exec::UserLimits;
use wharf_image::ImageName;
use wharf_proto::v1::{ImageLimits, Refusal};

use super::refusal;

/// Limits of an interaction with images. Admins and users of the node's own socket have none.
#[derive(Clone, Copy)]
pub(super) struct Limits<'a>(pub(super) Option<&'a ImageLimits>);

impl Limits<'_> {
    /// Returns whether the client has limits.
    pub(super) fn is_limited(self) -> bool {
        self.0.is_some()
    }

    /// Returns whether the client may write the repository of an image. `ImageLimits::names` lists the names
    /// that the leader has authorized for this request.
    pub(super) fn may_write(self, name: &ImageName) -> bool {
        let is_same =
            |text: &String| text.parse::<ImageName>().is_ok_and(|checked| checked.is_same_repository(name));
        self.0.is_none_or(|limits| limits.names.iter().any(is_same))
    }

    /// Checks that the client may write the repository of an image. `wharf` announces the names of a build to
    /// the leader in advance, so a name that is missing here suggests an outdated client.
    pub(super) fn check_write(self, name: &ImageName) -> Result<(), Refusal> {
        if self.may_write(name) {
            return Ok(());
        }
        let message =
            format!("the request to the controller does not announce a push of {name}: upgrade wharf");
        Err(refusal(Code::PermissionDenied, message))
    }

    /// Returns whether a pull may replace an image by a newer one, although the client may not write it.
    pub(super) fn may_refresh(self) -> bool {
        self.0.is_none_or(|limits| limits.may_refresh)
    }

    /// Returns the limits for the builder: which images it may read, with which builds it shares caches, and
    /// whether it may use the node's network.
    pub(super) fn for_build(self) -> Option<UserLimits> {
        self.0.map(|limits| UserLimits {
            cache_scope: limits.cache_scope.clone(),
            host_network: limits.host_network,
            local_registries: limits.local_registries.clone(),
            image_reads: limits.image_reads.clone(),
        })
    }
}
