//! Lets a registry take the place of a lost one.

use crate::{
    client::{Client, request_id},
    failure::{Failure, Result},
    output::print_line,
    registries::{Registries, check_registry},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_proto::v1::{RegistryMirrors, SetRegistryRequest};
use wharf_units::text::clean_output_line;

/// Longest time until a registry answers that has just been started.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Makes a replica the primary. The request is repeated, because the leader refuses it until the old primary
/// has been silent for some seconds.
pub async fn promote(client: &Client, host: &str, address: &str) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let request = SetRegistryRequest {
            request_id: request_id(),
            host: host.to_owned(),
            primary: Some(address.to_owned()),
            ..Default::default()
        };
        let written = client.write(request, async |mut api, request| api.set_registry(request).await).await;
        // An error is returned only after the deadline. Until then, the request is repeated.
        if written.is_ok() || Instant::now() > deadline {
            written?;
            return print_line(&format!("{address} serves registry {host}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the cluster reaches the registry `host`.
pub async fn wait_for_answer(client: &Client, host: &str) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match check_registry(client, host).await {
            Ok(()) => return Ok(()),
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err(cause) => {
                return Err(Failure::failed(format!(
                    "the cluster cannot reach {host}: {}; check wharf-registry and the firewalls, and repeat this command",
                    clean_output_line(&cause.message)
                )));
            }
        }
    }
}

/// Returns the requests that replace `lost` in the cluster's settings:
///
/// * `new` becomes the only mirror of `lost`.
/// * If `lost` is the default registry or the pull-through cache, `new` takes over these roles.
/// * In the mirrors of other registries, `new` replaces `lost`, and comes first.
///
/// Each request is valid on its own, so a second run can continue after any of them.
pub fn plan_settings(registries: &Registries, lost: &str, new: &str) -> Vec<SetRegistryRequest> {
    let change = |host: &str| SetRegistryRequest {
        request_id: request_id(),
        host: host.to_owned(),
        ..Default::default()
    };
    let set_mirrors =
        |host: &str, hosts| SetRegistryRequest { mirrors: Some(RegistryMirrors { hosts }), ..change(host) };
    let mut requests = vec![set_mirrors(lost, vec![new.to_owned()])];
    for registry in registries.list() {
        if registry.host == lost && (registry.default || registry.cache) {
            // Only one registry can have each role, so setting it for `new` takes it from `lost`.
            let default = registry.default.then_some(true);
            let cache = registry.cache.then_some(true);
            requests.push(SetRegistryRequest { default, cache, ..change(new) });
        } else if registry.mirrors.iter().any(|mirror| mirror == lost) {
            let others =
                registry.mirrors.iter().map(String::as_str).filter(|mirror| ![lost, new].contains(mirror));
            // A registry cannot be its own mirror.
            let mirrors = [new].into_iter().chain(others).filter(|mirror| *mirror != registry.host);
            requests.push(set_mirrors(&registry.host, mirrors.map(str::to_owned).collect()));
        }
    }
    requests
}
