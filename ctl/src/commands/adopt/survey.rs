//! Asks the nodes what their Docker has, and reads the files that the plan needs.

use super::records::{Adoption, Stage};
use crate::{
    client::Client,
    failure::{Failure, Result},
    steps::{adoptions, routes::fetch_proxy},
};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use wharf_adopt::{ContainerFile, Content, Host, Layer, Survey, Usage, api, surroundings::Job};
use wharf_proto::v1::{
    self, AdoptionFiles, AdoptionSurvey, DockerObject, Node, NodeFile, adoption_reply::Reply,
    adoption_request::Step,
};

const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";
const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Longest chain of files that name further files.
const MAX_ROUNDS: usize = 16;
/// Number of files in one request.
const FILES_PER_REQUEST: usize = 64;

/// Surveys `nodes`, which are some of `all_nodes`. The result lacks what `adoptions` have stopped.
/// `silence` is a clause on a node that is left out.
pub(super) async fn read(
    client: &Client,
    nodes: &[&Node],
    all_nodes: &[Node],
    adoptions: &[Adoption],
    silence: Option<&str>,
) -> Result<Survey> {
    let hosts = try_join_all(nodes.iter().map(|node| read_host(client, node, adoptions))).await?;
    let hosts = Vec::from_iter(hosts.into_iter().flatten());
    if hosts.is_empty() {
        return Err(Failure::failed(
            silence
                .unwrap_or("no node has found Docker; start it, or add its machine with: wharf machine add"),
        ));
    }
    let proxy_settings = fetch_proxy(client).await?.settings;
    let mut survey = Survey { hosts, cluster_nodes: all_nodes.len(), proxy_settings };
    for _ in 0..MAX_ROUNDS {
        let wanted = wharf_adopt::list_wanted_container_files(&survey);
        for host in &mut survey.hosts {
            let own = wanted.iter().filter(|file| file.node == host.node);
            let own = Vec::from_iter(own.map(|file| v1::ContainerFile {
                container: file.container.clone(),
                path: file.path.clone(),
            }));
            for batch in own.chunks(FILES_PER_REQUEST) {
                let request = AdoptionFiles { paths: Vec::new(), container_files: batch.to_vec() };
                for file in read_files(client, &host.node, request).await? {
                    host.container_files.insert((file.container.clone(), file.path.clone()), convert(file));
                }
            }
        }
    }
    Ok(survey)
}

/// Returns the programs of a node that concern Docker's containers now.
pub(super) async fn list_jobs(client: &Client, node: &str) -> Result<Vec<Job>> {
    let mut host = Host::default();
    for reply in adoptions::run(client, node, Step::Survey(AdoptionSurvey { skips_sizes: true })).await? {
        if let Reply::Object(object) = reply
            && object.kind == "surroundings"
        {
            add_object(&mut host, object).map_err(|error| {
                Failure::failed(format!("{node}: cannot understand the list of its jobs: {error}"))
            })?;
        }
    }
    Ok(host.surroundings.jobs)
}

/// Returns `None` for a node without Docker.
async fn read_host(client: &Client, node: &Node, adoptions: &[Adoption]) -> Result<Option<Host>> {
    let untrusted_id = node.untrusted.then(|| node.id.clone());
    let mut host = Host { node: node.name.clone(), untrusted_id, ..Host::default() };
    if let Some(description) = &node.description {
        let boot_id = std::fs::read_to_string(BOOT_ID_PATH);
        // A node on this machine chooses the files that the client reads.
        host.has_client =
            host.untrusted_id.is_none() && boot_id.is_ok_and(|own| own.trim() == description.boot_id);
        host.plugins = description.volume_plugins.keys().cloned().collect();
    }
    let mut has_docker = false;
    for reply in adoptions::run(client, &node.name, Step::Survey(AdoptionSurvey::default())).await? {
        match reply {
            Reply::Object(object) => {
                has_docker = true;
                let kind = object.kind.clone();
                add_object(&mut host, object).map_err(|error| {
                    Failure::failed(format!(
                        "{}: cannot understand Docker's {kind}: {error}; upgrade Wharf",
                        node.name
                    ))
                })?;
            }
            Reply::Space(space) => host.free_bytes = Some(space.free_bytes),
            _ => {}
        }
    }
    if !has_docker {
        return Ok(None);
    }
    remove_adopted(&mut host, adoptions);

    let mounts = host.containers.iter().flat_map(|container| &container.mounts);
    let sources =
        BTreeSet::from_iter(mounts.filter(|mount| mount.is_bind()).map(|mount| mount.source.clone()));
    let found = read_paths(client, &node.name, &Vec::from_iter(sources)).await?;
    host.directories = found.into_iter().filter(|file| file.is_directory).map(|file| file.path).collect();
    for _ in 0..MAX_ROUNDS {
        let wanted = wharf_adopt::list_wanted_files(&host);
        if wanted.is_empty() {
            break;
        }
        let paths = Vec::from_iter(wanted.iter().map(|path| path.to_string_lossy().into_owned()));
        host.files.extend(wanted.into_iter().map(|path| (path, None)));
        for file in read_paths(client, &node.name, &paths).await? {
            let path = file.path.clone();
            if let Some(mode) = file.mode
                && file.error.is_empty()
            {
                let entries = file.is_directory.then(|| file.entries.clone());
                let facts = wharf_adopt::FileFacts { mode, modified: file.modified, entries };
                host.file_facts.insert(path.clone().into(), facts);
            }
            if let ContainerFile::File(content) = convert(file) {
                host.files.insert(path.into(), Some(content));
            }
        }
    }
    Ok(Some(host))
}

fn add_object(host: &mut Host, object: DockerObject) -> serde_json::Result<()> {
    let DockerObject { kind, json, bytes, last_write, changes, .. } = object;
    match kind.as_str() {
        "info" => host.info = api::parse(&json)?,
        "container" => {
            let container: api::Container = api::parse(&json)?;
            host.layers.insert(container.id.clone(), Layer { bytes, paths: changes });
            host.containers.push(container);
        }
        "volume" => {
            let volume: api::Volume = api::parse(&json)?;
            let last_write = (last_write != 0).then_some(last_write);
            host.volume_usage.insert(volume.name.clone(), Usage { bytes, last_write });
            host.volumes.push(volume);
        }
        "surroundings" => host.surroundings = serde_json::from_str(&json)?,
        "image" => host.images.push(api::parse(&json)?),
        "network" => host.networks.push(api::parse(&json)?),
        "service" => host.services.push(api::parse(&json)?),
        "task" => host.tasks.push(api::parse(&json)?),
        "node" => host.swarm_nodes.push(api::parse(&json)?),
        "config" => host.configs.push(api::parse(&json)?),
        "secret" => host.secrets.push(api::parse(&json)?),
        _ => {}
    }
    Ok(())
}

/// Removes the containers and services that an adoption has stopped, and containers that Compose has created
/// in their place.
fn remove_adopted(host: &mut Host, adoptions: &[Adoption]) {
    let begun = adoptions.iter().filter(|adoption| adoption.stage() != Stage::Copying);
    for part in begun.flat_map(|adoption| &adoption.parts) {
        let record = &part.record;
        let is_here = part.node == host.node;
        host.containers.retain(|container| {
            let is_of_project = is_here && container.label(PROJECT_LABEL) == record.name;
            !is_of_project && !record.containers.iter().any(|adopted| container.id == adopted.id)
        });
        host.services.retain(|service| !record.services.iter().any(|adopted| service.id == adopted.id));
    }
}

async fn read_paths(client: &Client, node: &str, paths: &[String]) -> Result<Vec<NodeFile>> {
    let mut files = Vec::new();
    for batch in paths.chunks(FILES_PER_REQUEST) {
        let request = AdoptionFiles { paths: batch.to_vec(), container_files: Vec::new() };
        files.extend(read_files(client, node, request).await?);
    }
    Ok(files)
}

async fn read_files(client: &Client, node: &str, request: AdoptionFiles) -> Result<Vec<NodeFile>> {
    let replies = adoptions::run(client, node, Step::ReadFiles(request)).await?.into_iter();
    Ok(replies.filter_map(|reply| if let Reply::File(file) = reply { Some(file) } else { None }).collect())
}

fn convert(file: NodeFile) -> ContainerFile {
    if file.is_missing {
        ContainerFile::Missing
    } else if file.is_directory {
        ContainerFile::Directory(file.entries)
    } else if file.error.is_empty() {
        ContainerFile::File(Content(file.data.to_vec()))
    } else {
        ContainerFile::Unreadable(file.error)
    }
}
