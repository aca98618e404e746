//! Reports everything that Docker has on this machine, for the plan of an adoption.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use serde_json::Value;
use wharf_adopt::api::{Change, Container, Info, Network, Volumes, Whole};
use wharf_adopt::layers::{self, OwnDirectory};
use wharf_adopt::surroundings::Surroundings;
use wharf_files::run_blocking;
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::{AdoptionSpace, DockerObject};

use super::containers::HOLDER_LABEL;
use super::copies::{examine, locate_data};
use super::docker::{Docker, Inspection};
use super::machine;
use super::replies::Replies;
use super::roots::{self, Roots};
use crate::error::format_error;
use crate::worker::{Worker, list_volumes_with_data, measure_room};

/// Largest number of changed paths that are reported for a container.
const MAX_CHANGES: usize = 200;

/// Sends what Docker has. `adopted` are the recorded containers, whose volumes outlive a prune.
pub(super) async fn run(
    worker: &Arc<Worker>,
    adopted: Vec<Container>,
    with_sizes: bool,
    replies: &Replies,
) -> Result<()> {
    let Some(docker) = Docker::find().await? else { return Ok(()) };
    let info: Whole<Info> = docker.get("/info").await?;
    let directory = worker.volumes_dir().to_owned();
    let in_docker = Path::new("/").join(&info.docker_root_dir).join("volumes");
    let space = run_blocking(move || -> Result<_> {
        let volumes = list_volumes_with_data(&directory)?.into_iter().collect();
        Ok(AdoptionSpace { free_bytes: measure_room(&directory, &in_docker)?, volumes })
    });
    replies.send(Reply::Space(space.await?)).await;
    replies.send(Reply::Object(describe("version", &docker.get::<Value>("/version").await?))).await;
    replies.send(Reply::Object(describe("info", &info.json))).await;
    let mut surroundings = Surroundings::default();
    let mut containers = send_containers(&docker, with_sizes, &mut surroundings, replies).await?;
    if let Some(address) = machine::find_host_gateway(&docker).await? {
        surroundings.gateway_ports = machine::list_ports_at(address, &containers);
    }
    for recorded in adopted {
        if !containers.iter().any(|present| present.id == recorded.id) {
            containers.push(recorded);
        }
    }
    let (jobs, error) = machine::find_jobs(&docker, containers).await?;
    surroundings.jobs = jobs;
    surroundings.unit_error = error.as_ref().map(format_error);
    replies.send(Reply::Object(describe("surroundings", &serde_json::to_value(surroundings)?))).await;
    send_volumes(&docker, with_sizes, replies).await?;
    let networks: Vec<Network> = docker.get("/networks").await?;
    for listed in networks {
        if let Some(network) = docker.inspect::<Value>(&format!("/networks/{}", listed.id)).await? {
            replies.send(Reply::Object(describe("network", &network))).await;
        }
    }
    let mut kinds = vec!["plugin"];
    if info.swarm.control_available {
        kinds.extend(["service", "task", "config", "secret", "node"]);
    }
    for kind in kinds {
        // Docker writes an empty list as null.
        let objects: Option<Option<Vec<Value>>> = docker.inspect(&format!("/{kind}s")).await?;
        for object in &objects.flatten().unwrap_or_default() {
            replies.send(Reply::Object(describe(kind, object))).await;
        }
    }
    Ok(())
}

fn describe(kind: &str, inspection: &Value) -> DockerObject {
    DockerObject { kind: kind.to_owned(), json: inspection.to_string(), ..DockerObject::default() }
}

/// Sends the containers and their images, and returns the former. Objects that vanish meanwhile are left out.
async fn send_containers(
    docker: &Docker,
    with_sizes: bool,
    surroundings: &mut Surroundings,
    replies: &Replies,
) -> Result<Vec<Container>> {
    let roots = Roots::find(docker).await?;
    let mut containers = Vec::new();
    let mut images = BTreeSet::new();
    for listed in docker.list_containers().await? {
        if listed.labels.contains_key(HOLDER_LABEL) {
            continue;
        }
        let path = format!("/containers/{}", listed.id);
        let Some(container) = docker.inspect::<Inspection>(&format!("{path}/json?size={with_sizes}")).await?
        else {
            continue;
        };
        let mut object = describe("container", &container.json);
        object.bytes = u64::try_from(container.size_rw).unwrap_or(0);
        if with_sizes {
            // Docker fails if a file vanishes during its comparison. The files move all the same.
            let changes = roots::list_changes(docker, &listed.id).await.unwrap_or_default();
            object.changes = list_leaves(&changes).take(MAX_CHANGES).map(str::to_owned).collect();
            let directories = find_own_directories(&roots, &container, &changes).await;
            if !directories.is_empty() {
                surroundings.own_directories.insert(listed.id.clone(), directories);
            }
        }
        if images.insert(container.image.clone())
            && let Some(image) = docker.find_image_of(&container).await?
        {
            replies.send(Reply::Object(describe("image", &image.json))).await;
        }
        replies.send(Reply::Object(object)).await;
        containers.push(container.model);
    }
    Ok(containers)
}

/// Returns the added and changed paths, without the directories that are listed because of them. Secrets come
/// first, so that the limit never hides one.
fn list_leaves(all: &[Change]) -> impl Iterator<Item = &str> {
    let parents: BTreeSet<&str> =
        all.iter().filter_map(|change| Some(change.path.rsplit_once('/')?.0)).collect();
    let paths = all.iter().filter(|change| !change.is_deletion()).map(|change| change.path.as_str());
    let mut leaves = Vec::from_iter(paths.filter(|path| !parents.contains(path)));
    leaves.sort_by_key(|path| !path.starts_with("/run/secrets/"));
    leaves.into_iter()
}

/// Returns the directories outside of a container's mounts that may have data. Those of a stopped container
/// get no size, because Docker would have to mount it with its volumes.
pub(super) async fn find_own_directories(
    roots: &Roots<'_>,
    container: &Inspection,
    changes: &[Change],
) -> Vec<OwnDirectory> {
    let changed = roots::convert_changes(container, changes);
    let leaves = list_leaves(changes).map(PathBuf::from).filter(|path| layers::is_own(path, &changed.mounts));
    let without_sizes = layers::summarise(leaves.map(|path| (path, None)));
    if without_sizes.is_empty() || !container.is_running() {
        return without_sizes;
    }
    match roots.open(container).await {
        Ok(Some(root)) => run_blocking(move || anyhow::Ok(changed.examine(&root.path())?.summarise()))
            .await
            .unwrap_or(without_sizes),
        Ok(None) => Vec::new(),
        // The adoption fails with this error before anything stops.
        Err(_) => without_sizes,
    }
}

async fn send_volumes(docker: &Docker, with_sizes: bool, replies: &Replies) -> Result<()> {
    let listed: Volumes = docker.get("/volumes").await?;
    for volume in listed.volumes {
        let mut object = describe("volume", &volume.json);
        // A volume that cannot be read has no size. Its adoption fails before anything stops.
        if with_sizes
            && let Ok(tree) = run_blocking(move || -> Result<_> { examine(&locate_data(&volume)?) }).await
        {
            object.bytes = tree.bytes;
            object.last_write = tree.last_write;
        }
        replies.send(Reply::Object(object)).await;
    }
    Ok(())
}
