//! Middleware that limits the number of concurrent requests, like Traefik's `inflightreq`. The limit applies
//! to each group of requests: those with the same host, the same client, or the same value of a header.

use std::{collections::HashMap, sync::Arc};

use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use wharf_routes::step::RequestGroup;

use crate::{
    connection::group_address,
    request::{Exchange, Refusal},
};

/// Number of current requests of each group, by its host, client address or header value. An entry is removed
/// when the last request of its group ends.
type Counts = Arc<Mutex<HashMap<Vec<u8>, u32>>>;

pub(crate) struct InFlightLimit {
    amount: u32,
    group: RequestGroup,
    counts: Counts,
}

/// Counts a request until it is dropped.
pub(crate) struct InFlight {
    counts: Counts,
    key: Vec<u8>,
}

impl InFlightLimit {
    pub(super) fn new(amount: u32, group: RequestGroup) -> Self {
        InFlightLimit { amount, group, counts: Counts::default() }
    }

    /// Counts a request until the end of its response, or refuses it.
    pub(super) fn admit(&self, exchange: &mut Exchange<'_>) -> Result<(), Refusal> {
        let key = match &self.group {
            RequestGroup::Host => exchange.origin.host().as_bytes().to_vec(),
            // `group_address` treats all addresses of an IPv6 /64 as one client.
            RequestGroup::Client => group_address(exchange.origin.address).to_string().into_bytes(),
            RequestGroup::Header(name) => {
                exchange.head.headers.get(name).map_or(&[][..], HeaderValue::as_bytes).to_vec()
            }
        };
        let mut counts = self.counts.lock();
        let count = counts.entry(key.clone()).or_default();
        if *count >= self.amount {
            let cause = format!("inflightreq allows {} requests at the same time", self.amount);
            return Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, cause));
        }
        *count += 1;
        exchange.record.in_flight.push(InFlight { counts: self.counts.clone(), key });
        Ok(())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}
