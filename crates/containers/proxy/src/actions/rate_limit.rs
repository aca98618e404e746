//! Middleware that limits the rate of each client's requests, with the generic cell rate algorithm (a leaky
//! bucket).
//!
//! Each client has a time, `used_until`. Each allowed request moves that time one `interval` further into the
//! future. A request is refused while the time is more than `credit` ahead of now, so `credit` determines the
//! burst.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use http::{Response, StatusCode, header};
use parking_lot::Mutex;

use crate::{
    body::ResponseBody,
    connection::group_address,
    request::{Exchange, Refusal},
};

/// Largest number of clients that are remembered.
const MAX_CLIENTS: usize = 65_536;
/// Longest time between two allowed requests.
const MAX_INTERVAL: Duration = Duration::from_secs(86_400);

pub(crate) struct RateLimit {
    /// Time that each request uses up.
    interval: Duration,
    /// Time that a client may use in advance.
    credit: Duration,
    /// For each client, the end of the time that it has used.
    used_until: Mutex<HashMap<IpAddr, Instant>>,
}

impl RateLimit {
    /// Allows `average` requests in `period` milliseconds, and `burst` requests at once. The first request of
    /// a burst needs no credit.
    pub(super) fn new(average: u32, period: u64, burst: u32) -> Self {
        let interval = (Duration::from_millis(period) / average.max(1)).min(MAX_INTERVAL);
        RateLimit { interval, credit: interval * burst.saturating_sub(1), used_until: Mutex::default() }
    }

    /// Returns a response with the status 429 if the client has sent too many requests, and otherwise counts
    /// the request.
    pub(super) fn check(&self, exchange: &mut Exchange<'_>) -> Option<Response<ResponseBody>> {
        // `group_address` treats all addresses of an IPv6 /64 as one client.
        let client = group_address(exchange.origin.address);
        let mut clients = self.used_until.lock();
        let now = Instant::now();
        if clients.len() >= MAX_CLIENTS {
            clients.retain(|_, end| *end > now);
            // If the scan has freed too little, it would soon be repeated. So all clients are forgotten
            // instead.
            if clients.len() > MAX_CLIENTS / 2 {
                clients.clear();
            }
        }
        let end = clients.entry(client).or_insert(now);
        let wait = end.saturating_duration_since(now).saturating_sub(self.credit);
        if wait.is_zero() {
            *end = now.max(*end) + self.interval;
            return None;
        }
        drop(clients);
        let mut response = Refusal::new(StatusCode::TOO_MANY_REQUESTS, "the client exceeds the rate limit")
            .into_response(exchange.record);
        response.headers_mut().insert(header::RETRY_AFTER, (wait.as_secs() + 1).into());
        Some(response)
    }
}
