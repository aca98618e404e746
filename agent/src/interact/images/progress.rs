//! Reports the progress of `docker pull` and `docker push` by layer.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use wharf_image::{Digest, LayerPhase, Progress, ProgressEvent};
use wharf_proto::v1::image_reply::Reply;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{ImageReply, LayerProgress};

use super::super::frames::FrameSender;

/// Interval at which progress is sent.
const INTERVAL: Duration = Duration::from_millis(100);

/// Latest state of each layer.
#[derive(Default)]
pub(super) struct LayerStates(Mutex<BTreeMap<Digest, LayerState>>);

struct LayerState {
    progress: LayerProgress,
    is_sent: bool,
}

impl LayerStates {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Waits for a transfer, and sends its progress meanwhile.
    pub(super) async fn report<T>(&self, sender: &FrameSender, transfer: impl Future<Output = T>) -> T {
        let mut transfer = std::pin::pin!(transfer);
        loop {
            let result = tokio::time::timeout(INTERVAL, &mut transfer).await;
            for progress in self.take_changes() {
                let reply = ImageReply { reply: Some(Reply::Progress(progress)) };
                // A disconnected client is noticed by the caller.
                let _ = sender.send(Frame::Image(reply)).await;
            }
            if let Ok(result) = result {
                return result;
            }
        }
    }

    /// Returns the states that have changed since the last call.
    fn take_changes(&self) -> Vec<LayerProgress> {
        let mut layers = self.0.lock();
        let mut changed = Vec::new();
        for layer in layers.values_mut().filter(|layer| !layer.is_sent) {
            layer.is_sent = true;
            changed.push(layer.progress.clone());
        }
        changed
    }
}

impl Progress for LayerStates {
    fn event(&self, event: &ProgressEvent) {
        let ProgressEvent::Layer { digest, phase, done, total } = event else { return };
        let phase = match phase {
            LayerPhase::AlreadyPresent => "exists",
            LayerPhase::Downloading => "downloading",
            LayerPhase::Unpacking => "extracting",
            LayerPhase::Uploading => "uploading",
            LayerPhase::Done => "complete",
        };
        let mut layers = self.0.lock();
        // A layer that already existed is later also reported as complete. That event is dropped, because it
        // would hide that nothing was transferred.
        let existed = layers.get(digest).is_some_and(|layer| layer.progress.phase == "exists");
        if existed && phase == "complete" {
            return;
        }
        let progress = LayerProgress {
            layer: digest.to_string(),
            phase: phase.to_owned(),
            current: *done,
            total: *total,
        };
        layers.insert(*digest, LayerState { progress, is_sent: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_state_of_a_layer_is_sent() {
        let states = LayerStates::new();
        let report = |layer: &[u8], phase, done| {
            states.event(&ProgressEvent::Layer { digest: Digest::of(layer), phase, done, total: 10 });
        };
        let phases = || {
            let mut all: Vec<(String, u64)> =
                states.take_changes().into_iter().map(|layer| (layer.phase, layer.current)).collect();
            all.sort();
            all
        };
        report(b"a", LayerPhase::Downloading, 1);
        report(b"a", LayerPhase::Downloading, 5);
        report(b"b", LayerPhase::AlreadyPresent, 10);
        report(b"b", LayerPhase::Done, 10);
        assert_eq!(phases(), [("downloading".to_owned(), 5), ("exists".to_owned(), 10)]);
        assert!(phases().is_empty());
        report(b"a", LayerPhase::Done, 10);
        assert_eq!(phases(), [("complete".to_owned(), 10)]);
    }
}
