//! Waits for services that are being removed. In Docker, a removed service is gone at once, so clients remove
//! its networks, secrets and configs next. Wharf rejects their removal as long as a service uses them.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep};
use wharf_client::objects::list_request;
use wharf_proto::v1::{Kind, Service};

use crate::{engine::Engine, error::ApiError};

/// Longest wait for the tasks of the services, which may use their whole grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether the services are deleted.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the services that use a network, secret or config are deleted. `users` are their full names.
///
/// Returns at once if one of them is not being removed, because waiting would not free the object. Also
/// returns after [`STOP_TIMEOUT`]. In both cases, the caller's removal of the object then fails with the
/// reason.
pub(crate) async fn wait_for_removed_services(
    engine: &Engine,
    users: &BTreeSet<String>,
) -> Result<(), ApiError> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !users.is_empty() && Instant::now() < deadline {
        let services: Vec<Service> = engine.get(list_request(Kind::Service)).await?;
        if !are_being_removed(&services, users) {
            break;
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether users of an object exist, and all of them are being removed.
fn are_being_removed(services: &[Service], users: &BTreeSet<String>) -> bool {
    let mut remaining = services.iter().filter(|service| users.contains(&service.name)).peekable();
    remaining.peek().is_some() && remaining.all(|service| service.removing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_removed_services_are_waited_for() {
        let service =
            |name: &str, removing| Service { name: name.to_owned(), removing, ..Service::default() };
        // A new service can have the name of a service that is being removed.
        let services = [service("shop/web", true), service("shop/db", false), service("shop/db", true)];
        let are_being_removed = |users: &[&str]| {
            are_being_removed(&services, &users.iter().map(|name| (*name).to_owned()).collect())
        };
        assert!(are_being_removed(&["shop/web"]));
        assert!(!are_being_removed(&["shop/web", "shop/db"]) && !are_being_removed(&["shop/old"]));
    }
}
