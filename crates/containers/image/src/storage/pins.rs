//! Protects content from garbage collection while an operation needs it. The operation "pins" the digests of
//! the blobs and layers that it uses.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::formats::digest::Digest;
use crate::images::Images;

/// Reference counts of blobs and layers that running operations need. They are protected from garbage
/// collection.
#[derive(Clone, Default)]
pub(crate) struct PinCounts(Arc<Mutex<HashMap<Digest, usize>>>);

/// Pins of one operation. Dropping it releases them.
pub(crate) struct PinGuard {
    pins: PinCounts,
    digests: Vec<Digest>,
}

impl PinCounts {
    pub(crate) fn new_guard(&self) -> PinGuard {
        PinGuard { pins: self.clone(), digests: Vec::new() }
    }

    /// Blocks new pins until the guard is dropped, so that unpinned content can be deleted safely.
    pub(crate) fn freeze(&self) -> MutexGuard<'_, HashMap<Digest, usize>> {
        self.0.lock()
    }
}

impl PinGuard {
    pub(crate) fn add(&mut self, digests: impl IntoIterator<Item = Digest>) {
        let mut pins = self.pins.0.lock();
        for digest in digests {
            *pins.entry(digest).or_default() += 1;
            self.digests.push(digest);
        }
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        let mut pins = self.pins.0.lock();
        for digest in &self.digests {
            if let Some(count) = pins.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    pins.remove(digest);
                }
            }
        }
    }
}

/// Blobs and layers that are protected from garbage collection until the last clone is dropped.
#[derive(Clone)]
pub struct Pins(Arc<Mutex<PinGuard>>);

impl Images {
    /// Returns an empty set of pins. Content that is added to it is protected from garbage collection.
    pub fn new_pins(&self) -> Pins {
        Pins(Arc::new(Mutex::new(self.inner.pins.new_guard())))
    }
}

impl Pins {
    /// Protects more content.
    pub fn add(&self, digests: impl IntoIterator<Item = Digest>) {
        self.0.lock().add(digests);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_are_counted() {
        let pins = PinCounts::default();
        let digest = Digest::of(b"x");
        let mut a = pins.new_guard();
        let mut b = pins.new_guard();
        a.add([digest]);
        b.add([digest]);
        drop(a);
        assert!(pins.freeze().contains_key(&digest));
        drop(b);
        assert!(pins.freeze().is_empty());
    }
}
