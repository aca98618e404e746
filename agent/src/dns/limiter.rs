//! Limits the concurrent operations of the DNS server, in total and per container, so that one container
//! cannot block the others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Limit for concurrent operations.
#[derive(Debug)]
pub struct Limiter {
    total: usize,
    per_client: usize,
    /// Number of running operations of each client.
    active: Mutex<HashMap<IpAddr, usize>>,
}

/// Permit for one operation. Once the permit is dropped, another operation may start.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<Limiter>,
    client: IpAddr,
}

impl Limiter {
    /// Allows `total` operations at a time, of which each client may have `per_client`.
    pub fn new(total: usize, per_client: usize) -> Arc<Self> {
        Arc::new(Limiter { total, per_client, active: Mutex::default() })
    }

    /// Returns a permit, or `None` if a limit is reached.
    pub fn acquire(self: &Arc<Self>, client: IpAddr) -> Option<Permit> {
        let mut active = self.active.lock();
        if active.values().sum::<usize>() >= self.total
            || active.get(&client).is_some_and(|count| *count >= self.per_client)
        {
            return None;
        }
        *active.entry(client).or_default() += 1;
        Some(Permit { limiter: self.clone(), client })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut active = self.limiter.active.lock();
        if let Some(count) = active.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                active.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_leaves_permits_for_others() {
        let limiter = Limiter::new(3, 2);
        let [first, second, third] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let permits = [limiter.acquire(first), limiter.acquire(first)];
        assert!(permits.iter().all(Option::is_some) && limiter.acquire(first).is_none());
        let other = limiter.acquire(second);
        assert!(other.is_some() && limiter.acquire(third).is_none());
        drop(permits);
        assert!(limiter.acquire(third).is_some() && limiter.acquire(first).is_some());
        drop(other);
        assert!(limiter.active.lock().is_empty());
    }
}
