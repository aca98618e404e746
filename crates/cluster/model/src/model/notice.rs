//! Kinds of *notices*: risks for data that may be intended, so that they are shown but are no problems.

use super::DataId;
use crate::error::InvalidValue;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// Kind of a notice about one volume or path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NoticeKind {
    /// It has been written, and no service mounts it any more.
    LeftBehind,
    /// Services use it, and the schedule of its backups has ended.
    BackupsEnded,
    /// It is at a path that only an image declares, and binds its service to a node.
    BoundToNode,
    /// Its written files were deleted while no service had them, and a service has started without them.
    StartedEmpty,
    /// The cluster's default backups leave it out. Until its dismissal, it is listed as a problem.
    NotSaved,
    /// Its backups are on the disk that has the data.
    SameDisk,
}

impl NoticeKind {
    const ALL: [NoticeKind; 6] = [
        NoticeKind::NotSaved,
        NoticeKind::SameDisk,
        NoticeKind::LeftBehind,
        NoticeKind::BackupsEnded,
        NoticeKind::BoundToNode,
        NoticeKind::StartedEmpty,
    ];

    /// Returns the word in ids and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            NoticeKind::LeftBehind => "left-behind",
            NoticeKind::BackupsEnded => "backups-ended",
            NoticeKind::BoundToNode => "bound-to-node",
            NoticeKind::StartedEmpty => "started-empty",
            NoticeKind::NotSaved => "not-saved",
            NoticeKind::SameDisk => "same-disk",
        }
    }
}

/// Id of a notice: `KIND:VOLUME` or `KIND:/PATH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoticeId {
    /// Kind of the notice.
    pub kind: NoticeKind,
    /// Data that it is about.
    pub data: DataId,
}

impl fmt::Display for NoticeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.name(), self.data.as_str())
    }
}

impl FromStr for NoticeId {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let parsed = text.split_once(':').filter(|(_, name)| !name.is_empty()).and_then(|(kind, name)| {
            let kind = NoticeKind::ALL.into_iter().find(|known| known.name() == kind)?;
            Some(NoticeId { kind, data: DataId::parse(name) })
        });
        parsed.ok_or_else(|| {
            InvalidValue(format!(
                "{text:?} is not the id of a notice, such as left-behind:shop_data; to see them: wharf status"
            ))
        })
    }
}
