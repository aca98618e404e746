//! Problems of the disks of nodes. A full disk is critical. A disk that is nearly full, or that will be full
//! within a day at its present growth, is a warning.

use std::{cmp::Reverse, collections::BTreeMap};

use wharf_model::{
    TaskState, TroubleCause,
    ids::{NodeId, TaskId},
};
use wharf_proto::{
    display::format_bytes,
    remedies::RemedyKind,
    v1::{ContainerFiles, Problem, Remedy},
};
use wharf_replicated::state::State;
use wharf_units::text::escape_value;

use crate::{
    Kind, Severity,
    problem::{advise, advise_on_machine, create_problem, offer},
};

/// A disk is full if its free space is below both this share of its size, in percent, and [`FULL_BYTES`].
const FULL_PERCENT: u64 = 2;
const FULL_BYTES: u64 = 64 << 20;
/// A disk is nearly full if its free space is below both this share, in percent, and [`LOW_BYTES`].
const LOW_PERCENT: u64 = 10;
const LOW_BYTES: u64 = 10 << 30;
/// The growth of a disk's content is only considered with less free space than this share. Otherwise, the
/// pull of a large image would be reported as a problem.
const TREND_PERCENT: u64 = 25;
/// A growing disk is reported if it will be full within this number of hours.
const TREND_HOURS: u64 = 24;
/// A container gets remedies only if its files take at least this share of a disk, in percent.
const CULPRIT_PERCENT: u64 = 1;

/// File system of a node, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk<'a> {
    /// Mount point.
    pub path: &'a str,
    /// Total size of the file system.
    pub size: u64,
    /// Free space.
    pub available: u64,
    /// Recent growth of its content in bytes per hour; 0 if that is unknown, or if the content shrinks.
    pub hourly_growth: u64,
}

/// Container that has written much outside of its volumes.
#[derive(Clone, Debug)]
pub struct LargeContainer {
    /// Name of its task, such as `shop/web.1`.
    pub name: String,
    /// Full name of its service.
    pub service: String,
    /// Size of its files.
    pub bytes: u64,
    /// Directory in the container that has most of them.
    pub directory: String,
    /// True if its program runs.
    pub is_running: bool,
    /// True if a restart deletes the files, as it does for a service while its node's disk is full.
    pub is_emptied_by_restart: bool,
}

impl LargeContainer {
    /// Looks up the container of a report. Returns `None` unless it belongs to the reporting `node`.
    #[must_use]
    pub fn find(state: &State, node: NodeId, files: &ContainerFiles) -> Option<Self> {
        let measured = state.task(TaskId(files.task)).filter(|task| task.node == Some(node))?;
        // A restart may have taken the files over.
        let mut tasks = state.slot_tasks(measured.service, measured.slot);
        let is_running = tasks.any(|task| {
            task.node == Some(node)
                && task.is_wanted()
                && matches!(task.status.visible_state(), TaskState::Starting | TaskState::Running)
        });
        let service = state.service(measured.service)?;
        let is_full = state.node(node)?.description.trouble_cause == Some(TroubleCause::Disk);
        Some(LargeContainer {
            name: state.task_name(measured),
            service: service.name.to_string(),
            bytes: files.bytes,
            directory: files.directory.clone(),
            is_running,
            is_emptied_by_restart: is_full && !service.is_run() && !service.spec.mode.is_job(),
        })
    }

    fn describe(&self) -> String {
        let (size, directory) = (format_bytes(self.bytes), escape_value(&self.directory));
        let kind = if self.is_running { "container" } else { "stopped container" };
        format!("{kind} {} has {size} outside of volumes, mostly in {directory}", self.name)
    }

    fn list_remedies(&self) -> Vec<Remedy> {
        let LargeContainer { name, service, directory, .. } = self;
        if !self.is_running {
            let text = format!("To delete all that {name} has written outside of volumes:");
            return vec![offer(RemedyKind::FreeSpace, &text, &["restart", service, "--accept-loss"])];
        }
        let text = format!("Look at the files of {name}, to delete what it does not need:");
        let mut remedies =
            vec![offer(RemedyKind::FreeSpace, &text, &["exec", name, "--", "ls", "-lhAS", directory])];
        if self.is_emptied_by_restart {
            let text = "Or restart its service, which deletes all that it has written outside of volumes:";
            remedies.push(offer(RemedyKind::FreeSpace, text, &["restart", service, "--accept-loss"]));
        }
        remedies
    }
}

/// Returns a problem if some of a node's disks are full, or will be soon. `volumes` contains the sizes of the
/// node's largest volumes in bytes, by name.
#[must_use]
pub fn find_disk_problem<'a>(
    node: &str,
    disks: impl Iterator<Item = Disk<'a>>,
    volumes: &BTreeMap<String, u64>,
    containers: &[LargeContainer],
) -> Option<Problem> {
    let mut findings = Vec::from_iter(disks.filter_map(|disk| Some((judge_disk(disk)?, disk.size))));
    findings.sort_by_key(|((severity, _), _)| Reverse(*severity));
    let &((severity, _), size) = findings.first()?;
    let reason = Vec::from_iter(findings.into_iter().map(|((_, reason), _)| reason)).join(" ");
    let state = if severity == Severity::Critical { "is full" } else { "will be full soon" };
    let title = format!("The disk of node {node} {state}");
    let of_volumes =
        volumes.iter().map(|(name, bytes)| (*bytes, format!("volume {name} has {}", format_bytes(*bytes))));
    let of_containers = containers.iter().map(|container| (container.bytes, container.describe()));
    let mut details = Vec::from_iter(of_volumes.chain(of_containers));
    details.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let reachable =
        containers.iter().filter(|container| container.is_running || container.is_emptied_by_restart);
    let culprit = reachable.max_by_key(|container| container.bytes);
    let culprit = culprit.filter(|container| container.bytes >= size / 100 * CULPRIT_PERCENT);
    let mut remedies = culprit.map(LargeContainer::list_remedies).unwrap_or_default();
    remedies.extend(list_disk_remedies(node));
    Some(Problem {
        node: node.to_owned(),
        details: details.into_iter().map(|(_, line)| line).collect(),
        ..create_problem(Kind::DiskFilling, node, severity, title, &reason, remedies)
    })
}

fn judge_disk(Disk { path, size, available, hourly_growth }: Disk<'_>) -> Option<(Severity, String)> {
    let is_below = |percent: u64| available < size / 100 * percent;
    let free = format!("{path} has {} free of {}", format_bytes(available), format_bytes(size));
    if is_below(FULL_PERCENT) && available < FULL_BYTES {
        return Some((Severity::Critical, format!("{free}.")));
    }
    if let Some(hours) = available.checked_div(hourly_growth)
        && hours < TREND_HOURS
        && is_below(TREND_PERCENT)
    {
        return Some((
            Severity::Warning,
            format!("{free}. At the present rate, it is full within {} h.", hours + 1),
        ));
    }
    let is_low = is_below(LOW_PERCENT) && available < LOW_BYTES;
    is_low.then(|| (Severity::Warning, format!("{free}.")))
}

/// Returns the remedies for a full disk. Volumes come first, because a node deletes its unused images by
/// itself unless that is turned off.
pub(crate) fn list_disk_remedies(node: &str) -> Vec<Remedy> {
    vec![
        advise("Find large volumes, to delete some of their data or to move them:", &["volume", "ls"]),
        advise(
            "Remove unused images and the caches of builds:",
            &["image", "prune", "--all", "--node", node],
        ),
        advise_on_machine(
            "If no task can run, delete files on its machine. By default, the volumes are here:",
            &["du", "-ah", "-d", "3", "-t", "10M", "/var/lib/wharf/agent/volumes"],
        ),
    ]
}
