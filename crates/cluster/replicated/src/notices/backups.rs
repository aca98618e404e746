//! Notices about data that the default backups leave out, and about backups on the data's own disk.

use super::{Finding, create_finding};
use crate::{
    access::find_volume_owner,
    backup::{Coverage, Omission, assess_coverage, find_backup_policy, list_omitted_paths, name_stand_in},
    state::{State, VolumeUsers},
};
use std::collections::BTreeSet;
use wharf_model::{DataId, NoticeId, NoticeKind, Volume, ids::Timestamp};
use wharf_units::{CommandLine, text::quote_word};

pub(super) fn list(state: &State, users: &VolumeUsers<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for volume in state.volumes().filter(|volume| !volume.removing) {
        let create = |kind, text| create_finding(kind, volume, users.list_services(&volume.name), text);
        if let Coverage::Omitted(omission) = assess_coverage(state, volume) {
            findings.push(create(NoticeKind::NotSaved, describe_omission(state, volume, omission)));
        }
        findings.extend(describe_same_disk(state, volume).map(|text| create(NoticeKind::SameDisk, text)));
    }
    for (path, writer, omission) in list_omitted_paths(state) {
        let owner = writer.name.stack.to_string();
        let reason = explain_path_omission(state, &owner, &path, omission);
        let text = format!(
            "the nightly backups leave out {}, which {} mounts, because {reason}",
            quote_word(&path),
            writer.name
        );
        let id = NoticeId { kind: NoticeKind::NotSaved, data: DataId::Path(path) };
        findings.push(Finding { id, owner, users: BTreeSet::new(), text });
    }
    findings
}

/// Returns why the default backups leave out a volume that has had scheduled backups.
#[must_use]
pub fn describe_ended_backups(state: &State, volume: &Volume) -> Option<String> {
    // Only a schedule sets this time.
    if volume.backups.last_good.is_none() || volume.backups.handled_until == Timestamp::default() {
        return None;
    }
    let Coverage::Omitted(omission) = assess_coverage(state, volume) else { return None };
    Some(describe_omission(state, volume, omission))
}

fn describe_omission(state: &State, volume: &Volume, omission: Omission) -> String {
    let (owner, path) = (find_volume_owner(volume), volume.spec.find_node_path().unwrap_or_default());
    if volume.backups.is_stand_in {
        let reason = explain_path_omission(state, owner, path, omission);
        return format!("the nightly backups leave out {}, because {reason}", quote_word(path));
    }
    let reason = explain_omission(state, owner, path, omission);
    format!("the nightly backups leave out volume {}, because {reason}", volume.name)
}

/// Explains the omission of a host path, which has no settings of its own.
fn explain_path_omission(state: &State, stack: &str, path: &str, omission: Omission) -> String {
    let reason = explain_omission(state, stack, path, omission);
    match omission {
        Omission::Measured(_) | Omission::NoHome | Omission::Unwritten | Omission::NameTaken => {
            format!(
                "{reason}; to include a directory, mount it as a volume with o: bind and x-wharf-backup: {{}}"
            )
        }
        Omission::Untrusted(_) => format!("{reason}, after mounting the directory as a volume with o: bind"),
        _ => reason,
    }
}

/// Returns words that follow "because". `path` is the directory of a node that has the data, if there is one.
fn explain_omission(state: &State, stack: &str, path: &str, omission: Omission) -> String {
    let ask_for_permit = |privilege: &str| {
        let command = CommandLine::wharf(["permit", "add", stack, privilege]);
        format!("its stack lacks a permit; an admin can allow it: {command}")
    };
    match omission {
        Omission::Storage => "it has a driver or driver_opts; use the tools of its storage".to_owned(),
        Omission::NodePath => format!(
            "{} may be very large; to include it, give the volume x-wharf-backup: {{}}",
            quote_word(path)
        ),
        Omission::Measured(node) => {
            let record = state.find_data(&DataId::parse(path));
            record.and_then(|record| record.find_backup_omission(node)).unwrap_or_default().to_owned()
        }
        Omission::NoHome => "no replica has it as a directory on a node's own disk".to_owned(),
        Omission::Unwritten => "it is mounted read-only, or is a single file".to_owned(),
        Omission::OldAgent(node) => format!("node {} needs an upgrade", state.node_name(node)),
        Omission::NameTaken => format!("another volume has the name {}", name_stand_in(stack, path)),
        Omission::SeveralNodes => "it has different data on several nodes".to_owned(),
        Omission::Untrusted(node) => format!(
            "node {} is not trusted; give the volume x-wharf-backup with a repository and a schedule of its own",
            state.node_name(node)
        ),
        Omission::RepositoryPermit => ask_for_permit("backup:cluster"),
        Omission::PathPermit => ask_for_permit(&format!("bind:{path}")),
    }
}

/// Returns the warning of a volume's last backup, unless the one notice about the cluster's repository says
/// the same.
fn describe_same_disk(state: &State, volume: &Volume) -> Option<String> {
    let warning = volume.backups.find_same_disk_warning()?;
    let policy = find_backup_policy(state, volume)?;
    let of_cluster =
        state.cluster_repository().and_then(|repository| repository.history.find_same_disk_warning());
    let is_said = policy.uses_cluster_repository() && of_cluster.is_some();
    (!is_said).then(|| format!("volume {}: {warning}", volume.name))
}
