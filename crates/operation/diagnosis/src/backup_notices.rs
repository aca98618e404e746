//! Notices for admins about the cluster's repository.

use wharf_model::NoticeKind;
use wharf_problems::advise_constant;
use wharf_proto::v1::Notice;
use wharf_replicated::{backup::SET_REPOSITORY_COMMAND, state::State};

/// Returns a notice if the repository is on the disk that has the data.
pub(crate) fn find_repository_notice(state: &State) -> Option<Notice> {
    let warning = state.cluster_repository()?.history.find_same_disk_warning()?;
    Some(Notice {
        kind: NoticeKind::SameDisk.name().to_owned(),
        text: warning.to_owned(),
        remedies: vec![advise_constant("To choose another repository:", SET_REPOSITORY_COMMAND)],
        ..Notice::default()
    })
}
