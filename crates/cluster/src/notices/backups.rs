//! Notices about data that the default backups leave out, and about backups on the data's own disk.

use super::{Finding, create_finding};
use crate::{
    access::find_volume_owner,
    backup::{Coverage, Omission, assess_coverage, find_backup_policy, find_omitted_writer},
    ids::Timestamp,
    model::{BackupHistory, DataId, DataRecord, NoticeId, NoticeKind, Volume},
    state::{State, VolumeUsers},
};
use std::collections::BTreeSet;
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
    findings.extend(state.list_data().filter_map(|(data, record)| find_omitted_path(state, data, record)));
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
    let path = volume.spec.find_node_path().unwrap_or_default();
    let ask_for_permit = |privilege: &str| {
        let command = CommandLine::wharf(["permit", "add", find_volume_owner(volume), privilege]);
        format!("its stack lacks a permit; an admin can allow it: {command}")
    };
    let reason = match omission {
        Omission::Storage => "it has a driver or driver_opts; use the tools of its storage".to_owned(),
        Omission::NodePath => format!(
            "{} may be very large; to include it, give the volume x-wharf-backup: {{}}",
            quote_word(path)
        ),
        Omission::SeveralNodes => "it has different data on several nodes".to_owned(),
        Omission::Untrusted(node) => format!(
            "node {} is not trusted; give the volume x-wharf-backup with a repository and a schedule of its own",
            state.node_name(node)
        ),
        Omission::RepositoryPermit => ask_for_permit("backup:cluster"),
        Omission::PathPermit => ask_for_permit(&format!("bind:{path}")),
    };
    format!("the nightly backups leave out volume {}, because {reason}", volume.name)
}

fn find_omitted_path(state: &State, data: DataId, record: &DataRecord) -> Option<Finding> {
    let DataId::Path(path) = &data else { return None };
    let writer = find_omitted_writer(state, path, record)?;
    let text = format!(
        "the nightly backups leave out {}, which {writer} writes, because an absolute path may be very large; to \
         include it, mount it as a volume with o: bind and x-wharf-backup: {{}}",
        quote_word(path)
    );
    let id = NoticeId { kind: NoticeKind::NotSaved, data };
    Some(Finding { id, owner: writer.stack.to_string(), users: BTreeSet::new(), text })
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

impl BackupHistory {
    /// Returns the warning that the last good backup is on the disk that has the data.
    #[must_use]
    pub fn find_same_disk_warning(&self) -> Option<&str> {
        let warnings = self.last_good.as_ref()?.warnings.as_deref()?;
        Some(warnings.same_disk.as_str()).filter(|text| !text.is_empty())
    }
}
