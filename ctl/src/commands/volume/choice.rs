//! `wharf volume use`: starts a volume from one of its copies.
//!
//! Data that a node has in the volume's own directory, and the copy of a standby, only need a decision of the
//! leader. A snapshot has to be copied into that directory first, which a volume job does. A *former* copy is
//! a snapshot that a former writer or standby has kept.

use super::copies;
use crate::{
    client::{Client, into_volumes, list_request, request_id},
    failure::{Failure, Result},
    output::{advise_wharf, print_line, print_sentence},
    steps::volumes::{backup_trouble, deletion::is_task},
};
use std::time::Duration;
use wharf_model::{CopyRole, NodeState};
use wharf_proto::v1::{
    Kind, UseVolumeRequest, Volume, VolumeCopy, VolumeJobRequest, volume_job_request::What,
};

/// Number of looks for the former copy that a choice leaves, and the time between them.
const KEPT_COPY_POLLS: u32 = 12;
const KEPT_COPY_INTERVAL: Duration = Duration::from_millis(250);

fn is_former(copy: &VolumeCopy) -> bool {
    copy.role == CopyRole::Former.as_str() && !copy.snapshot.is_empty()
}

/// Returns the copies of a volume on a node, the best first. `node` is a name or an ID.
fn list_on_node<'a>(volume: &'a Volume, node: &str) -> Vec<&'a VolumeCopy> {
    volume.all_copies.iter().filter(|copy| copy.node == node || copy.node_id == node).collect()
}

/// Returns the best former copy on a node that has the volume's data only in snapshots.
fn choose_snapshot(volume: &Volume, node: &str) -> Option<String> {
    let copies = list_on_node(volume, node);
    if copies.iter().any(|copy| copy.snapshot.is_empty()) {
        return None;
    }
    copies.into_iter().find(|copy| is_former(copy)).map(|copy| copy.snapshot.clone())
}

/// Returns the volumes that have to start from a former copy together with `volume`, because a service uses
/// them with it, and they were copied at the same moment.
fn list_companions(volumes: &[Volume], volume: &Volume, node: &str, snapshot: &str) -> Vec<String> {
    let companions = volumes.iter().filter(|other| {
        other.name != volume.name
            && other.homes == volume.homes
            && other.used_by.iter().any(|service| volume.used_by.contains(service))
            && list_on_node(other, node).iter().any(|copy| is_former(copy) && copy.snapshot == snapshot)
    });
    companions.map(|other| other.name.clone()).collect()
}

/// Starts the volume `name` from its data or its `snapshot` on `node`, or ties the task `name` to that node.
pub(super) async fn use_copy(
    client: &Client,
    name: String,
    node: String,
    snapshot: Option<String>,
    force: bool,
) -> Result<()> {
    let request =
        UseVolumeRequest { request_id: request_id(), name: name.clone(), node: node.clone(), force };
    let is_path = name.starts_with('/');
    if is_path || is_task(&name) {
        if snapshot.is_some() {
            let kind = if is_path { "path" } else { "task" };
            return Err(Failure::usage(format!(
                "{name} is a {kind}, and has no snapshots: leave out --snapshot"
            )));
        }
        client.write(request, async |mut api, request| api.use_volume(request).await).await?;
        return print_sentence(&if is_path {
            format!("tasks on {node} now start with what is in {name}")
        } else {
            format!("{name} now uses its directories on {node}")
        });
    }
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
    let volume = volumes.iter().find(|volume| volume.name == name);
    let mut names = vec![name.clone()];
    if let Some(snapshot) = snapshot.or_else(|| choose_snapshot(volume?, &node)) {
        names.extend(volume.iter().flat_map(|volume| list_companions(&volumes, volume, &node, &snapshot)));
        let job = VolumeJobRequest {
            names: names.clone(),
            node: node.clone(),
            accepts_older_data: force,
            includes_inner: true,
            what: Some(What::RestoreSnapshot(snapshot.clone())),
            ..VolumeJobRequest::default()
        };
        if let Err(failure) = copies::run_job(client, job).await {
            // The controller knows only the snapshots that have a role, and refuses all other names alike.
            let is_known = volume.is_some_and(|volume| {
                list_on_node(volume, &node).iter().any(|copy| copy.snapshot == snapshot)
            });
            if is_known || !copies::lacks_snapshot(client, &name, &node, &snapshot).await {
                return Err(failure);
            }
            let command = advise_wharf(["volume", "snapshots", &name, "--node", &node]);
            return Err(Failure::failed(format!(
                "volume {name} has no snapshot {snapshot} on {node}; to list its snapshots: {command}"
            )));
        }
        for name in &names {
            print_line(&format!("volume {name} is now on {node}, with the data of {snapshot}"))?;
        }
        if let Some(before) = volume.filter(|volume| volume.standby.is_some())
            && let Some(home) = before.homes.first()
            && home.state() == Some(NodeState::Ready)
        {
            let advice = match wait_for_kept_copy(client, before, &home.node).await {
                Some(kept) => format!(
                    "to return to it: {}",
                    advise_wharf([
                        "volume",
                        "use",
                        &name,
                        "--node",
                        &home.node,
                        "--snapshot",
                        &kept,
                        "--force"
                    ])
                ),
                None => "to see its name: wharf volume ls -o wide".to_owned(),
            };
            print_sentence(&format!("{} keeps the previous data as a former copy; {advice}", home.node))?;
        }
    } else {
        client.write(request, async |mut api, request| api.use_volume(request).await).await?;
        let standby = volume.and_then(|volume| volume.standby.as_ref());
        let takes_over = standby.is_some_and(|standby| {
            (standby.node == node || standby.node_id == node) && standby.state != "copying"
        });
        print_line(&if takes_over {
            format!("{node} takes volume {name} over as soon as the lease of its present node has ended")
        } else {
            format!("volume {name} is now on {node}")
        })?;
    }
    for before in volumes.iter().filter(|volume| names.contains(&volume.name)) {
        report_left_data(before, &node)?;
    }
    warn_of_separation(client, &name).await;
    backup_trouble::report_backup_trouble(client, &names).await;
    Ok(())
}

/// Returns the name under which `node` keeps the data that the volume had `before`, if it reports that soon.
async fn wait_for_kept_copy(client: &Client, before: &Volume, node: &str) -> Option<String> {
    let known = list_on_node(before, node);
    let is_new = |copy: &VolumeCopy| is_former(copy) && known.iter().all(|old| old.snapshot != copy.snapshot);
    for _ in 0..KEPT_COPY_POLLS {
        // An error is ignored, because the choice has been made.
        let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await.ok()?);
        let volume = volumes.iter().find(|volume| volume.name == before.name)?;
        if let Some(copy) = list_on_node(volume, node).into_iter().find(|copy| is_new(copy)) {
            return Some(copy.snapshot.clone());
        }
        tokio::time::sleep(KEPT_COPY_INTERVAL).await;
    }
    None
}

/// Tells the user where a volume without a standby has left its data. `before` is from before the change.
fn report_left_data(before: &Volume, node: &str) -> Result<()> {
    let is_left = |copy: &&VolumeCopy| {
        copy.role == CopyRole::Live.as_str() && copy.node != node && copy.node_id != node
    };
    if before.standby.is_none() {
        for copy in before.all_copies.iter().filter(is_left) {
            print_sentence(&format!(
                "{} keeps the previous data of {} as other data; to return to it: {}",
                copy.node,
                before.name,
                advise_wharf(["volume", "use", &before.name, "--node", &copy.node, "--force"])
            ))?;
        }
    }
    Ok(())
}

/// Prints a warning for each volume that tasks need together with `name`, and that is now on another node.
async fn warn_of_separation(client: &Client, name: &str) {
    // An error is ignored, because the choice has been made, and `wharf status` reports the waiting tasks.
    let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await.unwrap_or_default());
    let Some(volume) = volumes.iter().find(|volume| volume.name == name) else { return };
    let Some(home) = volume.homes.first() else { return };
    let node = &home.node;
    for other in volumes.iter().filter(|other| volume.companions.contains(&other.name)) {
        let Some(place) = other.homes.iter().find(|place| place.node_id != home.node_id) else { continue };
        // A move never replaces other data.
        let remedy = if other.copies.iter().any(|copy| copy.node_id == home.node_id) {
            format!(
                "to use its other data on {node}: {}",
                advise_wharf(["volume", "use", &other.name, "--node", node, "--force"])
            )
        } else {
            format!("to move it: {}", advise_wharf(["volume", "move", &other.name, "--to", node]))
        };
        let warning = format!(
            "warning: tasks need {name} together with {}, which is on {}, so they cannot start; {remedy}",
            other.name, place.node
        );
        eprintln!("{warning}");
    }
}
