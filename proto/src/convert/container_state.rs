//! Conversion of standalone containers (created through the Docker API, kept until they are removed): their
//! settings, states and published ports.

use super::keywords::parse_keyword;
use super::{Invalid, check_labels};
use crate::{limits, v1};
use wharf_model::{ContainerState, Lifecycle, PortBinding, PublishedPort, ids::Timestamp, keywords::Keyword};

/// Largest size of the Docker client's request that is stored with a container, together with its summary, in
/// bytes.
const MAX_REQUEST_SIZE: usize = 1 << 20;
/// Longest reason for a failed start, in bytes. Longer ones are truncated.
const MAX_ERROR_LENGTH: usize = 2048;

/// Checks the new name of a standalone container.
///
/// # Errors
/// When the name is invalid.
pub fn check_container_name(name: &str) -> Result<(), Invalid> {
    limits::check_long_name("name", name)
}

/// Checks a request to create a container, except the template, which is checked when it is converted to the
/// model.
///
/// # Errors
/// When a field is invalid.
pub fn check_container_request(request: &v1::CreateContainerRequest) -> Result<(), Invalid> {
    if !request.name.is_empty() {
        check_container_name(&request.name)?;
    }
    check_labels(&request.labels)?;
    // `beside` names containers that must be on the same node as the new one. `near` is only a preference:
    // the label of containers whose node the new one should share.
    limits::check_texts("beside", request.beside.iter())?;
    limits::check_text("near", &request.near)?;
    if !request.near.is_empty() && !request.near.contains('=') {
        return Err(Invalid::new("near", format!("{:?} is not KEY=VALUE", request.near)));
    }
    Ok(())
}

impl TryFrom<v1::Lifecycle> for Lifecycle {
    type Error = Invalid;

    fn try_from(message: v1::Lifecycle) -> Result<Self, Invalid> {
        let v1::Lifecycle { restart, max_retries, request, summary, image_name } = message;
        limits::check_text("lifecycle.image_name", &image_name)?;
        if request.len() + summary.len() > MAX_REQUEST_SIZE {
            let reason = format!("has more than {MAX_REQUEST_SIZE} bytes");
            return Err(Invalid::new("lifecycle.request", reason));
        }
        Ok(Lifecycle {
            restart: parse_keyword("lifecycle.restart", &restart)?,
            max_retries,
            request: request.to_vec().into(),
            summary: summary.to_vec().into(),
            image_name,
        })
    }
}

impl From<&Lifecycle> for v1::Lifecycle {
    fn from(lifecycle: &Lifecycle) -> Self {
        v1::Lifecycle {
            restart: lifecycle.restart.keyword().to_owned(),
            max_retries: lifecycle.max_retries,
            request: lifecycle.request.bytes().to_vec().into(),
            summary: lifecycle.summary.bytes().to_vec().into(),
            image_name: lifecycle.image_name.clone(),
        }
    }
}

impl TryFrom<v1::ContainerState> for ContainerState {
    type Error = Invalid;

    fn try_from(message: v1::ContainerState) -> Result<Self, Invalid> {
        let health = match message.health.as_str() {
            "" => None,
            health => Some(parse_keyword("container.health", health)?),
        };
        Ok(ContainerState {
            phase: parse_keyword("container.phase", &message.phase)?,
            finished: message.finished.map(Timestamp),
            restarts: message.restarts,
            health,
            error: limits::truncate(message.error, MAX_ERROR_LENGTH),
        })
    }
}

impl From<&ContainerState> for v1::ContainerState {
    fn from(container: &ContainerState) -> Self {
        v1::ContainerState {
            phase: container.phase.keyword().to_owned(),
            finished: container.finished.map(|at| at.0),
            restarts: container.restarts,
            health: container.health.map(|health| health.keyword().to_owned()).unwrap_or_default(),
            error: container.error.clone(),
        }
    }
}

impl TryFrom<&v1::PublishedPort> for PublishedPort {
    type Error = Invalid;

    fn try_from(message: &v1::PublishedPort) -> Result<Self, Invalid> {
        let port_number =
            |value: u32| u16::try_from(value).map_err(|_| Invalid::new("ports", "is not a port number"));
        let host_ip = match message.host_ip.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|_| Invalid::new("ports.host_ip", "is not an address"))?),
        };
        let protocol = parse_keyword("ports.protocol", &message.protocol)?;
        Ok(PublishedPort {
            published: port_number(message.published)?,
            target: port_number(message.target)?,
            binding: PortBinding { protocol, host_ip },
        })
    }
}

impl From<&PublishedPort> for v1::PublishedPort {
    fn from(port: &PublishedPort) -> Self {
        let PortBinding { protocol, host_ip } = port.binding;
        v1::PublishedPort {
            published: u32::from(port.published),
            target: u32::from(port.target),
            protocol: protocol.keyword().to_owned(),
            host_ip: host_ip.map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}
