//! The progress of a reboot, which lets a repeated command continue.
//!
//! A machine keeps its *record* in a file, and reports the lines as facts. The availability to which its node
//! returns is in the label `wharf.reboot`, where it outlasts the record.

use crate::{facts::Facts, failure::Result, options::RebootMachines, shell::Shell};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::digest::{SHA256, digest};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Availability, REBOOT_LABEL, keywords::Keyword};
use wharf_proto::v1::Node;

/// Things that have worked before a machine's turn, and have to work after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Workload {
    /// Services with a task on its node, each with the number of its running tasks in the cluster.
    pub(super) services: BTreeMap<String, u32>,
    /// Volumes with a ready standby, of which its node is the writer or the standby.
    pub(super) volumes: BTreeSet<String>,
    /// Address of its registry, if that is a replica with all images.
    pub(super) registry: Option<String>,
}

/// Last step that a machine has reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Begun,
    /// It was told to reboot while it had this boot id.
    Rebooting(String),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// Result of [`identify_command`].
    pub(super) command: String,
    pub(super) stage: Stage,
    pub(super) workload: Workload,
}

/// Work that is left on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Untouched,
    /// An earlier command has stopped before its reboot, or was another command.
    Begun,
    /// It only has to return to its work.
    Rebooted,
    Done,
}

/// Returns a text that is equal for repetitions of a command. It is a digest, because `--run` may have a
/// secret. `--skip` does not count, so that a repetition can leave out the machine that has failed.
pub(super) fn identify_command(args: &RebootMachines) -> String {
    let parts = serde_json::json!([BTreeSet::from_iter(&args.machines), args.run, args.if_needed]);
    STANDARD.encode(digest(&SHA256, parts.to_string().as_bytes()))
}

/// Returns the availability to which a node returns, if a reboot has drained it.
pub(super) fn find_former_availability(node: &Node) -> Option<Availability> {
    // A user who has ended the drain has made a newer choice.
    if node.availability() != Some(Availability::Drained) {
        return None;
    }
    Availability::from_keyword(node.labels.get(REBOOT_LABEL)?)
}

pub(super) fn find_progress(facts: &Facts, node: Option<&Node>, command: &str) -> Progress {
    let record = Record::read(facts);
    let is_drained = node.and_then(find_former_availability).is_some();
    match record.map(|record| (record.stage, record.command == command)) {
        Some((Stage::Rebooting(boot), true)) if boot != facts.get("boot") => Progress::Rebooted,
        Some((Stage::Begun | Stage::Rebooting(_), _)) => Progress::Begun,
        _ if is_drained => Progress::Begun,
        Some((Stage::Done, true)) => Progress::Done,
        Some((Stage::Done, false)) | None => Progress::Untouched,
    }
}

impl Record {
    pub(super) fn read(facts: &Facts) -> Option<Self> {
        let command = facts.find("reboot.command")?.to_owned();
        let stage = match (facts.find("reboot.done"), facts.find("reboot.boot")) {
            (Some(_), _) => Stage::Done,
            (None, Some(boot)) => Stage::Rebooting(boot.to_owned()),
            (None, None) => Stage::Begun,
        };
        let services = facts.list("reboot.service").filter_map(|line| {
            let (running, name) = line.split_once(' ')?;
            Some((name.to_owned(), running.parse::<u32>().ok()?))
        });
        let workload = Workload {
            services: services.collect(),
            volumes: facts.list("reboot.volume").map(str::to_owned).collect(),
            registry: facts.find("reboot.registry").map(str::to_owned),
        };
        Some(Record { command, stage, workload })
    }

    fn to_lines(&self) -> Vec<String> {
        let Workload { services, volumes, registry } = &self.workload;
        let mut lines = vec![format!("command={}", self.command)];
        match &self.stage {
            Stage::Begun => {}
            Stage::Rebooting(boot) => lines.push(format!("boot={boot}")),
            Stage::Done => lines.push("done=".to_owned()),
        }
        lines.extend(services.iter().map(|(name, running)| format!("service={running} {name}")));
        lines.extend(volumes.iter().map(|name| format!("volume={name}")));
        lines.extend(registry.iter().map(|address| format!("registry={address}")));
        lines
    }

    pub(super) async fn write(&self, shell: &Shell) -> Result<()> {
        let lines = self.to_lines();
        let mut words = vec!["write_reboot_record"];
        words.extend(lines.iter().map(String::as_str));
        shell.call(&words).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(stage: Stage) -> Facts {
        let workload = Workload {
            services: [("shop/web".to_owned(), 2)].into(),
            volumes: ["shop_db".to_owned()].into(),
            registry: Some("192.0.2.1:5000".to_owned()),
        };
        let record = Record { command: "patch=".to_owned(), stage, workload };
        let facts = Facts::example(&format!("boot=new\nreboot.{}", record.to_lines().join("\nreboot.")), &[]);
        assert_eq!(Record::read(&facts), Some(record));
        facts
    }

    #[test]
    fn only_the_same_command_builds_on_earlier_work() {
        for (stage, expected) in [
            (Stage::Begun, [Progress::Begun, Progress::Begun]),
            (Stage::Rebooting("new".to_owned()), [Progress::Begun, Progress::Begun]),
            (Stage::Rebooting("old".to_owned()), [Progress::Rebooted, Progress::Begun]),
            (Stage::Done, [Progress::Done, Progress::Untouched]),
        ] {
            let facts = report(stage);
            assert_eq!(["patch=", "other"].map(|command| find_progress(&facts, None, command)), expected);
        }
    }

    #[test]
    fn a_node_returns_to_its_availability_unless_a_user_has_changed_it() {
        let labels = [(REBOOT_LABEL.to_owned(), "cordoned".to_owned())].into();
        let mut node = Node { labels, availability: "drained".to_owned(), ..Node::default() };
        assert_eq!(find_former_availability(&node), Some(Availability::Cordoned));
        assert_eq!(find_progress(&Facts::example("", &[]), Some(&node), "patch"), Progress::Begun);
        node.availability = "active".to_owned();
        assert_eq!(find_former_availability(&node), None);
    }
}
