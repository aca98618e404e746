//! Progress of an image pull as one line of text, which is shown as the state of the task that needs the
//! image.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use wharf_image::{Digest, LayerPhase, Progress, ProgressEvent};

/// Sums up the progress of a pull's layers.
#[derive(Default)]
pub struct PullProgress {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Number of layers and their total compressed size, once known.
    total: Option<(usize, u64)>,
    layers: BTreeMap<Digest, LayerProgress>,
    warning: Option<String>,
}

#[derive(Default)]
struct LayerProgress {
    /// Number of downloaded bytes.
    downloaded: u64,
    /// Set when the layer is downloaded and unpacked.
    is_done: bool,
}

impl PullProgress {
    /// Returns what is doubtful about the image, if anything.
    pub(super) fn warning(&self) -> Option<String> {
        self.state.lock().warning.clone()
    }

    /// Returns a string such as `pulling 3/8 layers, 120 of 300 MB`, or `None` until the image's size is
    /// known.
    pub fn text(&self) -> Option<String> {
        let state = self.state.lock();
        let (layers, bytes) = state.total?;
        let done = state.layers.values().filter(|layer| layer.is_done).count().min(layers);
        let downloaded: u64 = state.layers.values().map(|layer| layer.downloaded).sum();
        let (downloaded, unit) = round_up(downloaded.min(bytes), bytes);
        let (total, _) = round_up(bytes, bytes);
        let action = if downloaded == total { "unpacking" } else { "pulling" };
        Some(format!("{action} {done}/{layers} layers, {downloaded} of {total} {unit}"))
    }
}

/// Rounds a number of bytes up to whole kB or MB. `image_size` determines the unit, so that all numbers of an
/// image have the same one.
fn round_up(bytes: u64, image_size: u64) -> (u64, &'static str) {
    if image_size >= 1_000_000 { (bytes.div_ceil(1_000_000), "MB") } else { (bytes.div_ceil(1000), "kB") }
}

impl Progress for PullProgress {
    fn event(&self, event: &ProgressEvent) {
        let mut state = self.state.lock();
        match event {
            ProgressEvent::Resolved { layers, bytes, .. } => state.total = Some((*layers, *bytes)),
            ProgressEvent::Layer { digest, phase, done, total } => {
                let layer = state.layers.entry(*digest).or_default();
                match phase {
                    LayerPhase::Downloading => layer.downloaded = *done,
                    LayerPhase::AlreadyPresent | LayerPhase::Unpacking => layer.downloaded = *total,
                    LayerPhase::Done => *layer = LayerProgress { downloaded: *total, is_done: true },
                    LayerPhase::Uploading => {}
                }
            }
            ProgressEvent::Warning(text) => state.warning = Some(text.clone()),
            // Other events do not change the progress.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_shows_downloaded_and_complete_layers() {
        let progress = PullProgress::default();
        assert_eq!(progress.text(), None);
        progress.event(&ProgressEvent::Resolved {
            manifest: Digest::of(b"m"),
            layers: 2,
            bytes: 300_000_000,
        });
        let layer = |name: &[u8], phase, done, total| {
            progress.event(&ProgressEvent::Layer { digest: Digest::of(name), phase, done, total });
        };
        layer(b"a", LayerPhase::Downloading, 20_000_000, 100_000_000);
        assert_eq!(progress.text().unwrap(), "pulling 0/2 layers, 20 of 300 MB");
        layer(b"a", LayerPhase::Done, 100_000_000, 100_000_000);
        layer(b"b", LayerPhase::Downloading, 1, 200_000_000);
        assert_eq!(progress.text().unwrap(), "pulling 1/2 layers, 101 of 300 MB");
        layer(b"b", LayerPhase::Unpacking, 5, 200_000_000);
        assert_eq!(progress.text().unwrap(), "unpacking 1/2 layers, 300 of 300 MB");
    }
}
