//! Decides whether an image fits the platform of a pull.

use super::{Pull, PullError};
use crate::distribution::progress::ProgressEvent;
use crate::formats::manifest::{Descriptor, ImageSearch};
use crate::formats::platform::Platform;

impl Pull {
    /// Returns the platform of this machine's processor, if the image is pulled to run on it.
    fn find_processor(&self) -> Option<&'static Platform> {
        (self.inner().snapshots.is_some() && self.platform == Platform::host())
            .then(Platform::detect_processor)
    }

    /// Returns the next entry of an index that needs no newer processor than this machine has.
    pub(super) fn choose_entry(&self, search: &mut ImageSearch<'_>) -> Option<Descriptor> {
        let processor = self.find_processor();
        std::iter::from_fn(|| search.next_entry()).find(|entry| {
            processor
                .zip(entry.platform.as_ref())
                .is_none_or(|(processor, listed)| processor.includes(listed))
        })
    }

    /// Returns the error for an index that has images only for the `available` platforms.
    pub(super) fn reject_index(&self, available: Vec<Platform>) -> PullError {
        // The processor's variant would only distract if the architecture is missing altogether.
        let is_too_old = available.iter().any(|listed| self.platform.match_score(listed).is_some());
        let wanted = match self.find_processor() {
            Some(processor) if is_too_old => processor,
            _ => &self.platform,
        };
        PullError::WrongPlatform { name: self.name.familiar(), wanted: wanted.clone(), available }
    }

    /// Returns the platform under which an image is stored, and warns if its configuration names another.
    /// Returns `None` if the image does not fit.
    pub(super) fn accept_platform(
        &self,
        configured: &Platform,
        listed: Option<&Platform>,
    ) -> Option<Platform> {
        let accepted = self.platform.accept(configured, listed)?;
        let processor = self.find_processor();
        if accepted != *configured || processor.is_some_and(|processor| !processor.includes(configured)) {
            let name = self.name.familiar();
            let wanted = processor.unwrap_or(&self.platform);
            let warning = format!(
                "image {name} is used for {wanted}, although its configuration names {configured}; if its \
                 programs do not start, build it again for this platform"
            );
            tracing::warn!("{warning}");
            self.listeners.send(&ProgressEvent::Warning(warning));
        }
        Some(accepted)
    }
}
