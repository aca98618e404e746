//! `wharf adopt --finish`: removes Docker's side of adopted projects, and with it the way back.

use super::{
    records::{Adoption, Part, Stage},
    return_plan::list_mounts,
    survey,
};
use crate::{
    cli::Adopt,
    client::{Client, list_request},
    failure::{Failure, Result},
    output::{advise_wharf, print_line, print_sentence},
    prompts::confirm,
    steps::adoptions,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::CopyRole;
use wharf_proto::v1::{
    AdoptionFinish, DockerRemnant, Kind, Node, Service, Volume, adoption_reply::Reply,
    adoption_request::Step, mount,
};

/// Time by which the clocks of a node and of the cluster may differ, in seconds.
const CLOCK_TOLERANCE: i64 = 60;

/// Runs the command. `nodes` are all nodes of the cluster.
pub(super) async fn run(
    client: &Client,
    adoptions: &[&Adoption],
    nodes: &[Node],
    args: &Adopt,
) -> Result<()> {
    for adoption in adoptions {
        // The adoption of a node that has left the cluster has ended with it.
        if adoption.silent_nodes.iter().any(|name| nodes.iter().any(|node| node.name == *name)) {
            adoption.check_nodes()?;
        }
        if adoption.stage() != Stage::Adopted {
            return Err(Failure::failed(format!(
                "{}: still on the way from or to Docker; name only the other projects, or first run: {}",
                adoption.describe(),
                advise_wharf(["adopt"])
            )));
        }
    }
    let mut requests = create_requests(client, adoptions).await?;
    let mut readers = BTreeSet::new();
    for (node, request) in &mut requests {
        let remnants = ask(client, node, AdoptionFinish { is_dry_run: true, ..request.clone() }).await?;
        print_sentence(&format!("Remove from Docker on {node}: {}", request.names.join(", ")))?;
        describe_remnants(&remnants).iter().try_for_each(|line| print_sentence(&format!("  {line}")))?;
        // Nothing goes that the user has not seen.
        request
            .volumes
            .retain(|name| remnants.iter().any(|it| it.name == *name && it.kept_because.is_empty()));
        if !request.volumes.is_empty() {
            print_sentence(&format!(
                "  First end the jobs that read {}: Docker would give them empty volumes, and their empty \
                 backups could replace good ones.",
                request.volumes.join(", ")
            ))?;
            readers.extend(list_readers(client, adoptions, node, &request.volumes).await?);
        }
    }
    print_line(
        "Containers go with their logs, so only tasks then have the files outside of volumes.\n\
         Bind mounts, images and networks stay.\n\
         Afterwards there is no way back, and nothing keeps Docker from starting these projects beside Wharf's.",
    )?;
    readers.iter().try_for_each(|reader| print_sentence(&format!("Take care: {reader}")))?;
    if args.plan {
        return Ok(());
    }
    if !readers.is_empty() && !args.accept_loss {
        return Err(Failure::failed(
            "these jobs would back up empty or missing volumes, so nothing was changed; turn them off, and for \
             their replacement see: wharf volume backup --help\nif they need none of these volumes, add \
             --accept-loss",
        ));
    }
    confirm("Remove these from Docker for good?", args.yes).await?;
    for (node, request) in requests {
        let agreed = request.volumes.clone();
        for kept in ask(client, &node, request).await? {
            if agreed.contains(&kept.name) && !kept.kept_because.is_empty() {
                print_sentence(&format!("{node}: {}", describe_kept(&kept)))?;
            }
        }
    }
    adoptions.iter().try_for_each(|adoption| print_line(&format!("{}: finished", adoption.describe())))
}

/// Returns a sentence with a remedy for each job of a node that may read one of Docker's `volumes`.
async fn list_readers(
    client: &Client,
    adoptions: &[&Adoption],
    node: &str,
    volumes: &[String],
) -> Result<Vec<String>> {
    let parts = adoptions.iter().flat_map(|adoption| &adoption.parts).filter(|part| part.node == node);
    let losing = parts.filter(|part| part.record.volumes.iter().any(|copy| volumes.contains(&copy.source)));
    let containers = Vec::from_iter(losing.flat_map(|part| &part.record.containers).map(|it| it.id.clone()));
    let jobs = survey::list_jobs(client, node).await?;
    Ok(jobs.iter().filter_map(|job| job.describe_lost_input(node, volumes, &containers)).collect())
}

/// Returns the request for each node.
async fn create_requests(
    client: &Client,
    adoptions: &[&Adoption],
) -> Result<BTreeMap<String, AdoptionFinish>> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let volumes: Vec<Volume> = client.list(&list_request(Kind::Volume)).await?;
    let used_paths = list_used_paths(&services, &volumes);
    let mut requests: BTreeMap<String, AdoptionFinish> = BTreeMap::new();
    for part in adoptions.iter().flat_map(|adoption| &adoption.parts) {
        let request = requests.entry(part.node.clone()).or_default();
        request.names.push(part.record.name.clone());
        request.volumes.extend(list_spare_volumes(part, &volumes));
        request.used_paths.clone_from(&used_paths);
    }
    Ok(requests)
}

/// Returns Docker's names of the volumes whose copies Wharf still has. A later volume of the same name is no
/// copy.
fn list_spare_volumes(part: &Part, volumes: &[Volume]) -> Vec<String> {
    let has_copy = |name: &str| {
        volumes.iter().filter(|volume| volume.name == name && !volume.removing).any(|volume| {
            let created = i64::try_from(volume.created / 1000).unwrap_or(i64::MAX);
            created <= part.record.since.saturating_add(CLOCK_TOLERANCE)
                && volume.all_copies.iter().any(|copy| copy.role == CopyRole::Live.as_str())
        })
    };
    part.record.volumes.iter().filter(|copy| has_copy(&copy.target)).map(|copy| copy.source.clone()).collect()
}

/// Returns the paths of nodes that services and volumes use in place.
fn list_used_paths(services: &[Service], volumes: &[Volume]) -> Vec<String> {
    let mounts = services.iter().filter_map(|service| service.spec.as_ref()).flat_map(list_mounts);
    let sources = mounts.filter_map(|found| match &found.kind {
        Some(mount::Kind::Bind(bind)) => Some(&bind.source),
        _ => None,
    });
    let devices = volumes.iter().filter_map(|volume| volume.spec.as_ref()?.options.get("device"));
    Vec::from_iter(BTreeSet::from_iter(sources.chain(devices).filter(|path| path.starts_with('/')).cloned()))
}

async fn ask(client: &Client, node: &str, request: AdoptionFinish) -> Result<Vec<DockerRemnant>> {
    let replies = adoptions::run(client, node, Step::Finish(request)).await?.into_iter();
    Ok(replies
        .filter_map(|reply| if let Reply::Remnant(found) = reply { Some(found) } else { None })
        .collect())
}

/// Returns a line for each kind of object that goes, and one for each object that stays.
fn describe_remnants(remnants: &[DockerRemnant]) -> Vec<String> {
    let mut removed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for remnant in remnants.iter().filter(|remnant| remnant.kept_because.is_empty()) {
        removed.entry(&remnant.kind).or_default().push(&remnant.name);
    }
    let removed = removed.into_iter().map(|(kind, names)| format!("{kind}s: {}", names.join(", ")));
    let kept = remnants.iter().filter(|remnant| !remnant.kept_because.is_empty()).map(describe_kept);
    let with_files = remnants.iter().filter(|remnant| !remnant.own_files.is_empty());
    let lost = with_files.map(|it| format!("{} goes with files that Wharf lacks: {}", it.name, it.own_files));
    let mut lines = Vec::from_iter(removed.chain(lost).chain(kept));
    if lines.is_empty() {
        lines.push("nothing but the record of the adoption".to_owned());
    }
    lines
}

fn describe_kept(DockerRemnant { kind, name, kept_because, .. }: &DockerRemnant) -> String {
    format!("{kind} {name} stays, because {kept_because}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{AdoptedVolume, AdoptionRecord, VolumeCopy};

    #[test]
    fn the_own_files_that_go_with_a_task_are_named() {
        let task =
            DockerRemnant { name: "db.1".to_owned(), own_files: "/app".to_owned(), ..Default::default() };
        assert_eq!(describe_remnants(&[task])[1], "db.1 goes with files that Wharf lacks: /app");
    }

    #[test]
    fn dockers_volume_is_spare_only_while_wharf_has_the_adopted_copy() {
        let copy =
            AdoptedVolume { source: "old".to_owned(), target: "new".to_owned(), ..AdoptedVolume::default() };
        let record = AdoptionRecord { volumes: vec![copy], since: 5000, ..AdoptionRecord::default() };
        let part = Part { node: "a1".to_owned(), record, spec: None };
        let live = VolumeCopy { role: "live".to_owned(), ..VolumeCopy::default() };
        let adopted = Volume {
            name: "new".to_owned(),
            created: 4_990_000,
            all_copies: vec![live],
            ..Volume::default()
        };
        assert_eq!(list_spare_volumes(&part, std::slice::from_ref(&adopted)), ["old"]);
        for other in [
            Volume { removing: true, ..adopted.clone() },
            Volume { all_copies: Vec::new(), ..adopted.clone() },
            Volume { created: 9_000_000, ..adopted.clone() },
            Volume { name: "other".to_owned(), ..adopted.clone() },
        ] {
            assert!(list_spare_volumes(&part, std::slice::from_ref(&other)).is_empty(), "{other:?}");
        }
    }
}
