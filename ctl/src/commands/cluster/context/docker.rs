//! `wharf context docker`: writes a Docker context with the address and the credentials of a cluster.

use crate::{
    client_addresses::{add_controller_names, format_address},
    docker_contexts::{certificate_directory, contexts_directory, hash_name, write_certificates},
    failure::{Failure, Result, format_error},
    output::print_line,
};
use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::json;
use std::{fs, time::Duration};
use tokio::time::sleep;
use wharf_files::{Durability, write_atomically};
use wharf_identity::{ClientContext, Credentials, SubjectName, fetch_docker_certificate};
use wharf_units::text::quote_word;

/// Port at which controllers serve the Docker Engine API, by default.
const DOCKER_API_PORT: u16 = 2376;
/// Name that `docker` reserves for the local endpoint.
const RESERVED_NAME: &str = "default";
/// Name that the Docker context gets in place of the reserved one.
const REPLACEMENT_NAME: &str = "wharf";
/// Time after which the next address is tried too. A firewall that drops packets gives no error.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_secs(1);

/// Creates or replaces a Docker context. `name` is its name, and `address` the address of the endpoint,
/// `HOST:PORT`.
///
/// # Errors
/// If no controller serves the endpoint, or the files cannot be written.
pub(super) async fn create(
    context: &ClientContext,
    name: Option<String>,
    address: Option<String>,
) -> Result<()> {
    let name = name.unwrap_or_else(|| match context.name.as_str() {
        RESERVED_NAME => REPLACEMENT_NAME.to_owned(),
        name => name.to_owned(),
    });
    check_name(&name)?;
    let credentials = context.credentials().map_err(|error| Failure::failed(format_error(&error)))?;
    let address = match address {
        Some(address) => {
            // A failure is only a warning: the user may know that the address will work later, or from
            // another place.
            if let Err(reason) = prepare_endpoint(context, &credentials, &address).await {
                eprintln!("warning: docker cannot use this address now: {reason}");
            }
            address
        }
        None => find_endpoint(context, &credentials).await?,
    };
    let directory = contexts_directory()?;
    let id = hash_name(&name);
    let certificates = certificate_directory(&directory, &id);
    write_certificates(&certificates, context)?;
    let metadata = json!({
        "Name": name,
        "Metadata": { "Description": format!("Wharf cluster {}", context.name) },
        "Endpoints": { "docker": { "Host": format!("tcp://{address}"), "SkipTLSVerify": false } },
    });
    let metadata_directory = directory.join("meta").join(&id);
    fs::create_dir_all(&metadata_directory)?;
    let path = metadata_directory.join("meta.json");
    write_atomically(&path, metadata.to_string().as_bytes(), 0o644, Durability::None)?;
    print_line(&format!(
        "created the Docker context {name} for {address}. To use it: docker --context {name} ps"
    ))?;
    print_line("For other clients, set these variables:")?;
    print_line(&format!("  export DOCKER_HOST=tcp://{address} DOCKER_TLS_VERIFY=1"))?;
    print_line(&format!("  export DOCKER_CERT_PATH={}", quote_word(&certificates.to_string_lossy())))
}

/// Checks a name by the rules of `docker`.
fn check_name(name: &str) -> Result<()> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '+' | '-');
    let is_valid = name.len() > 1
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
        && name != RESERVED_NAME;
    if is_valid {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "docker does not accept \"{name}\" as the name of a context; choose one with --as"
    )))
}

/// Returns the first address at which `docker` will accept a controller. Each controller has two: the port of
/// Docker's API, and its own port, which is often the only open one.
async fn find_endpoint(context: &ClientContext, credentials: &Credentials) -> Result<String> {
    // The attempts overlap: each starts a second after the previous one, and the first success wins.
    let mut attempts = FuturesUnordered::new();
    let mut delay = Duration::ZERO;
    for controller in &context.addresses {
        let host = SubjectName::from_address(controller).ok();
        let docker_api_address = host.map(|host| format_address(&host.to_string(), DOCKER_API_PORT));
        for address in docker_api_address.into_iter().chain([controller.clone()]) {
            attempts.push(async move {
                sleep(delay).await;
                prepare_endpoint(context, credentials, &address).await.map(|()| address)
            });
            delay += NEXT_ATTEMPT_DELAY;
        }
    }
    let mut reasons = String::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(address) => return Ok(address),
            Err(reason) => reasons = format!("{reasons}\n  {reason}"),
        }
    }
    Err(Failure::unreachable(format!(
        "no controller serves the Docker Engine API at an address that docker accepts:{reasons}\nIf they use another port \
         (wharf-controller --docker-listen), give --host HOST:PORT"
    )))
}

/// Checks that a controller serves Docker's API at an address. `docker` also demands that the controller's
/// certificate names the host, so the cluster is asked to add that name if it is missing. The error is the
/// reason why `docker` would fail at this address.
async fn prepare_endpoint(
    context: &ClientContext,
    credentials: &Credentials,
    address: &str,
) -> std::result::Result<(), String> {
    let host = SubjectName::from_address(address).map_err(|error| error.to_string())?;
    let certificate_names_host = async || match fetch_docker_certificate(address, credentials).await {
        Ok(leaf) => Ok(leaf.names.contains(&host)),
        Err(error) => Err(error.to_string()),
    };
    if certificate_names_host().await? {
        return Ok(());
    }
    let problem = format!("the certificate at {address} is not valid for {host}");
    let client = wharf_client::Client::new(context.addresses.clone(), credentials.clone());
    add_controller_names(&client, vec![host.to_string()]).await.map_err(|failure| {
        format!(
            "{problem}, and {}; an admin adds the name with: wharf context docker --host {address}",
            failure.message
        )
    })?;
    if certificate_names_host().await? {
        Ok(())
    } else {
        Err(format!("{problem}, and its controller has not added the name; see its log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_rules_of_docker() {
        for good in ["prod", "a1", "my-cluster_2.x"] {
            check_name(good).unwrap();
        }
        for bad in ["", "a", "default", "-x", "a b", "a/b"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
