//! Notices for admins about the cluster's repository.

use wharf_cluster::{
    backup::SET_REPOSITORY_COMMAND,
    level::Level,
    model::{DefaultBackups, NoticeKind},
    state::State,
};
use wharf_proto::v1::Notice;

use crate::problem::{advise, advise_constant};

pub(crate) fn list_repository_notices(state: &State) -> Vec<Notice> {
    let Some(repository) = state.cluster_repository() else { return Vec::new() };
    let mut notices = Vec::new();
    if let Some(warning) = repository.history.find_same_disk_warning() {
        notices.push(Notice {
            kind: NoticeKind::SameDisk.name().to_owned(),
            text: warning.to_owned(),
            remedies: vec![advise_constant("To choose another repository:", SET_REPOSITORY_COMMAND)],
            ..Notice::default()
        });
    }
    if repository.default_backups == DefaultBackups::Undecided && state.level() >= Level::DEFAULT_BACKUPS {
        notices.push(Notice {
            kind: "nightly-backups-off".to_owned(),
            text: "the cluster can save each written volume each night, which needs space in its repository"
                .to_owned(),
            remedies: vec![
                advise("To turn that on:", &["backup", "--volumes", "nightly"]),
                advise("To decline it:", &["backup", "--volumes", "off"]),
            ],
            ..Notice::default()
        });
    }
    notices
}
