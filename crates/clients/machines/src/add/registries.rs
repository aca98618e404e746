//! Part of `wharf machine add`: starts standbys of the cluster's registry.
//!
//! A standby is a replica that copies the primary registry, and can take over from it. It has all images and
//! accounts, so standbys only run on the machines of controllers, which are already trusted with the
//! cluster's keys.

use super::Addition;
use crate::{
    client::Client,
    facts::{CONTROLLER, Facts, Machine, REGISTRY},
    failure::Result,
    members::Members,
    output::{print_line, print_sentence},
    registries::Registries,
    registry::RegistryMachine,
    steps::POLL_INTERVAL,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_proto::v1::Registry;

/// Number of replicas, including the primary. With three, each image is still on two machines after the loss
/// of a machine.
const REPLICAS: usize = 3;
/// Longest wait for the first copy. A large registry needs longer, and continues without this command.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the line of the plan about standbys, if there may be new standbys.
pub(super) fn describe_plan(
    additions: &[Addition],
    members: Option<&Members>,
    adds_controllers: bool,
) -> Option<String> {
    let has_candidate = members.is_some_and(|members| members.controllers.len() >= REPLICAS)
        && additions.iter().any(|addition| is_candidate(&addition.machine.facts));
    (adds_controllers || has_candidate).then(|| {
        "then: if the registry lacks standbys, start them beside these controllers, and open 5000/tcp for them".to_owned()
    })
}

/// Starts the missing standbys on the machines with these destinations of `ssh`.
pub(super) async fn add_standbys(client: &Client, destinations: &[String]) -> Result<()> {
    let Some(registry) = fetch_registry(client).await? else { return Ok(()) };
    let members = Members::fetch(client).await?;
    if members.controllers.len() < REPLICAS {
        if members.nodes.len() >= REPLICAS && registry.standbys.is_empty() {
            print_line(
                "images are on one machine only; the registry gets its standbys with three controllers",
            )?;
        }
        return Ok(());
    }
    // The primary is one replica. Standbys that still lack images count too.
    let missing = REPLICAS.saturating_sub(1 + registry.standbys.len() + registry.standbys_behind.len());
    let mut started = Vec::new();
    for Machine { shell, facts } in Machine::inspect_all(destinations, &[]).await? {
        if started.len() == missing || !is_candidate(&facts) {
            continue;
        }
        match RegistryMachine::inspect(client, &shell.name).await {
            Ok(machine) => {
                machine.describe_plan().iter().try_for_each(|line| print_line(line))?;
                machine.start_registry(client, Some(&registry.host)).await?;
                started.push((shell.name.clone(), machine.format_registry_address()));
            }
            Err(failure) => eprintln!("warning: no standby of the registry: {}", failure.message),
        }
    }
    let deadline = Instant::now() + COPY_TIMEOUT;
    for (name, address) in started {
        let state = wait_for_copy(client, &address, deadline).await?;
        print_sentence(&format!("{name}: the standby of registry {} {state}", registry.host))?;
    }
    Ok(())
}

/// Returns whether a machine has a controller, but no registry yet.
fn is_candidate(facts: &Facts) -> bool {
    facts.find_id(CONTROLLER).is_some() && facts.find_id(REGISTRY).is_none()
}

/// Returns the cluster's own registry, if it can have standbys. That is the registry through which nodes pull
/// other images (`cache`), or else the default registry. Only a registry with a `primary` can have standbys.
async fn fetch_registry(client: &Client) -> Result<Option<Registry>> {
    let registries = Registries::fetch(client).await?;
    let own = registries.list().filter(|registry| registry.cache || registry.default);
    Ok(own.filter(|registry| !registry.primary.is_empty()).max_by_key(|registry| registry.cache).cloned())
}

/// Waits until a standby has all images, or until the deadline. Returns its state, as the end of a sentence.
async fn wait_for_copy(client: &Client, address: &String, deadline: Instant) -> Result<&'static str> {
    loop {
        let registry = fetch_registry(client).await?.unwrap_or_default();
        if registry.standbys.contains(address) || registry.primary == *address {
            return Ok("has all images");
        }
        if Instant::now() > deadline {
            return Ok("is not complete yet; see wharf registry ls, and there: journalctl -u wharf-registry");
        }
        sleep(POLL_INTERVAL).await;
    }
}
