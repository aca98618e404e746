//! `POST /containers/create`: creates a container without starting it.
//!
//! 1. The settings of the image fill in what the request leaves open. The result is the `Definition`.
//! 2. The networks and containers that the request names are looked up.
//! 3. `spec::convert_request` converts the definition to a task template.
//! 4. Missing volumes are created, and then the container.
//!
//! At a node's socket, the container is created on that node. At the cluster's endpoint (`Scope::Cluster`),
//! the scheduler chooses the node.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use wharf_proto::v1::{CreateContainerRequest, ImageDetails, Platform};
use wharf_replicated::access::{STACK_LABELS, find_labelled_stack, is_route_label};

use super::{
    container::Container,
    definition::{Definition, add_image_settings},
    lookup, node_checks,
    request::{Config, CreateRequest, HostConfig},
    spec::{self, ConvertedRequest, References},
};
use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::{ApiError, reject_if},
    ids, images, json, networks,
    reply::{self, Reply},
    volumes,
};

pub(super) async fn create(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let name = call.param("name").map(check_name).transpose()?.unwrap_or_default().to_owned();
    let body = call.read_json().await?.ok_or_else(|| ApiError::invalid("the request has no body"))?;
    // The fields of `Config` are on the top level of the body, beside `HostConfig` and `NetworkingConfig`. So
    // the body is parsed twice.
    let mut config: Config = json::parse(&body)?;
    let request: CreateRequest = json::parse(&body)?;
    reject_if(config.image.is_empty(), "no image specified: set Image")?;
    let image = images::find(engine, &config.image).await?;
    check_platform(&config.image, &image, call.param("platform"))?;
    let mut defaults = read_image_config(&image);
    if engine.scope == Scope::Cluster {
        // Stack labels decide who may access the container, and route labels which HTTP requests it receives.
        // The image's author must not control either.
        defaults.labels.retain(|label, _| !STACK_LABELS.contains(&label.as_str()) && !is_route_label(label));
        // Nor who may connect to its ports.
        defaults.labels.remove(wharf_model::ALLOW_LABEL);
    }
    add_image_settings(&mut config, defaults);
    let created = create_from_image(engine, name, config, request, image).await;
    let (container, warnings) = created.map_err(|error| match error.status {
        // What is missing here is a network or another container. Clients would take a 404 for a missing
        // image and pull it, so they get a 400.
        StatusCode::NOT_FOUND => ApiError::invalid(error.message),
        _ => error,
    })?;
    reply::json(StatusCode::CREATED, &json!({ "Id": container.id(), "Warnings": warnings }))
}

/// Creates a container, and returns it with warnings for the user. `config` already includes the settings of
/// the image.
async fn create_from_image(
    engine: &Arc<Engine>,
    name: String,
    config: Config,
    request: CreateRequest,
    image: ImageDetails,
) -> Result<(Container, Vec<String>), ApiError> {
    let platform = parse_platform(&image.platform);
    let mut definition = Definition {
        config,
        host_config: request.host_config,
        networks: request.networking_config.endpoints_config,
        image_id: image.id,
    };
    node_checks::check_cpus(engine, &definition.host_config).await?;
    // Remove the settings that the node's kernel does not support. At the cluster's endpoint, no node is
    // chosen yet, so this does nothing.
    let kernel_warnings =
        node_checks::discard_unsupported(engine, engine.node(), &mut definition.host_config).await;
    let references = find_references(engine, &mut definition).await?;
    let mut converted = spec::convert_request(&definition, image.reference, &references)?;
    converted.warnings.extend(kernel_warnings);
    if let Some(container) = &converted.template.container {
        node_checks::check_files(engine, container).await?;
    }
    // The scheduler must choose a node that can run the image.
    if let (Scope::Cluster, Some(placement)) = (&engine.scope, &mut converted.template.placement) {
        placement.platforms.extend(platform);
    }
    let (container, mut warnings) =
        create_container(engine, name, converted, definition.host_config.auto_remove).await?;
    if engine.scope == Scope::Cluster {
        // The node is known only now, when the settings are already stored. The node skips the unsupported
        // settings itself, so this call only collects the warnings.
        let node = &container.task.node_id;
        warnings.extend(node_checks::discard_unsupported(engine, node, &mut definition.host_config).await);
    }
    Ok((container, warnings))
}

/// Checks the name of a container, and returns it without a leading slash.
pub(super) fn check_name(name: &str) -> Result<&str, ApiError> {
    let plain = name.strip_prefix('/').unwrap_or(name);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    // As in Docker, a name has at least two characters.
    if plain.len() > 1
        && plain.starts_with(|c: char| c.is_ascii_alphanumeric())
        && plain.chars().all(is_valid)
    {
        return Ok(plain);
    }
    Err(ApiError::invalid(format!(
        "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
    )))
}

/// Rejects an image of another platform than the client wants. The error is a 404, so that clients pull the
/// right image. An image without a platform is accepted.
fn check_platform(name: &str, image: &ImageDetails, wanted: Option<&str>) -> Result<(), ApiError> {
    let Some(wanted) = wanted else { return Ok(()) };
    let platform = image.platform.as_str();
    let normalized = normalize_platform(wanted);
    // A less specific request matches: `linux` and `linux/arm` both accept `linux/arm/v7`.
    let matches = platform == normalized || platform.starts_with(&format!("{normalized}/"));
    if platform.is_empty() || matches {
        return Ok(());
    }
    Err(ApiError::not_found(format!(
        "No such image: {name}: its platform is {platform}, and the request has the platform {wanted}"
    )))
}

/// Returns a client's platform in the form that images have: `linux/x86_64` is `linux/amd64`, and
/// `linux/arm64/v8` is `linux/arm64`.
fn normalize_platform(text: &str) -> String {
    let text = text.to_ascii_lowercase();
    let mut parts = text.split('/');
    let first = parts.next().unwrap_or_default();
    // A single word is either the operating system `linux` or an architecture.
    let (os, architecture) = match parts.next() {
        Some(architecture) => (first, architecture),
        None if first == "linux" => return text,
        None => ("linux", first),
    };
    let architecture = match architecture {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    match (architecture, parts.next()) {
        (_, None) | ("amd64", Some("v1")) | ("arm64", Some("v8")) => format!("{os}/{architecture}"),
        (_, Some(variant)) => format!("{os}/{architecture}/{variant}"),
    }
}

/// Parses a platform such as `linux/arm64/v8`. The variant does not matter for the choice of a node.
fn parse_platform(text: &str) -> Option<Platform> {
    let mut parts = text.split('/');
    let os = parts.next()?.to_owned();
    let architecture = parts.next()?.to_owned();
    Some(Platform { os, architecture })
}

/// Returns the settings of an image.
fn read_image_config(image: &ImageDetails) -> Config {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Document {
        config: Config,
    }
    // The node has checked the document, so an error only means that it has no settings.
    json::parse::<Document>(&image.config).unwrap_or_default().config
}

/// Looks up the networks and containers to which a request refers. In modes such as `container:NAME`, the
/// name is replaced by the id of the container, because names can change.
async fn find_references<'a>(
    engine: &'a Arc<Engine>,
    definition: &mut Definition,
) -> Result<References<'a>, ApiError> {
    let mut containers = find_referenced_containers(engine, definition).await?;
    let HostConfig { network_mode, ipc_mode, pid_mode, .. } = &mut definition.host_config;
    for mode in [network_mode, ipc_mode, pid_mode] {
        let owner = spec::parse_namespace_owner(mode).and_then(|name| containers.get(name)).cloned();
        if let Some(owner) = owner {
            *mode = format!("container:{}", owner.id());
            // The conversion looks the container up by the text in the mode, which is now its id.
            containers.insert(owner.id(), owner);
        }
    }
    let mut network_names = BTreeMap::new();
    for name in spec::requested_networks(definition) {
        network_names.insert(name.to_owned(), networks::find(engine, name).await?.name);
    }
    Ok(References { scope: &engine.scope, socket: &engine.socket, networks: network_names, containers })
}

/// Looks up the containers whose namespaces (`container:NAME`), volumes (`--volumes-from`) or addresses
/// (`--link`) a request uses. The keys are the names or ids as the request has them.
async fn find_referenced_containers(
    engine: &Engine,
    definition: &Definition,
) -> Result<BTreeMap<String, Container>, ApiError> {
    let host = &definition.host_config;
    let modes = [&host.network_mode, &host.ipc_mode, &host.pid_mode];
    let mut names: Vec<String> =
        modes.into_iter().filter_map(|mode| spec::parse_namespace_owner(mode)).map(str::to_owned).collect();
    names.extend(spec::parse_volumes_from(host).map(|(name, _)| name.to_owned()));
    names.extend(spec::parse_address_links(definition).map(|(name, _)| name.to_owned()));
    let mut containers = BTreeMap::new();
    for name in names {
        if let Entry::Vacant(entry) = containers.entry(name) {
            let container = lookup::find(engine, entry.key()).await?;
            entry.insert(container);
        }
    }
    Ok(containers)
}

/// Creates the container and its volumes. Returns the container with warnings for the user. If the creation
/// fails, the anonymous volumes are removed again.
async fn create_container(
    engine: &Engine,
    name: String,
    mut converted: ConvertedRequest,
    auto_remove: bool,
) -> Result<(Container, Vec<String>), ApiError> {
    // At the cluster's endpoint, new volumes belong to the same stack as their container.
    if engine.scope == Scope::Cluster
        && let Some(container) = &converted.template.container
        && let Some(stack) = find_labelled_stack(&container.labels)
    {
        for volume in converted.volumes.values_mut() {
            volumes::put_into_stack(volume, stack);
        }
    }
    match volumes::create_missing(engine, &converted.volumes).await {
        Ok(warnings) => converted.warnings.extend(warnings),
        Err(error) => {
            volumes::remove_anonymous(engine, &converted.volumes).await;
            return Err(error);
        }
    }
    // `beside` names the containers whose node this container must share. `near` is a label: a node with
    // containers that have this label is preferred.
    let request = CreateContainerRequest {
        request_id: ids::request_id(),
        name: name.clone(),
        template: Some(converted.template),
        remove: auto_remove,
        node: engine.node().to_owned(),
        beside: converted.beside.into_iter().collect(),
        near: converted.near,
        ..CreateContainerRequest::default()
    };
    let created = match engine.api().create_container(request).await {
        Ok(created) => created.into_inner(),
        Err(status) => {
            volumes::remove_anonymous(engine, &converted.volumes).await;
            return Err(explain_conflict(engine, &name, status.into()).await);
        }
    };
    let (Some(task), Some(service)) = (created.task, created.service) else {
        return Err(ApiError::internal("the cluster returned no container"));
    };
    Ok((Container { task, service: Arc::new(service), ..Container::default() }, converted.warnings))
}

/// If a name is already in use, replaces the error by Docker's text, which contains the id of the container
/// with this name. Clients search for this text.
pub(super) async fn explain_conflict(engine: &Engine, name: &str, error: ApiError) -> ApiError {
    if error.status != StatusCode::CONFLICT || name.is_empty() {
        return error;
    }
    match lookup::find(engine, name).await {
        Ok(other) if other.name() == name => ApiError::conflict(format!(
            "Conflict. The container name \"/{name}\" is already in use by container \"{}\". You have to remove (or \
             rename) that container to be able to reuse that name.",
            other.id()
        )),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_as_by_docker() {
        for (name, plain) in [("web", "web"), ("/web", "web"), ("a_b.c-1", "a_b.c-1"), ("0x", "0x")] {
            assert_eq!(check_name(name).unwrap(), plain);
        }
        for name in ["", "/", "a", "-a", "a b", "a/b", "//ab", "äb"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn an_image_of_another_platform_has_to_be_pulled() {
        let image = ImageDetails { platform: "linux/amd64".to_owned(), ..ImageDetails::default() };
        let check = |wanted| check_platform("web", &image, wanted).is_ok();
        assert!(check(None) && check(Some("linux/amd64")) && check(Some("linux")));
        assert!(check(Some("linux/x86_64")) && check(Some("amd64")) && check(Some("linux/amd64/v1")));
        assert!(!check(Some("linux/arm64")) && !check(Some("linux/amd64/v3")));
        assert_eq!(normalize_platform("linux/arm64/v8"), "linux/arm64");
        assert_eq!(normalize_platform("linux/arm/v7"), "linux/arm/v7");
        let platform = parse_platform("linux/arm/v7").unwrap();
        assert_eq!((platform.os.as_str(), platform.architecture.as_str()), ("linux", "arm"));
        assert_eq!(parse_platform(""), None);
    }

    #[test]
    fn the_settings_of_an_image_are_in_its_document() {
        let config = br#"{"architecture":"amd64","config":{"Cmd":["sh"],"Env":null}}"#.as_slice().into();
        let image = ImageDetails { config, ..ImageDetails::default() };
        assert_eq!(read_image_config(&image).cmd, Some(vec!["sh".to_owned()]));
        assert_eq!(read_image_config(&ImageDetails::default()), Config::default());
    }
}
