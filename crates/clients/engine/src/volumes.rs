//! Volumes in Docker's API: all routes below `/volumes`, and the volumes that requests for containers and
//! services define.
//!
//! A volume `data` that was created at the socket of a node is stored as `data@NODE`. That node's socket
//! shows it as `data`. In Wharf's spec of a volume, `driver` is the name of a volume plugin, and is empty for
//! Docker's driver `local`.

mod mountpoints;

use std::{collections::BTreeMap, sync::Arc};

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use wharf_client::objects::list_request;
use wharf_compose::find_misspelt;
use wharf_model::{LOCAL_DRIVER, local_name};
use wharf_proto::v1::{self, CreateVolumeRequest, Kind, RemoveVolumeRequest};

use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::{ApiError, reject_if},
    filters::Filters,
    ids,
    reply::{self, Reply},
    route, system, times,
    version::ApiVersion,
};
pub(crate) use mountpoints::Mountpoints;

/// Label of volumes that were created without a name.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Handles all paths below `/volumes`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let method = call.method.clone();
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    match (method, segments.as_slice()) {
        (Method::GET, ["volumes"]) => list(engine, &call).await,
        (Method::POST, ["volumes", "create"]) => create(engine, call).await,
        (Method::POST, ["volumes", "prune"]) => prune(engine, &call).await,
        (Method::GET, ["volumes", name]) => {
            let volume = find(engine, name).await?;
            reply::json(StatusCode::OK, &describe_all(engine, &[volume]).await.pop())
        }
        (Method::DELETE, ["volumes", name]) => remove(engine, name, call.flag("force")).await,
        (Method::PUT, ["volumes", _]) => {
            Err(ApiError::unsupported("cluster volumes of Docker are not supported by Wharf"))
        }
        _ => Err(route::not_found()),
    }
}

/// Returns the plugin that a request names as the driver, or an empty text for the driver `local`.
pub(crate) fn find_plugin(driver: &str) -> &str {
    if driver == LOCAL_DRIVER { "" } else { driver }
}

/// Returns the driver of a volume as Docker names it.
pub(crate) fn find_driver(volume: &v1::Volume) -> &str {
    let plugin = volume.spec.as_ref().map(|spec| spec.driver.as_str());
    plugin.filter(|plugin| !plugin.is_empty()).unwrap_or(LOCAL_DRIVER)
}

/// Returns the drivers of a node's volumes.
pub(crate) fn list_drivers(description: &v1::NodeDescription) -> impl Iterator<Item = &str> {
    [LOCAL_DRIVER].into_iter().chain(description.volume_plugins.keys().map(String::as_str))
}

/// Returns the settings of a volume that belongs to a single container.
pub(crate) fn anonymous_spec() -> v1::VolumeSpec {
    v1::VolumeSpec { labels: [(ANONYMOUS.to_owned(), String::new())].into(), ..v1::VolumeSpec::default() }
}

/// Labels a new volume with the stack of the container or service for which it is created, so that the users
/// of that stack have access to both. A volume whose labels name a stack already is left alone.
pub(crate) fn put_into_stack(volume: &mut v1::VolumeSpec, stack: &str) {
    if wharf_replicated::access::find_labelled_stack(&volume.labels).is_none() {
        volume.labels.insert(wharf_replicated::access::STACK_LABEL.to_owned(), stack.to_owned());
    }
}

/// Creates the volumes that do not exist yet. Existing volumes keep their settings, as in Docker. Returns a
/// warning for each new volume whose name looks misspelled.
pub(crate) async fn create_missing(
    engine: &Engine,
    volumes: &BTreeMap<String, v1::VolumeSpec>,
) -> Result<Vec<String>, ApiError> {
    let create = |(name, spec): (&String, &v1::VolumeSpec)| {
        let request = CreateVolumeRequest {
            request_id: ids::request_id(),
            name: name.clone(),
            spec: Some(spec.clone()),
            node: engine.node().to_owned(),
        };
        let mut api = engine.api();
        async move { api.create_volume(request).await.map_err(ApiError::from) }
    };
    let created = futures::future::join_all(volumes.iter().map(create)).await;
    let mut new_names = Vec::new();
    for ((name, spec), result) in volumes.iter().zip(created) {
        match result {
            // The random name of an anonymous volume cannot be misspelled.
            Ok(_) if spec.labels.contains_key(ANONYMOUS) => {}
            Ok(_) => new_names.push(name.as_str()),
            // A conflict usually means that the volume exists, but an earlier volume of this name may also
            // still be in removal. If the request needs a plugin, the container must not end up with a plain
            // directory. So the volume must really exist, with that plugin.
            Err(error) if error.status == StatusCode::CONFLICT && !spec.driver.is_empty() => {
                let existing = find(engine, name).await.map_err(|_| error)?;
                if find_driver(&existing) != spec.driver {
                    return Err(ApiError::conflict(format!(
                        "volume {name} already exists with another driver"
                    )));
                }
            }
            Err(error) if error.status == StatusCode::CONFLICT => {}
            Err(error) => return Err(error),
        }
    }
    if new_names.is_empty() {
        return Ok(Vec::new());
    }
    // The warnings are optional, so the request succeeds even if the volumes cannot be listed.
    Ok(warn_about_misspelt(&new_names, &read(engine).await.unwrap_or_default(), &engine.scope))
}

/// Returns a warning for each of the `new_names` that differs only by a typing error from the name of an
/// earlier volume. `volumes` includes the new ones.
fn warn_about_misspelt(new_names: &[&str], volumes: &[v1::Volume], scope: &Scope) -> Vec<String> {
    let (new, earlier): (Vec<_>, Vec<_>) =
        volumes.iter().partition(|volume| new_names.contains(&volume.name.as_str()));
    let warning = |volume: &v1::Volume| {
        let name = shown_name(volume, scope);
        let similar = find_misspelt(name, earlier.iter().map(|earlier| shown_name(earlier, scope)))?;
        Some(format!("volume {name} is new and empty; did you mean {similar}?"))
    };
    new.into_iter().filter_map(warning).collect()
}

/// Removes the anonymous volumes of a container that could not be created. Volumes with names are kept.
pub(crate) async fn remove_anonymous(engine: &Engine, volumes: &BTreeMap<String, v1::VolumeSpec>) {
    for (name, _) in volumes.iter().filter(|(_, spec)| spec.labels.contains_key(ANONYMOUS)) {
        if let Err(error) = remove_named(engine, name.clone()).await {
            tracing::debug!(name, %error, "cannot remove a volume of a container that was not created");
        }
    }
}

/// Reads the volumes that are not being removed.
pub(crate) async fn read(engine: &Engine) -> Result<Vec<v1::Volume>, ApiError> {
    let volumes: Vec<v1::Volume> = engine.get(list_request(Kind::Volume)).await?;
    Ok(volumes.into_iter().filter(|volume| !volume.removing).collect())
}

async fn find(engine: &Engine, name: &str) -> Result<v1::Volume, ApiError> {
    // A node's socket can show both `data` and `data@NODE` as `data`. The volumes are sorted by name, so the
    // search from the end prefers the node's own volume.
    let found = read(engine).await?.into_iter().rfind(|volume| shown_name(volume, &engine.scope) == name);
    found.ok_or_else(|| ApiError::not_found(format!("get {name}: no such volume")))
}

/// Returns the name that clients see. A node's socket shows the names of its own volumes without the node.
pub(crate) fn shown_name<'a>(volume: &'a v1::Volume, scope: &Scope) -> &'a str {
    let Scope::Node(id) = scope else { return &volume.name };
    // The scope has only the node's id, but the suffix is the node's name. `homes` and `copies` list the
    // nodes that store the volume, with both id and name.
    let mut homes = volume.homes.iter().chain(&volume.copies);
    let own_node = homes.find(|home| home.node_id == *id);
    own_node.map_or(&volume.name, |home| local_name::shown_name(&volume.name, &home.node))
}

fn labels(volume: &v1::Volume, scope: &Scope) -> BTreeMap<String, String> {
    let stored = volume.spec.as_ref().map(|spec| spec.labels.clone()).unwrap_or_default();
    scope.shown_labels(&volume.name, stored)
}

/// Describes volumes in the form that clients expect.
pub(crate) async fn describe_all(engine: &Engine, volumes: &[v1::Volume]) -> Vec<Value> {
    let nodes = volumes.iter().map(|volume| find_node(volume, &engine.scope).to_owned());
    engine.load_mountpoints(nodes.collect()).await;
    volumes.iter().map(|volume| describe(volume, &engine.scope, &engine.mountpoints)).collect()
}

/// Returns the id of the node whose path is shown for a volume: the endpoint's own node, or else the first
/// node that has the volume's data. It is empty if there is no such node.
fn find_node<'a>(volume: &'a v1::Volume, scope: &'a Scope) -> &'a str {
    match scope {
        Scope::Node(id) => id,
        Scope::Cluster => volume.homes.first().map_or("", |home| &home.node_id),
    }
}

fn describe(volume: &v1::Volume, scope: &Scope, mountpoints: &Mountpoints) -> Value {
    let spec = volume.spec.clone().unwrap_or_default();
    json!({
        // As in Docker, without a fraction of a second.
        "CreatedAt": times::rfc3339(volume.created / 1000 * 1000),
        "Driver": find_driver(volume),
        "Labels": labels(volume, scope),
        "Mountpoint": mountpoints.find(find_node(volume, scope), &volume.name),
        "Name": shown_name(volume, scope),
        "Options": spec.options,
        "Scope": if volume.shared && !spec.driver.is_empty() { "global" } else { "local" },
    })
}

async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["dangling", "driver", "label", "label!", "name"])?;
    let dangling = filters.flag("dangling")?;
    let mut volumes = read(engine).await?;
    volumes.retain(|volume| {
        filters.matches_pattern("name", shown_name(volume, &engine.scope))
            && filters.matches("driver", find_driver(volume))
            && filters.matches_labels(&labels(volume, &engine.scope))
            && dangling.is_none_or(|dangling| dangling == volume.used_by.is_empty())
    });
    let described = describe_all(engine, &volumes).await;
    reply::json(StatusCode::OK, &json!({ "Volumes": described, "Warnings": [] }))
}

/// Body of `POST /volumes/create`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateRequest {
    name: String,
    driver: String,
    driver_opts: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    cluster_volume_spec: Option<Value>,
}

async fn create(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let mut request: CreateRequest = call.json().await?;
    reject_if(request.cluster_volume_spec.is_some(), "ClusterVolumeSpec is not supported by Wharf")?;
    if request.name.is_empty() {
        request.name = ids::random_id();
        request.labels.insert(ANONYMOUS.to_owned(), String::new());
    }
    let CreateRequest { name, driver, driver_opts: options, labels, .. } = request;
    let plugin = find_plugin(&driver).to_owned();
    let spec =
        v1::VolumeSpec { labels, options: options.clone(), driver: plugin, ..v1::VolumeSpec::default() };
    let create = CreateVolumeRequest {
        request_id: ids::request_id(),
        name: name.clone(),
        spec: Some(spec.clone()),
        node: engine.node().to_owned(),
    };
    let created = engine.api().create_volume(create).await.map_err(ApiError::from);
    let volume = match created {
        // As in Docker, an existing volume is returned, unless the request has other options or another
        // driver.
        Err(error) if error.status == StatusCode::CONFLICT => {
            let existing = find(engine, &name).await.map_err(|_| error)?;
            let existing_options =
                existing.spec.as_ref().map(|spec| spec.options.clone()).unwrap_or_default();
            if !options.is_empty() && options != existing_options {
                return Err(ApiError::conflict(format!("volume {name} already exists with other options")));
            }
            if !driver.is_empty() && driver != find_driver(&existing) {
                return Err(ApiError::conflict(format!("volume {name} already exists with another driver")));
            }
            existing
        }
        Err(error) => {
            return Err(ApiError { message: format!("create {name}: {}", error.message), ..error });
        }
        // While no controller responds, a node answers from its own data, which may lack the new volume. The
        // response is then created from the request.
        Ok(_) => find(engine, &name).await.unwrap_or_else(|_| {
            let created = times::now() / 1_000_000;
            v1::Volume { name, created, spec: Some(spec), ..v1::Volume::default() }
        }),
    };
    reply::json(StatusCode::CREATED, &describe_all(engine, &[volume]).await.pop())
}

async fn remove(engine: &Arc<Engine>, name: &str, force: bool) -> Reply {
    match find(engine, name).await {
        Ok(volume) => {
            let shown = |user: &String| match engine.scope {
                Scope::Node(_) => local_name::local_name(user).to_owned(),
                Scope::Cluster => user.clone(),
            };
            let users = volume.used_by.iter().map(shown).collect::<Vec<_>>().join(" ");
            remove_named(engine, volume.name).await.map_err(|error| match error.status {
                // Tools search for this text.
                StatusCode::CONFLICT if !users.is_empty() => {
                    ApiError::conflict(format!("remove {name}: volume is in use - [{users}]"))
                }
                _ => error,
            })?;
        }
        Err(error) if force && error.status == StatusCode::NOT_FOUND => {}
        Err(error) => return Err(error),
    }
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

async fn remove_named(engine: &Engine, name: String) -> Result<(), ApiError> {
    // `force` frees the name at once, as in Docker. It does not remove a volume that is in use.
    let request = RemoveVolumeRequest {
        request_id: ids::request_id(),
        name: name.clone(),
        force: true,
        ..Default::default()
    };
    let removed = engine.api().remove_volume(request).await.map_err(ApiError::from);
    removed
        .map(drop)
        .map_err(|error| ApiError { message: format!("remove {name}: {}", error.message), ..error })
}

async fn prune(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["all", "label", "label!"])?;
    // As in Docker, clients before version 1.42 also remove volumes with names.
    let includes_named = filters.flag("all")?.unwrap_or(false) || call.version < ApiVersion(42);
    let is_selected = |volume: &v1::Volume| {
        is_prunable(volume, &engine.scope, includes_named)
            && filters.matches_labels(&labels(volume, &engine.scope))
    };
    // The keys are the names in the cluster, and the values the names that clients see.
    let selected: BTreeMap<String, String> = read(engine)
        .await?
        .into_iter()
        .filter(is_selected)
        .map(|volume| (volume.name.clone(), shown_name(&volume, &engine.scope).to_owned()))
        .collect();
    // The sizes are only for the report, so an error is ignored.
    let sizes = if selected.is_empty() {
        BTreeMap::new()
    } else {
        system::measure_disk_usage(engine).await.unwrap_or_default().volumes
    };
    let mut deleted = Vec::new();
    let mut reclaimed = 0;
    for (name, shown_name) in selected {
        // The removal fails if a container uses the volume by now, or if users of a node's Docker socket may
        // not remove it, such as a volume of a stack.
        if remove_named(engine, name.clone()).await.is_ok() {
            reclaimed += sizes.get(&name).copied().unwrap_or(0);
            deleted.push(shown_name);
        }
    }
    reply::json(StatusCode::OK, &json!({ "VolumesDeleted": deleted, "SpaceReclaimed": reclaimed }))
}

/// Returns whether `docker volume prune` may remove a volume. Without `includes_named`, it removes only
/// anonymous volumes.
fn is_prunable(volume: &v1::Volume, scope: &Scope, includes_named: bool) -> bool {
    // A node's socket prunes only the volumes that were created at this socket. Exactly these are shown
    // without the `@NODE` of their stored name. The others belong to the cluster, or were moved here from
    // another node.
    let belongs_to_endpoint = *scope == Scope::Cluster || shown_name(volume, scope) != volume.name;
    if !volume.used_by.is_empty() || !belongs_to_endpoint {
        return false;
    }
    let spec = volume.spec.clone().unwrap_or_default();
    // As in Docker, volumes with options or plugins are kept: their data can be elsewhere, such as on an NFS
    // server.
    let is_plain_directory = spec.options.is_empty() && spec.driver.is_empty();
    is_plain_directory && (includes_named || spec.labels.contains_key(ANONYMOUS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_volume_with_a_misspelt_name_causes_a_warning() {
        let volumes = ["shop_data", "shop_daat", "other"]
            .map(|name| v1::Volume { name: name.into(), ..Default::default() });
        let warnings = warn_about_misspelt(&["shop_daat", "other"], &volumes, &Scope::Cluster);
        assert_eq!(warnings, ["volume shop_daat is new and empty; did you mean shop_data?"]);
    }

    #[test]
    fn volumes_have_all_fields_that_clients_read() {
        let volume =
            v1::Volume { name: "data".to_owned(), created: 1_700_000_000_000, ..v1::Volume::default() };
        let expected = json!({
            "CreatedAt": "2023-11-14T22:13:20Z",
            "Driver": "local",
            "Labels": {},
            "Mountpoint": "/var/lib/wharf/agent/volumes/data/_data",
            "Name": "data",
            "Options": {},
            "Scope": "local",
        });
        assert_eq!(describe(&volume, &Scope::Cluster, &Mountpoints::default()), expected);
    }
}
