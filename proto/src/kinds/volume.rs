//! Describes volumes for `wharf get` and the console.
//!
//! The *homes* of a volume are the nodes that it is assigned to. Its *copies* are other nodes that have data
//! under its name.

use super::{
    Described, Description, Page, Row, Value,
    cells::{format_labels, format_owner},
};
use crate::v1::{Kind, Volume, VolumeSpec};
use std::{borrow::Cow, collections::BTreeSet};
use wharf_model::{
    CopyRole, LOCAL_DRIVER, NodeState, find_size_limit, mask_mount_flags, mask_volume_options,
};

/// Largest number of former copies that the column `NODES` names. It only counts more of them.
const MAX_NAMED_FORMER_COPIES: usize = 2;

pub(super) const VOLUMES: Description = Description {
    has_details: true,
    rm_refusal: Some("to remove volumes, use: wharf volume rm"),
    ..Description::new(Kind::Volume, "volume", "volumes", &["volume", "vol"])
};

/// List of volumes, for whose rows the console also asks the nodes.
pub const VOLUME_PAGE: Page = Page {
    kinds: &[Kind::Volume],
    address: "volumes",
    label: "Volumes",
    icon: "M3 4.5c0-3 12-3 12 0s-12 3-12 0v9c0 3 12 3 12 0v-9M3 9c0 3 12 3 12 0",
    title: "Volumes",
    summary: "Volumes keep their data when tasks are replaced.",
    empty: "There are no volumes.",
    list_command: "wharf volume ls",
    commands: &[
        ("Back up", "wharf volume backup NAME"),
        ("Move", "wharf volume move NAME --to NODE"),
        ("Delete with its data", "wharf volume rm NAME"),
    ],
};

impl Described for Volume {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn row(&self) -> Row {
        let mut spec = self.spec.clone().unwrap_or_default();
        let limit = find_size_limit(&spec.driver, &spec.options);
        spec.mask_passwords();
        Row::default()
            .with("NAME", &self.name)
            .with("STACK", format_owner(&self.name, &self.stack, self.spec.as_ref().map(|spec| &spec.labels)))
            .with("NODES", add_kept_copies(format_nodes(self), self))
            .with("STATE", summarize_state(self))
            .with("USED BY", Value::Services(self.used_by.clone()))
            .with("SIZE", describe_size(self.size, limit))
            .with("BACKUP", describe_backup(self))
            .with_wide("FORMER COPIES", format_former_copies(self))
            .with_wide("DRIVER", if spec.driver.is_empty() { LOCAL_DRIVER } else { &spec.driver })
            .with_wide("OPTIONS", format_labels(&spec.options))
            .with_wide("LABELS", format_labels(&spec.labels))
            .with("AGE", Value::Age(self.created))
    }

    fn details(&self) -> Row {
        let writer = self.last_writer.as_ref();
        let writer =
            writer.map(|writer| format!("{} at {}, with {}", writer.service, writer.target, writer.image));
        Row::default()
            .with("Volume", &self.name)
            .with("Stack", &self.stack)
            .with("Nodes", add_kept_copies(format_nodes(self), self))
            .with("State", summarize_state(self))
            .with("Used by", self.used_by.join(", "))
            .with("Last writer", writer.unwrap_or_default())
            .with("Backup", describe_backup(self))
            .with("Created", Value::Time(self.created))
    }
}

impl VolumeSpec {
    /// Replaces the passwords in the settings.
    pub fn mask_passwords(&mut self) {
        mask_volume_options(&mut self.options);
        if let Some(csi) = &mut self.csi {
            mask_mount_flags(&mut csi.mount_flags);
            mask_volume_options(&mut csi.snapshot_options);
        }
    }
}

/// Lists the volume's homes, its standby (the node with a copy for a failover), and its copies.
fn format_nodes(volume: &Volume) -> String {
    let homes = volume.homes.iter().map(|node| match node.state() {
        Some(NodeState::Ready) => node.node.clone(),
        _ => format!("{} ({})", node.node, node.state),
    });
    // A lost writer can only put its data aside when it returns.
    let has_standby = volume.spec.as_ref().is_some_and(|spec| spec.standby.is_some());
    let copies = volume.copies.iter().map(|copy| match copy.state() {
        Some(NodeState::Down) if has_standby => format!("{} (former, down)", copy.node),
        _ => format!("{} (other data)", copy.node),
    });
    let standby = volume.standby.as_ref().map(|standby| standby.describe());
    Vec::from_iter(homes.chain(standby).chain(copies)).join(",")
}

/// Lists the former copies as `NODE:SNAPSHOT` with their ages, and the nodes that have other data.
fn format_former_copies(volume: &Volume) -> Value {
    let former = volume.all_copies.iter().filter(|copy| copy.role == CopyRole::Former.as_str());
    let items: Vec<Vec<Value>> = Vec::from_iter(former.map(|copy| {
        if copy.snapshot.is_empty() {
            vec![format!("{} (other data)", copy.node).into()]
        } else {
            vec![format!("{}:{} (", copy.node, copy.snapshot).into(), Value::Age(copy.time), " old)".into()]
        }
    }));
    if items.is_empty() { String::new().into() } else { Value::Joined(items.join(&Value::from(","))) }
}

/// Adds to the list of a volume's `nodes` its former copies with their ages, or their number, and the other
/// nodes that have snapshots.
fn add_kept_copies(nodes: String, volume: &Volume) -> Value {
    let mut items: Vec<Vec<Value>> = Vec::new();
    let mut former: Vec<Vec<Value>> = Vec::new();
    let mut with_snapshots = BTreeSet::new();
    for copy in volume.all_copies.iter().filter(|copy| !copy.snapshot.is_empty()) {
        let node = &copy.node;
        if copy.role == CopyRole::Former.as_str() {
            former.push(vec![format!("{node} (former, ").into(), Value::Age(copy.time), " old)".into()]);
        } else if volume.homes.iter().all(|home| home.node != *node) && with_snapshots.insert(node) {
            items.push(vec![format!("{node} (snapshots)").into()]);
        }
    }
    if former.len() > MAX_NAMED_FORMER_COPIES {
        former = vec![vec![format!("{} former", former.len()).into()]];
    }
    former.append(&mut items);
    let mut items = former;
    if items.is_empty() {
        return nodes.into();
    }
    if !nodes.is_empty() {
        items.insert(0, vec![nodes.into()]);
    }
    Value::Joined(items.join(&Value::from(",")))
}

/// Returns the text of the column `STATE`. An operation in progress takes precedence over the volume's
/// location.
fn summarize_state(volume: &Volume) -> &'static str {
    if let Some(operation) = find_operation(volume) {
        operation
    } else if volume.homes.is_empty() {
        describe_unassigned(volume)
    } else if volume.homes.iter().any(|node| node.state() == Some(NodeState::Ready)) {
        "ready"
    } else {
        "unreachable"
    }
}

/// Returns the state of a volume on which an operation is in progress.
fn find_operation(volume: &Volume) -> Option<&'static str> {
    if volume.removing {
        Some("removing")
    } else if !volume.moving_to.is_empty() {
        Some("moving")
    } else if volume.held {
        // Its tasks are stopped while it is copied or restored.
        Some("copying")
    } else {
        match &volume.csi {
            // A call to its CSI driver has failed, or cannot be made.
            Some(csi) if csi.stuck => Some("waiting"),
            // The message says which step of the driver is outstanding.
            Some(csi) if !csi.message.is_empty() => Some("changing"),
            _ => None,
        }
    }
}

/// Returns the state of a volume that has no home.
fn describe_unassigned(volume: &Volume) -> &'static str {
    let exists_in_csi_driver = volume.csi.as_ref().is_some_and(|csi| !csi.id.is_empty());
    let is_project_path = volume.spec.as_ref().is_some_and(|spec| spec.directory.is_some());
    if exists_in_csi_driver {
        "detached"
    } else if !volume.copies.is_empty() || !volume.all_copies.is_empty() {
        // Nodes have data under this name, but the volume has not been assigned to any of them.
        "found"
    } else if is_project_path && !volume.used_by.is_empty() {
        // By default, the volume for a path of the Compose project, such as `./data`, gets its home only when
        // a container writes to it.
        "unwritten"
    } else {
        "unused"
    }
}

/// Returns the size of a volume's data, followed by its limit if it has one.
fn describe_size(used: Option<u64>, limit: Option<u64>) -> Value {
    match (used, limit) {
        (None, None) => "".into(),
        (Some(used), None) => Value::Size(used),
        (None, Some(limit)) => Value::Joined(vec!["-".into(), "/".into(), Value::Size(limit)]),
        (Some(used), Some(limit)) => Value::Joined(vec![Value::Size(used), "/".into(), Value::Size(limit)]),
    }
}

/// Returns the age of a volume's last good backup, and whether a later one has failed.
fn describe_backup(volume: &Volume) -> Value {
    let (last, suffix) = match (&volume.last_backup, volume.failed_backup.is_some()) {
        (Some(last), _) if volume.backups_paused => (last, " ago, paused"),
        (Some(last), false) => (last, " ago"),
        (Some(last), true) => (last, " ago, then failed"),
        (None, true) => return "failed".into(),
        (None, false) => return if volume.backups_declared { "none yet" } else { "" }.into(),
    };
    Value::Joined(vec![Value::Age(last.at), suffix.into()])
}
