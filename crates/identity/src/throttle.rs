//! Limits the work that each address can cause before it has authenticated, such as checks of passwords and lines in the log.
//!
//! An address has a few turns. A successful attempt returns its turn at once, and any other only after a delay. So clients with
//! valid credentials have no limit on their rate, and wrong ones slow down only their own address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::listener::find_origin;

/// Number of simultaneous attempts of an address.
const TURNS: usize = 16;
/// Time for which a failed attempt keeps its turn.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Smallest number of known addresses at which the idle ones are forgotten.
const MIN_CLEANUP_SIZE: usize = 64;

/// Turns of all addresses for one kind of work.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Addresses>);

#[derive(Debug, Default)]
struct Addresses {
    /// Each turn and each waiting attempt holds a reference.
    turns: HashMap<IpAddr, Arc<Semaphore>>,
    cleanup_size: usize,
}

impl Throttle {
    /// Waits until an address may make an attempt.
    pub async fn wait_for_turn(&self, address: IpAddr) -> Turn {
        // The semaphore is never closed.
        Turn(self.find_semaphore(address).acquire_owned().await.ok())
    }

    /// Begins an attempt, unless the address has too many of them just now.
    pub fn try_take_turn(&self, address: IpAddr) -> Option<Turn> {
        self.find_semaphore(address).try_acquire_owned().ok().map(|permit| Turn(Some(permit)))
    }

    /// Counts a failure. Returns false if the address has had too many of them just now.
    pub fn count_failure(&self, address: IpAddr) -> bool {
        self.try_take_turn(address).is_some()
    }

    fn find_semaphore(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut known = self.0.lock();
        if known.turns.len() >= known.cleanup_size {
            known.turns.retain(|_, turns| Arc::strong_count(turns) > 1);
            known.cleanup_size = MIN_CLEANUP_SIZE.max(2 * known.turns.len());
        }
        known.turns.entry(find_origin(address)).or_insert_with(|| Arc::new(Semaphore::new(TURNS))).clone()
    }
}

/// Permission for one attempt. Dropping it counts as a failure, because a client can cancel its request after causing the work.
#[derive(Debug)]
#[must_use]
pub struct Turn(Option<OwnedSemaphorePermit>);

impl Turn {
    /// Returns the turn of a client that has authenticated.
    pub fn mark_successful(mut self) {
        self.0 = None;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let (Some(permit), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move {
                tokio::time::sleep(FAILURE_DELAY).await;
                drop(permit);
            });
        }
    }
}
