//! Changes of registry settings: how to reach a registry, and the credentials for it.

use tonic::Status;

use crate::{
    access::{Call, write_request::write},
    features::registry_replicas::plan_takeover,
};
use wharf_model::DOCKER_HUB;
use wharf_proto::{
    convert::{check_login, check_registry_host},
    v1::{LogInRequest, LogOutRequest, RemoveRegistryRequest, SetRegistryRequest, WriteResponse},
};
use wharf_replicated::command::Command;

/// Largest number of mirrors of a registry.
const MAX_MIRRORS: usize = 16;

/// Changes the settings of a registry. Settings that the request does not contain stay unchanged.
pub(super) async fn set(call: &Call, request: SetRegistryRequest) -> Result<WriteResponse, Status> {
    check_registry_host("host", &request.host)?;
    // With `primary`, the request only makes that replica replace the registry's lost primary.
    if let Some(address) = &request.primary {
        check_registry_host("primary", address)?;
        return write(call, &request.request_id, plan_takeover(call, &request.host, address)?).await;
    }
    let mirrors = request.mirrors.map(|mirrors| mirrors.hosts);
    for mirror in mirrors.iter().flatten() {
        check_registry_host("mirrors", mirror)?;
    }
    if mirrors.as_ref().is_some_and(|mirrors| mirrors.len() > MAX_MIRRORS) {
        return Err(Status::invalid_argument(format!("mirrors: more than {MAX_MIRRORS}")));
    }
    // With `cache`, nodes pull the images of other registries through this one.
    if request.host == DOCKER_HUB && request.cache == Some(true) {
        return Err(Status::invalid_argument(
            "cache: Docker Hub has no images of other registries; use the address of a wharf-registry",
        ));
    }
    let command = Command::SetRegistry {
        host: request.host,
        mirrors,
        plain_http: request.plain_http,
        default: request.default,
        cache: request.cache,
    };
    write(call, &request.request_id, command).await
}

pub(super) async fn remove(call: &Call, request: RemoveRegistryRequest) -> Result<WriteResponse, Status> {
    write(call, &request.request_id, Command::RemoveRegistry { host: request.host }).await
}

pub(super) async fn log_in(call: &Call, request: LogInRequest) -> Result<WriteResponse, Status> {
    let login = request.login.ok_or_else(|| Status::invalid_argument("login: is missing"))?;
    check_login(&login)?;
    let encrypted_login = call.vault.encrypt_login(&call.published.state(), &login)?;
    write(call, &request.request_id, Command::LogIn { host: login.registry, login: encrypted_login }).await
}

pub(super) async fn log_out(call: &Call, request: LogOutRequest) -> Result<WriteResponse, Status> {
    write(call, &request.request_id, Command::LogOut { host: request.host }).await
}
