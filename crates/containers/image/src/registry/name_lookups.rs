//! Looks up the addresses of hosts, and bears with a slow name server.
//!
//! The timeout for connecting is short, so that a machine that is off is noticed soon. But it includes the
//! lookup, and the system waits 5 seconds for each name server that does not answer. So a lookup goes on when
//! its connection has timed out. A slow one is remembered, and the request is repeated with its answer.

use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::time::{Instant, timeout};

use crate::registry::error::{Failure, PermanentFailure};

/// Duration from which a lookup counts as slow.
const SLOW: Duration = Duration::from_secs(1);
/// Longest duration of a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the answer of a slow lookup is used. Other answers are not kept.
const ANSWER_LIFETIME: Duration = Duration::from_secs(120);
/// Number of hosts that one request can involve: the registry, the target of a redirect, their token servers,
/// and the storage.
const MAX_HOSTS: usize = 5;

/// Function that asks the name servers.
type Ask = fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
/// Lookup that is running or has ended.
type Lookup = Shared<BoxFuture<'static, Answer>>;
/// The same with the time at which it began.
type StartedLookup = (Instant, Lookup);

#[derive(Clone)]
struct Answer {
    addresses: Result<Vec<SocketAddr>, String>,
    is_slow: bool,
}

tokio::task_local! {
    /// Last lookup for which the current request had to wait.
    static AWAITED: Cell<Option<Lookup>>;
}

/// Resolver of the HTTP clients.
pub(super) struct NameLookups {
    ask: Ask,
    /// Running lookups, and slow ones that have succeeded, by host.
    lookups: Arc<Mutex<HashMap<String, StartedLookup>>>,
}

impl Default for NameLookups {
    fn default() -> Self {
        NameLookups::new(ask_system)
    }
}

fn ask_system(host: String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    async move { tokio::net::lookup_host((host, 0_u16)).await.map(Vec::from_iter) }.boxed()
}

impl NameLookups {
    pub(super) fn new(ask: Ask) -> Self {
        NameLookups { ask, lookups: Arc::default() }
    }

    /// Returns whether a lookup is slow now, or was so recently.
    pub(super) fn is_slow(&self) -> bool {
        self.lookups.lock().values().any(|(start, _)| (SLOW..ANSWER_LIFETIME).contains(&start.elapsed()))
    }

    fn join_or_start(&self, host: &str) -> Lookup {
        let mut lookups = self.lookups.lock();
        lookups.retain(|_, (start, _)| start.elapsed() < ANSWER_LIFETIME);
        if let Some((_, lookup)) = lookups.get(host) {
            return lookup.clone();
        }
        let start = Instant::now();
        let asking = (self.ask)(host.to_owned());
        let (all, key) = (Arc::clone(&self.lookups), host.to_owned());
        let task = tokio::spawn(async move {
            let addresses = match timeout(LOOKUP_TIMEOUT, asking).await {
                Ok(found) => found.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no name server answers for {key}; check /etc/resolv.conf")),
            };
            let is_slow = start.elapsed() >= SLOW;
            if addresses.is_err() || !is_slow {
                all.lock().remove(&key);
            }
            Answer { addresses, is_slow }
        });
        let answer = async move {
            task.await.unwrap_or_else(|error| Answer { addresses: Err(error.to_string()), is_slow: false })
        };
        let lookup = answer.boxed().shared();
        lookups.insert(host.to_owned(), (start, lookup.clone()));
        lookup
    }
}

impl Resolve for NameLookups {
    fn resolve(&self, name: Name) -> Resolving {
        let lookup = self.join_or_start(name.as_str());
        if lookup.peek().is_none() {
            // This fails for requests outside of `repeat_after_slow_lookups`, which need no note.
            let _ = AWAITED.try_with(|awaited| awaited.set(Some(lookup.clone())));
        }
        Box::pin(async move {
            match lookup.await.addresses {
                Ok(addresses) => Ok(Box::new(addresses.into_iter()) as Addrs),
                Err(cause) => Err(cause.into()),
            }
        })
    }
}

/// Runs `attempt`, and runs it again if it has failed after a slow lookup. That does not count as a retry.
pub(super) async fn repeat_after_slow_lookups<'a, T>(
    mut attempt: impl FnMut() -> BoxFuture<'a, Result<T, Failure>>,
) -> Result<T, Failure> {
    for _ in 0..MAX_HOSTS {
        let running = attempt();
        let observed = async move {
            let result = running.await;
            (result, AWAITED.with(Cell::take))
        };
        let (failure, lookup) = match AWAITED.scope(Cell::new(None), observed).await {
            (Err(failure @ Failure::Transient(_)), Some(lookup)) => (failure, lookup),
            (result, _) => return result,
        };
        let answer = lookup.await;
        if !answer.is_slow {
            return Err(failure);
        }
        answer.addresses.map_err(|cause| Failure::Permanent(PermanentFailure::NoAddress(cause)))?;
    }
    attempt().await
}
