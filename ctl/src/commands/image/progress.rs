//! Progress of pulls and pushes on standard error: a bar on a terminal, or else a single line of text.

use indicatif::{ProgressBar, ProgressStyle};
use std::{
    collections::BTreeMap,
    io::{IsTerminal, stderr},
    sync::{Arc, Mutex, PoisonError},
};
use wharf_image::{Digest, LayerPhase, Progress, ProgressEvent};

/// Display for the layers of one image, or of several images that are transferred one after another.
pub struct ProgressDisplay {
    bar: ProgressBar,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Size of the previous images.
    previous_images: u64,
    /// Size of the current image.
    current_image: u64,
    /// Transferred bytes of the current image by layer. Images can have layers in common, which count for
    /// each of them.
    done: BTreeMap<Digest, u64>,
}

impl ProgressDisplay {
    /// Returns a display with a label that describes the operation.
    pub fn new(label: &str) -> Arc<Self> {
        let bar = if stderr().is_terminal() {
            let style = ProgressStyle::with_template("{msg} [{bar:24}] {bytes}/{total_bytes}")
                .unwrap_or_else(|_| ProgressStyle::default_bar())
                .progress_chars("=> ");
            ProgressBar::new(0).with_style(style).with_message(label.to_owned())
        } else {
            eprintln!("{label}");
            ProgressBar::hidden()
        };
        Arc::new(ProgressDisplay { bar, state: Mutex::default() })
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Progress for ProgressDisplay {
    fn event(&self, event: &ProgressEvent) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            ProgressEvent::Resolved { bytes, .. } => {
                state.previous_images += state.current_image;
                state.current_image = *bytes;
                state.done.clear();
                self.bar.set_length(state.previous_images + bytes);
            }
            ProgressEvent::Layer { digest, phase, done, total } => {
                let done = match phase {
                    LayerPhase::AlreadyPresent | LayerPhase::Unpacking | LayerPhase::Done => *total,
                    LayerPhase::Downloading | LayerPhase::Uploading => *done,
                };
                state.done.insert(*digest, done);
                self.bar.set_position(state.previous_images + state.done.values().sum::<u64>());
            }
            ProgressEvent::Warning(text) => {
                self.bar.suspend(|| eprintln!("warning: {}", wharf_units::text::clean_output_line(text)));
            }
            // Other events do not affect the bar.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_images_add_up_to_the_total() {
        let progress = ProgressDisplay { bar: ProgressBar::hidden(), state: Mutex::default() };
        let resolve = |bytes| {
            progress.event(&ProgressEvent::Resolved { manifest: Digest::of(b"image"), layers: 1, bytes });
        };
        let transfer = |layer: &[u8], phase, done, total| {
            progress.event(&ProgressEvent::Layer { digest: Digest::of(layer), phase, done, total });
            (progress.bar.position(), progress.bar.length())
        };
        resolve(100);
        assert_eq!(transfer(b"base", LayerPhase::Downloading, 40, 100), (40, Some(100)));
        assert_eq!(transfer(b"base", LayerPhase::Downloading, 100, 100), (100, Some(100)));
        // The second image has the layer of the first one, and another layer.
        resolve(150);
        assert_eq!(transfer(b"base", LayerPhase::AlreadyPresent, 100, 100), (200, Some(250)));
        assert_eq!(transfer(b"app", LayerPhase::Downloading, 50, 50), (250, Some(250)));
    }
}
