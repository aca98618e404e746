//! `POST /containers/create`: creates a container without starting it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use wharf_cluster::access::{STACK_LABELS, find_labelled_stack, is_route_label};
use wharf_proto::v1::{CreateContainerRequest, ImageDetails, Platform};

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
    }
    add_image_settings(&mut config, defaults);
    let created = create_from_image(engine, name, config, request, image).await;
    let (container, warnings) = created.map_err(|error| match error.status {
        // Clients would answer a 404 by pulling the image, although a network or another container is
        // missing.
        StatusCode::NOT_FOUND => ApiError::invalid(error.message),
        _ => error,
    })?;
    reply::json(StatusCode::CREATED, &json!({ "Id": container.id(), "Warnings": warnings }))
}

/// Creates a container. Returns it with warnings for the user. `config` has the settings of the image, too.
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
    let discarded =
        node_checks::discard_unsupported(engine, engine.node(), &mut definition.host_config).await;
    let references = find_references(engine, &mut definition).await?;
    let mut converted = spec::convert_request(&definition, image.reference, &references)?;
    converted.warnings.extend(discarded);
    if let Some(container) = &converted.template.container {
        node_checks::check_files(engine, container).await?;
    }
    if let (Scope::Cluster, Some(placement)) = (&engine.scope, &mut converted.template.placement) {
        placement.platforms.extend(platform);
    }
    let (container, mut warnings) =
        create_container(engine, name, converted, definition.host_config.auto_remove).await?;
    if engine.scope == Scope::Cluster {
        // The node is known only now. It ignores these settings by itself.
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

/// Rejects an image of another platform. Clients pull the image if they get this error.
fn check_platform(name: &str, image: &ImageDetails, wanted: Option<&str>) -> Result<(), ApiError> {
    let platform = image.platform.as_str();
    let is_same = |wanted: &str| {
        let wanted = normalize_platform(wanted);
        platform == wanted || platform.starts_with(&format!("{wanted}/"))
    };
    match wanted.filter(|wanted| !platform.is_empty() && !is_same(wanted)) {
        None => Ok(()),
        Some(wanted) => Err(ApiError::not_found(format!(
            "No such image: {name}: its platform is {platform}, and the request has the platform {wanted}"
        ))),
    }
}

/// Returns a client's platform in the form that images have: `linux/x86_64` is `linux/amd64`, and
/// `linux/arm64/v8` is `linux/arm64`.
fn normalize_platform(text: &str) -> String {
    let text = text.to_ascii_lowercase();
    let mut parts = text.split('/');
    let first = parts.next().unwrap_or_default();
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
    let HostConfig { network_mode, ipc_mode, pid_mode, .. } = &mut definition.host_config;
    for mode in [network_mode, ipc_mode, pid_mode] {
        let owner = spec::parse_namespace_owner(mode).and_then(|name| containers.get(name)).cloned();
        if let Some(owner) = owner {
            *mode = format!("container:{}", owner.id());
            // From now on, the container is looked up by its id.
            containers.insert(owner.id(), owner);
        }
    }
    let mut found = BTreeMap::new();
    for name in spec::requested_networks(definition) {
        found.insert(name.to_owned(), networks::find(engine, name).await?.name);
    }
    Ok(References { scope: &engine.scope, socket: &engine.socket, networks: found, containers })
}

/// Creates the container and its volumes. Returns it with warnings for the user.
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
        converted.volumes.values_mut().for_each(|volume| volumes::put_into_stack(volume, stack));
    }
    match volumes::create_missing(engine, &converted.volumes).await {
        Ok(warnings) => converted.warnings.extend(warnings),
        Err(error) => {
            volumes::remove_anonymous(engine, &converted.volumes).await;
            return Err(error);
        }
    }
    // The container must run on the same node as the containers `beside`, and should run near containers with
    // the label `near`.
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
