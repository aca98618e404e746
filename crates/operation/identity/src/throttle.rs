//! Limits the work that each address can cause before it has authenticated, such as checks of passwords and
//! lines in the log.
//!
//! An address has a few permits. A successful attempt returns its permit at once, and any other only after a
//! delay. So clients with valid credentials have no limit on their rate, and wrong credentials slow down only
//! their own address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Identity;
use crate::listener::find_origin;

/// Number of simultaneous attempts of an address.
const PERMITS: usize = 16;
/// Time for which a failed attempt keeps its permit.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Smallest size of the map of addresses at which idle addresses are removed from it.
const MIN_CLEANUP_SIZE: usize = 64;

/// Permits of all addresses for one kind of work.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Addresses>);

/// Client whose attempts are counted together.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Origin {
    /// IPv6 addresses of the same /64 count as one, see `find_origin`.
    Address(IpAddr),
    Holder(Identity),
}

impl From<IpAddr> for Origin {
    fn from(address: IpAddr) -> Self {
        Origin::Address(find_origin(address))
    }
}

#[derive(Debug, Default)]
struct Addresses {
    /// Semaphore of each address. Permits and waiting attempts hold references to it, so an address is idle
    /// if this map has the only reference.
    permits: HashMap<Origin, Arc<Semaphore>>,
    /// Number of addresses at which the idle addresses are removed next.
    cleanup_size: usize,
}

impl Throttle {
    /// Waits until an address may make an attempt.
    pub async fn acquire(&self, address: IpAddr) -> AttemptPermit {
        // Acquiring fails only if the semaphore is closed, which never happens.
        AttemptPermit(self.find_semaphore(address.into()).acquire_owned().await.ok())
    }

    /// Waits until the holder of a verified certificate may make an attempt. Its address does not matter.
    pub async fn acquire_as(&self, holder: &Identity) -> AttemptPermit {
        AttemptPermit(self.find_semaphore(Origin::Holder(holder.clone())).acquire_owned().await.ok())
    }

    /// Begins an attempt, unless the address has too many of them just now.
    pub fn try_acquire(&self, address: IpAddr) -> Option<AttemptPermit> {
        self.find_semaphore(address.into()).try_acquire_owned().ok().map(|permit| AttemptPermit(Some(permit)))
    }

    /// Records a failed attempt. Returns false if the address has exceeded its rate of failures.
    pub fn count_failure(&self, address: IpAddr) -> bool {
        // The permit is dropped at once. That counts as a failure, so it stays taken for `FAILURE_DELAY`.
        self.try_acquire(address).is_some()
    }

    /// Returns the semaphore of a client, and creates it if needed.
    fn find_semaphore(&self, origin: Origin) -> Arc<Semaphore> {
        let mut addresses = self.0.lock();
        // Idle addresses are removed whenever the map has doubled, which keeps the average cost constant.
        if addresses.permits.len() >= addresses.cleanup_size {
            addresses.permits.retain(|_, permits| Arc::strong_count(permits) > 1);
            addresses.cleanup_size = MIN_CLEANUP_SIZE.max(2 * addresses.permits.len());
        }
        addresses.permits.entry(origin).or_insert_with(|| Arc::new(Semaphore::new(PERMITS))).clone()
    }
}

/// Permission for one attempt. Dropping it counts as a failure, because a client can cancel its request after
/// causing the work.
#[derive(Debug)]
#[must_use]
pub struct AttemptPermit(Option<OwnedSemaphorePermit>);

impl AttemptPermit {
    /// Gives the permit back at once, because the client has authenticated.
    pub fn mark_successful(mut self) {
        // This drops the semaphore's permit here, so `Drop` has nothing to delay.
        self.0 = None;
    }
}

impl Drop for AttemptPermit {
    fn drop(&mut self) {
        if let (Some(permit), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move {
                tokio::time::sleep(FAILURE_DELAY).await;
                drop(permit);
            });
        }
    }
}
