//! Does all that can be done while Docker's containers run, except for the copy of their data: brings images
//! and certificates to Wharf, writes the new files, and has the cluster record the adoptions.

use super::{
    files, images,
    proposal::{KeptFiles, Proposal, TriedStack, create_network_spec},
    records::{Adoption, Intent, Part, Place, Stage, TakenImage},
    steps,
};
use crate::{
    client::{Client, request_id},
    failure::{Failure, Result, UNREACHABLE, USAGE},
    steps::{adoptions, images::nodes::pull},
};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use wharf_adopt::{Group, Image, Proxy, Stack, Survey};
use wharf_client::images::list_images;
use wharf_model::ImageParts;
use wharf_proto::v1::{
    AddSiteCertificateRequest, AdoptedContainer, AdoptedService, AdoptedVolume, AdoptionRecord,
    AdoptionRecords, CreateNetworkRequest, SetProxyRequest, adoption_request::Step,
};

const SERVICE_ID_LABEL: &str = "com.docker.swarm.service.id";

/// Pins the stacks to their images, and pulls these. Returns an image that its registry does not deliver, as
/// at a rate limit, unless it is among the `withheld` ones already.
pub(super) async fn bring_images(
    client: &Client,
    proposal: &mut Proposal,
    withheld: &BTreeSet<String>,
) -> Result<Option<Image>> {
    for stack in proposal.stacks.values_mut() {
        let TriedStack { spec, project, sources, .. } = &mut *stack;
        images::pin_stack(client, &proposal.registries, spec, project, sources).await.map_err(advise)?;
        if let Some(image) = pull_images(client, stack, withheld).await.map_err(advise)? {
            return Ok(Some(image));
        }
    }
    Ok(None)
}

fn advise(failure: Failure) -> Failure {
    Failure { message: format!("{}\nDocker's containers were not stopped", failure.message), ..failure }
}

/// Prepares all groups, so that no refusal comes after one of them has stopped. `known` are the adoptions
/// that the nodes had before.
pub(super) async fn prepare(
    client: &Client,
    survey: &Survey,
    proposal: &Proposal,
    known: &[Adoption],
) -> Result<Vec<Adoption>> {
    for stack in proposal.stacks.values() {
        if let KeptFiles::New { directory, files } = &stack.kept {
            files::write(directory, files).map_err(advise)?;
        }
    }
    let groups = &proposal.plan.groups;
    let adoptions = Vec::from_iter(groups.iter().map(|group| create_adoption(survey, proposal, group)));
    // An interrupted attempt may have had other groups, whose records would stay behind.
    for earlier in known.iter().filter(|earlier| earlier.stage() == Stage::Copying) {
        let overlaps = |adoption: &Adoption| {
            adoption.intent.places != earlier.intent.places
                && adoption.parts.iter().any(|part| earlier.has_project(&part.record.name))
        };
        if adoptions.iter().any(overlaps) {
            discard(client, earlier).await.map_err(advise)?;
        }
    }
    let Err(failure) = begin(client, &adoptions, groups).await else { return Ok(adoptions) };
    if failure.exit_code != UNREACHABLE {
        for adoption in &adoptions {
            // What remains is used by the next attempt, or removed by `--undo`.
            let _ = discard(client, adoption).await;
        }
    }
    Err(advise(failure))
}

/// Removes the records of an adoption, unless another command has meanwhile stopped its containers.
async fn discard(client: &Client, adoption: &Adoption) -> Result<()> {
    let present = adoption.read_again(client).await?;
    if present.stage() != Stage::Copying {
        return Ok(());
    }
    present.check_nodes()?;
    steps::run_on_all(client, &present.parts, Step::Resume).await
}

/// Pulls the images now, so that their download is no part of the outage. Returns what [`bring_images`] does.
async fn pull_images(
    client: &Client,
    stack: &TriedStack,
    withheld: &BTreeSet<String>,
) -> Result<Option<Image>> {
    let mut spec = stack.spec.clone();
    let mut wanted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // Docker's copies that could replace these images.
    let mut copies: BTreeMap<String, &Image> = BTreeMap::new();
    for image in list_images(&mut spec) {
        let source = stack.sources.get(image.service);
        // The cluster has planned without the data, which will hold a task where its container is now.
        let present = source.map(|source| &source.image.node);
        let planned = stack.nodes.get(&format!("{}/{}", stack.spec.name, image.service));
        let targets = wanted.entry(image.container.image.clone()).or_default();
        targets.extend(planned.into_iter().flatten().chain(present).cloned());
        if let Some(source) = source
            && source.digest.is_some()
            && !withheld.contains(&source.image.id)
        {
            copies.insert(image.container.image.clone(), &source.image);
        }
    }
    // No nodes would mean all.
    for (image, targets) in wanted.into_iter().filter(|(_, targets)| !targets.is_empty()) {
        let pulled = pull(client, &Vec::from_iter(targets), &image, /* prints_digests */ false).await;
        match (pulled, copies.remove(&image)) {
            (Err(failure), Some(copy)) if failure.exit_code != UNREACHABLE => return Ok(Some(copy.clone())),
            (pulled, _) => pulled?,
        }
    }
    Ok(None)
}

async fn begin(client: &Client, adoptions: &[Adoption], groups: &[Group]) -> Result<()> {
    for adoption in adoptions {
        // One record can nearly fill a message.
        for part in &adoption.parts {
            let records = AdoptionRecords { records: vec![part.record.clone()] };
            adoptions::run(client, &part.node, Step::Begin(records)).await?;
        }
        if adoption.read_again(client).await?.stage() != Stage::Copying {
            return Err(Failure::conflict(format!(
                "{}: another command is adopting it",
                adoption.describe()
            )));
        }
    }
    for proxy in groups.iter().flat_map(|group| &group.proxies).filter(|proxy| proxy.is_replaced) {
        prepare_proxy(client, proxy).await?;
    }
    Ok(())
}

/// Gives Wharf's proxies the settings and certificates of one that they replace.
async fn prepare_proxy(client: &Client, proxy: &Proxy) -> Result<()> {
    if !proxy.settings.is_empty() {
        let request = SetProxyRequest { request_id: request_id(), settings: proxy.settings.clone() };
        client.call_proxy(async |mut api| api.set_proxy(request.clone()).await).await?;
    }
    for certificate in &proxy.certificates {
        let request = AddSiteCertificateRequest {
            request_id: request_id(),
            name: certificate.name.clone(),
            chain: certificate.chain.clone(),
            key: String::from_utf8_lossy(&certificate.key.0).into_owned(),
        };
        match client.call_proxy(async |mut api| api.add_site_certificate(request.clone()).await).await {
            // Traefik keeps expired certificates of former sites.
            Err(failure) if failure.exit_code == USAGE => {
                let text = format!("leaving out the certificate {}: {}", certificate.name, failure.message);
                eprintln!("warning: {text}");
            }
            result => result.map(drop)?,
        }
    }
    Ok(())
}

/// Returns the records of a group, each with the whole intent.
fn create_adoption(survey: &Survey, proposal: &Proposal, group: &Group) -> Adoption {
    let mut parts = Vec::new();
    for stack in &group.stacks {
        let spec = proposal.stacks.get(&stack.name).map(|tried| &tried.spec);
        for (node, mut record) in create_records(survey, stack) {
            record.name.clone_from(&stack.name);
            record.stack = spec.map(|spec| spec.name.clone()).unwrap_or_default();
            parts.push(Part { node: node.to_owned(), record, spec: spec.cloned() });
        }
    }
    let places = parts.iter().map(|part| Place { node: part.node.clone(), name: part.record.name.clone() });
    let networks = group.networks.iter().filter(|network| !proposal.networks.contains(&network.name));
    let networks = networks.map(|network| CreateNetworkRequest {
        name: network.name.clone(),
        spec: Some(create_network_spec(network)),
        ..CreateNetworkRequest::default()
    });
    let replaced = || group.proxies.iter().filter(|proxy| proxy.is_replaced);
    let intent = Intent {
        spec: None,
        places: places.collect(),
        networks: networks.collect(),
        proxy_nodes: replaced().map(|proxy| proxy.node.clone()).collect(),
        hosts: replaced().flat_map(|proxy| proxy.hosts.clone()).collect(),
        images: list_taken_images(proposal, group),
        apply_advice: proposal.describe_files(group),
    };
    for part in &mut parts {
        part.record.plan = Intent { spec: part.spec.clone(), ..intent.clone() }.encode_to_vec().into();
    }
    Adoption { parts, intent, silent_nodes: BTreeSet::new() }
}

/// Returns the images to which the stacks of a group are pinned.
fn list_taken_images(proposal: &Proposal, group: &Group) -> Vec<TakenImage> {
    let mut taken = Vec::new();
    for stack in group.stacks.iter().filter_map(|stack| proposal.stacks.get(&stack.name)) {
        let mut spec = stack.spec.clone();
        for image in list_images(&mut spec) {
            if let Some(source) = stack.sources.get(image.service)
                && let Some(digest) = ImageParts::split(&image.container.image).digest
            {
                taken.push(TakenImage { id: source.image.id.clone(), digest: digest.to_owned() });
            }
        }
    }
    taken
}

/// Returns the containers, volumes and services of a stack, by their node.
fn create_records<'a>(survey: &'a Survey, stack: &'a Stack) -> BTreeMap<&'a str, AdoptionRecord> {
    let mut records: BTreeMap<&str, AdoptionRecord> = BTreeMap::new();
    let create_container = |id: &str, stop_order: u32| AdoptedContainer {
        id: id.to_owned(),
        stop_order,
        ..AdoptedContainer::default()
    };
    for container in &stack.containers {
        let record = records.entry(&container.node).or_default();
        record.containers.push(create_container(&container.id, container.stop_order));
    }
    for copy in &stack.volumes {
        let volume = AdoptedVolume {
            source: copy.source.clone(),
            target: copy.name.clone(),
            ..AdoptedVolume::default()
        };
        records.entry(&copy.node).or_default().volumes.push(volume);
    }
    for service in &stack.swarm_services {
        let adopted = AdoptedService {
            id: service.id.clone(),
            held_node: service.home.clone(),
            held_volumes: service.anonymous_volumes.clone(),
            ..AdoptedService::default()
        };
        records.entry(&service.manager).or_default().services.push(adopted);
        for host in &survey.hosts {
            for task in &host.containers {
                if task.label(SERVICE_ID_LABEL) == service.id && task.is_running() {
                    let record = records.entry(&host.node).or_default();
                    record.containers.push(create_container(&task.id, /* stop_order */ 0));
                }
            }
        }
    }
    records
}
