//! Reports everything that Docker has on this machine, for the plan of an adoption.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use serde_json::Value;
use wharf_adopt::{items, text};
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::{AdoptionSpace, DockerObject};

use super::containers::HOLDER_LABEL;
use super::copies::{examine, locate_data};
use super::docker::Docker;
use super::replies::Replies;
use super::run_blocking;
use crate::worker::{Worker, list_volumes_with_data, measure_room};

/// Largest number of changed paths that are reported for a container.
const MAX_CHANGES: usize = 200;
/// `Kind` of a deleted path in Docker's list of changes.
const DELETED: u64 = 2;

pub(super) async fn run(worker: &Arc<Worker>, with_sizes: bool, replies: &Replies) -> Result<()> {
    let Some(docker) = Docker::find().await? else { return Ok(()) };
    let info = docker.get("/info").await?;
    let directory = worker.volumes_dir().to_owned();
    let in_docker = Path::new("/").join(text(&info["DockerRootDir"])).join("volumes");
    let space = run_blocking(move || {
        let volumes = list_volumes_with_data(&directory)?.into_iter().collect();
        Ok(AdoptionSpace { free_bytes: measure_room(&directory, &in_docker)?, volumes })
    });
    replies.send(Reply::Space(space.await?)).await;
    replies.send(Reply::Object(describe("version", &docker.get("/version").await?))).await;
    replies.send(Reply::Object(describe("info", &info))).await;
    send_containers(&docker, with_sizes, replies).await?;
    send_volumes(&docker, with_sizes, replies).await?;
    let networks = docker.get("/networks").await?;
    for listed in items(&networks) {
        if let Some(network) = docker.inspect(&format!("/networks/{}", text(&listed["Id"]))).await? {
            replies.send(Reply::Object(describe("network", &network))).await;
        }
    }
    let mut kinds = vec!["plugin"];
    if info["Swarm"]["ControlAvailable"] == true {
        kinds.extend(["service", "task", "config", "secret", "node"]);
    }
    for kind in kinds {
        let objects = docker.inspect(&format!("/{kind}s")).await?.unwrap_or_default();
        for object in items(&objects) {
            replies.send(Reply::Object(describe(kind, object))).await;
        }
    }
    Ok(())
}

fn describe(kind: &str, inspection: &Value) -> DockerObject {
    DockerObject { kind: kind.to_owned(), json: inspection.to_string(), ..DockerObject::default() }
}

/// Sends the containers and their images. Objects that vanish meanwhile are left out.
async fn send_containers(docker: &Docker, with_sizes: bool, replies: &Replies) -> Result<()> {
    let mut images = BTreeSet::new();
    let containers = docker.get("/containers/json?all=1").await?;
    for listed in items(&containers) {
        if !listed["Labels"][HOLDER_LABEL].is_null() {
            continue;
        }
        let path = format!("/containers/{}", text(&listed["Id"]));
        let Some(container) = docker.inspect(&format!("{path}/json?size={with_sizes}")).await? else {
            continue;
        };
        let mut object = describe("container", &container);
        object.bytes = container["SizeRw"].as_u64().unwrap_or(0);
        if with_sizes {
            // Docker fails if a file vanishes during its comparison. The size still shows large changes.
            object.changes = list_changes(&docker.get(&format!("{path}/changes")).await.unwrap_or_default());
        }
        images.insert(text(&container["Image"]).to_owned());
        replies.send(Reply::Object(object)).await;
    }
    for id in images {
        if let Some(image) = docker.inspect(&format!("/images/{id}/json")).await? {
            replies.send(Reply::Object(describe("image", &image))).await;
        }
    }
    Ok(())
}

/// Returns the added and changed paths, without the directories that are listed because of them.
fn list_changes(changes: &Value) -> Vec<String> {
    let all = items(changes);
    let parents: BTreeSet<&str> =
        all.iter().filter_map(|change| Some(text(&change["Path"]).rsplit_once('/')?.0)).collect();
    let paths = all.iter().filter(|change| change["Kind"] != DELETED).map(|change| text(&change["Path"]));
    paths.filter(|path| !parents.contains(path)).take(MAX_CHANGES).map(str::to_owned).collect()
}

async fn send_volumes(docker: &Docker, with_sizes: bool, replies: &Replies) -> Result<()> {
    let volumes = docker.get("/volumes").await?;
    for volume in items(&volumes["Volumes"]) {
        let mut object = describe("volume", volume);
        let volume = volume.clone();
        // A volume that cannot be read has no size. Its adoption fails before anything stops.
        if with_sizes && let Ok(tree) = run_blocking(move || examine(&locate_data(&volume)?)).await {
            object.bytes = tree.bytes;
            object.last_write = tree.last_write;
        }
        replies.send(Reply::Object(object)).await;
    }
    Ok(())
}
