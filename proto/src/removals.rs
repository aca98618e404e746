//! Texts for what a removal would lose, which the command line, the console and the controller's refusals
//! share.

use std::time::Duration;

use wharf_model::ids::Timestamp;
use wharf_units::{CommandLine, format_span};

use crate::v1::{Loss, LossKind};

impl Loss {
    /// Returns the answer for an object whose losses cannot be found out.
    #[must_use]
    pub fn unknown(name: &str, reason: &str) -> Self {
        Loss { name: name.to_owned(), reason: reason.to_owned(), ..Loss::default() }
    }

    /// Returns the loss of the way back to Docker, for a project that was adopted on `node`.
    #[must_use]
    pub fn of_adoption(project: &str, node: &str) -> Self {
        let reason = "its adoption from Docker is open, and the way back would be lost";
        Loss { kind: LossKind::Adoption.into(), node: node.to_owned(), ..Loss::unknown(project, reason) }
    }

    /// Returns whether a node has, or may have, data that tasks need. Such a node is only removed if the user
    /// gives that data up.
    #[must_use]
    pub fn needs_consent(&self) -> bool {
        matches!(
            self.kind(),
            LossKind::Data
                | LossKind::LaterData
                | LossKind::Directory
                | LossKind::Adoption
                | LossKind::Unknown
        )
    }

    fn is_only_copy(&self) -> bool {
        self.kind() == LossKind::Data && self.nodes.is_empty()
    }

    /// Describes the loss in one line. Commands in it are for `context`.
    #[must_use]
    pub fn describe(&self, now: Timestamp, context: Option<&str>) -> String {
        let Loss { name, node, standby, path, reason, .. } = self;
        let nodes = self.nodes.join(", ");
        match self.kind() {
            LossKind::Data if self.is_only_copy() => {
                format!("node {node} has the only copy of volume {name}")
            }
            LossKind::Data if standby.is_empty() => {
                format!("node {node} has data of volume {name} that may differ from the data on {nodes}")
            }
            LossKind::Data => {
                format!(
                    "node {node} is the writer of volume {name}, which has a copy on its standby {standby}"
                )
            }
            LossKind::LaterData => format!(
                "node {node} has the latest data of volume {name}, whose own node has older data; to choose the \
                 data first: {}",
                CommandLine::wharf(["status"]).format(context)
            ),
            LossKind::Standby => {
                format!(
                    "node {node} is the standby of volume {name}, which cannot fail over until it has another"
                )
            }
            LossKind::FormerCopy => {
                format!(
                    "node {node} has a former copy of volume {name}, perhaps with writes that no other copy has"
                )
            }
            LossKind::SpareCopy => format!("node {node} has snapshots or older data of volume {name}"),
            LossKind::Directory => format!(
                "node {node} has the directory {path} of {name}, which waits until you have copied it to another \
                 node, and run: {}",
                CommandLine::wharf(["volume", "use", name, "--node", "NODE"]).format(context)
            ),
            LossKind::Task => format!("{name} stays down: {reason}"),
            LossKind::DeletedData => self.describe_deletion(now),
            LossKind::DeletedCopy => match self.time {
                Some(time) => {
                    format!("node {node} has a copy of {name} that is {} old", format_age(time, now))
                }
                None => format!("node {node} has a copy of {name}"),
            },
            LossKind::Backups => format!("volume {name} stays, but its backups end with the stack"),
            LossKind::Adoption => format!(
                "node {node} has the way back to Docker for {name}, without which Docker has only the data from \
                 before the adoption; to go back: {}; to stay on Wharf: {}",
                CommandLine::wharf(["adopt", "--undo", name]).format(context),
                CommandLine::wharf(["adopt", "--finish", name]).format(context)
            ),
            LossKind::OwnFiles => {
                format!(
                    "the files of {name} in {path} are deleted with its tasks, because they are in no volume"
                )
            }
            LossKind::Unknown if reason.is_empty() => {
                format!("it is unknown what is lost with {name}: this client is too old to tell; upgrade it")
            }
            LossKind::Unknown => format!("it is unknown what is lost with {name}: {reason}"),
        }
    }

    fn describe_deletion(&self, now: Timestamp) -> String {
        let place =
            if self.nodes.is_empty() { String::new() } else { format!(" on {}", self.nodes.join(", ")) };
        let snapshots = match self.snapshots {
            0 => String::new(),
            1 => " and 1 snapshot".to_owned(),
            count => format!(" and {count} snapshots"),
        };
        let backup = match self.backup_time {
            Some(time) => format!("its last backup is {} old", format_age(time, now)),
            None => "it has no backup".to_owned(),
        };
        format!("volume {} has data{place}{snapshots}; {backup}", self.name)
    }

    /// Says how to keep the only copy of a volume. While its node is ready, it can be moved. Otherwise only a
    /// backup helps.
    fn advise_on_only_copy(&self, now: Timestamp, context: Option<&str>) -> String {
        let name = self.name.as_str();
        let format = |words: &[&str]| CommandLine::wharf(words.iter().copied()).format(context);
        match self.backup_time {
            _ if self.can_move => {
                format!("To keep {name}, first use: {}", format(&["volume", "move", name, "--to", "NODE"]))
            }
            Some(_) if self.is_backup_unshared => format!(
                "Other nodes did not find the last backup of {name}, so it may be lost with this machine. Copy \
                 its repository from the machine's disk, or look for an older backup: {}",
                format(&["volume", "backups", name, "--node", "NODE"])
            ),
            Some(time) => format!(
                "The last backup of {name} is {} old. To restore it afterwards: {}",
                format_age(time, now),
                format(&["volume", "restore", name, "--backup", "latest", "--node", "NODE"])
            ),
            None => format!("{name} has no backup. Its data returns only if the machine joins again"),
        }
    }
}

/// Describes the losses of one removal in lines, the worst first. Commands in them are for `context`.
#[must_use]
pub fn describe_losses(losses: &[Loss], now: Timestamp, context: Option<&str>) -> Vec<String> {
    let (only_copies, mut others): (Vec<&Loss>, Vec<&Loss>) =
        losses.iter().partition(|loss| loss.is_only_copy());
    let mut lines = Vec::new();
    if let Some(first) = only_copies.first() {
        let names = Vec::from_iter(only_copies.iter().map(|loss| loss.name.as_str()));
        lines.push(format!("node {} has the only copy of these volumes: {}", first.node, names.join(", ")));
        lines.extend(only_copies.iter().map(|loss| loss.advise_on_only_copy(now, context)));
    }
    others.sort_by_key(|loss| !loss.needs_consent());
    lines.extend(others.iter().map(|loss| loss.describe(now, context)));
    lines.extend(describe_way_back(losses, context));
    lines
}

/// Says which of the deleted data can be brought back.
fn describe_way_back(losses: &[Loss], context: Option<&str>) -> Vec<String> {
    let deleted = losses.iter().filter(|loss| loss.kind() == LossKind::DeletedData);
    let (kept, erased): (Vec<&Loss>, Vec<&Loss>) = deleted.partition(|loss| loss.is_kept);
    let mut lines = Vec::new();
    for Loss { name, reason, .. } in erased {
        let separator = if reason.is_empty() { "" } else { ": " };
        lines.push(format!("the deletion of {name} cannot be taken back{separator}{reason}"));
    }
    if !kept.is_empty() {
        let names = Vec::from_iter(kept.iter().map(|loss| loss.name.as_str()));
        let has_copies = losses.iter().any(|loss| loss.kind() == LossKind::DeletedCopy);
        lines.push(format!(
            "the data of {} is kept for 2 days{}, unless its disk needs the space; to bring it back: {command}",
            names.join(", "),
            if has_copies { " without the copies of standbys" } else { "" },
            command = CommandLine::wharf(["volume", "undelete"].into_iter().chain(names.clone())).format(context)
        ));
    }
    lines
}

fn format_age(time: u64, now: Timestamp) -> String {
    format_span(Duration::from_millis(now.0.saturating_sub(time)))
}
