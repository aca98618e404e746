//! Chooses the volumes within a directory that its restore includes: those that its snapshot or backup has
//! included. The others were first written later, and keep their data.

use anyhow::Result;

use super::{
    Job, JobVolume,
    restore::{Origin, choose_backups, open_backups},
    snapshots,
};
use wharf_proto::v1::SavedCopy;
use wharf_replicated::{access::Action, backup::list_cluster_names};

/// Returns `volumes` without the inner volumes that have no part in `origin`.
pub(super) async fn select(job: &Job, volumes: &[JobVolume], origin: Origin<'_>) -> Result<Vec<JobVolume>> {
    if !volumes.iter().any(|volume| volume.is_inner) {
        return Ok(volumes.to_vec());
    }
    let included = match origin {
        Origin::Snapshot(name) => list_with_snapshot(job, volumes, name).await?,
        Origin::Backup(wanted) => list_with_backup(job, volumes, wanted).await?,
    };
    let (selected, omitted): (Vec<JobVolume>, Vec<JobVolume>) =
        volumes.iter().cloned().partition(|volume| !volume.is_inner || included.contains(&volume.name));
    // The restore then reports what is missing.
    if selected.is_empty() {
        return Ok(omitted);
    }
    for volume in omitted {
        job.send_note(format!(
            "leaving out {}, which keeps its data: it has no copy of that moment",
            volume.name
        ));
    }
    job.send_volumes(selected.iter().map(|volume| volume.name.clone()).collect());
    Ok(selected)
}

async fn list_with_snapshot(job: &Job, volumes: &[JobVolume], name: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for volume in volumes {
        if volume.is_inner {
            let found =
                snapshots::read_list(job, &mut job.open(volume).await?, volume, Action::Deploy).await?;
            if found.iter().any(|snapshot| snapshot.id == name) {
                names.push(volume.name.clone());
            }
        }
    }
    Ok(names)
}

async fn list_with_backup(job: &Job, volumes: &[JobVolume], wanted: &str) -> Result<Vec<String>> {
    let state = job.core.published.state();
    let mut named = Vec::new();
    let mut inner = Vec::new();
    for volume in volumes {
        let has_backup = state.volume(&volume.name).is_some_and(|known| known.backups.last_good.is_some());
        match open_backups(job, volume, wanted).await {
            Ok((_, backups)) if volume.is_inner => inner.push((volume.name.as_str(), backups)),
            Ok((_, backups)) => named.push((volume.name.as_str(), backups)),
            // Its repository need not exist.
            Err(_) if volume.is_inner && !has_backup => {}
            Err(reason) => return Err(reason),
        }
    }
    Ok(select_same_moment(&named, &inner, wanted, &list_cluster_names(&state)))
}

/// Returns the `inner` volumes that were backed up together with the `wanted` backup of the `named` volumes.
/// If these have no such backup, the inner volumes determine the moment.
fn select_same_moment(
    named: &[(&str, Vec<SavedCopy>)],
    inner: &[(&str, Vec<SavedCopy>)],
    wanted: &str,
    clusters: &[String],
) -> Vec<String> {
    let choose = |lists: &[(&str, Vec<SavedCopy>)]| choose_backups(lists, wanted, clusters).ok()?.pop();
    let of_inner = || inner.chunks(1).filter_map(choose).max_by_key(|backup| backup.created);
    let Some(chosen) = choose(named).or_else(of_inner) else { return Vec::new() };
    let is_match = |other: &SavedCopy| other.created == chosen.created && other.cluster == chosen.cluster;
    let found = inner.iter().filter(|(_, backups)| backups.iter().any(is_match));
    found.map(|(name, _)| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list<'a>(volume: &'a str, times: &[u64]) -> (&'a str, Vec<SavedCopy>) {
        let create = |created: &u64| SavedCopy {
            volume: volume.to_owned(),
            id: format!("{volume}{created}"),
            created: *created,
            ..SavedCopy::default()
        };
        (volume, times.iter().map(create).collect())
    }

    #[test]
    fn a_restore_includes_the_inner_volumes_of_its_backup() {
        let named = [list("a", &[1, 2])];
        let inner = [list("b", &[1, 2]), list("c", &[2, 3])];
        assert_eq!(select_same_moment(&named, &inner, "latest", &[]), ["b", "c"]);
        assert_eq!(select_same_moment(&named, &inner, "a1", &[]), ["b"]);
        assert_eq!(select_same_moment(&[], &inner, "latest", &[]), ["c"]);
    }
}
