//! Cluster for the tests and the benchmark of volumes with a standby. All nodes share the directory
//! `witness`, in which the containers record what they have confirmed. Methods panic if a step fails.

mod faults;
mod orders;

pub use faults::{Fault, Moment, Outcome};

use crate::{Cluster, Options, TaskView, is_running, wait_for, wait_until};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Service that writes.
pub const SERVICE: &str = "shop/db";
/// Volume of that service.
pub const VOLUME: &str = "shop_data";
/// Length of a lease, as the manual states it.
pub const LEASE: Duration = Duration::from_secs(15);
/// Seconds for any step, on a busy machine.
pub const TIMEOUT: u64 = 120;

/// Line of the witness. A start has the numbers of the entries that it has found in two places.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "named after the words of the line")]
pub enum Entry {
    Start { node: String, found: u64, other: u64 },
    Confirmed { node: String, number: u64, time: Duration },
}

/// Cluster with a witness.
pub struct Trial {
    /// Has a single controller.
    pub cluster: Cluster,
    /// Has the witness, and a program that replaces systemctl, which agents use to detect a shutdown.
    pub directory: TempDir,
}

/// Returns the index of the agent with this name.
pub fn find_index(node: &str) -> usize {
    node[1..].parse::<usize>().expect("nodes have numbers") - 1
}

impl Trial {
    /// Starts a cluster whose agents have these further arguments.
    pub fn start(agents: u8, args: &[&str]) -> Self {
        let agent_args = args.iter().map(ToString::to_string).collect();
        Trial::start_with(Options { agents, agent_args, ..Options::default() })
    }

    /// Starts a cluster with these options for its agents.
    pub fn start_with(mut options: Options) -> Self {
        let directory = tempfile::tempdir().expect("create a directory");
        let root = directory.path().display().to_string();
        fs::create_dir(format!("{root}/witness")).expect("create a directory");
        fs::write(format!("{root}/witness/log"), "").expect("write a file");
        fs::write(format!("{root}/state"), "running\n").expect("write a file");
        fs::write(format!("{root}/systemctl"), format!("#!/bin/sh\ncat {root}/state\n"))
            .expect("write a file");
        for name in ["witness", "witness/log", "systemctl"] {
            fs::set_permissions(format!("{root}/{name}"), fs::Permissions::from_mode(0o777))
                .expect("set the mode");
        }
        options.agent_args.extend(["--shared-dir".to_owned(), root.clone()]);
        let agent_path = format!("{root}:{}", std::env::var("PATH").unwrap_or_default());
        let options =
            Options { controllers: 1, agent_path, has_real_timeouts: true, has_real_disk: true, ..options };
        Trial { cluster: Cluster::start_with(options), directory }
    }

    /// Applies a stack with the placeholders `IMAGE`, `SETTINGS` and `WITNESS`, and returns the output.
    pub fn apply(&self, stack: &str, image: &str, settings: &str) -> String {
        let witness = self.directory.path().join("witness").display().to_string();
        self.cluster
            .apply(&stack.replace("IMAGE", image).replace("SETTINGS", settings).replace("WITNESS", &witness))
    }

    /// Returns the complete lines of the witness.
    pub fn read_witness(&self) -> Vec<Entry> {
        let text = fs::read_to_string(self.directory.path().join("witness/log")).expect("read the witness");
        let parse = |line: &str| {
            let [word, node, first, second] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let node = node.to_owned();
            let first = first.parse().ok()?;
            Some(match word {
                "start" => Entry::Start { node, found: first, other: second.parse().ok()? },
                _ => Entry::Confirmed {
                    node,
                    number: first,
                    time: Duration::from_secs_f64(second.parse().ok()?),
                },
            })
        };
        text.split_inclusive('\n').filter_map(|line| parse(line.strip_suffix('\n')?)).collect()
    }

    /// Waits until a node confirms more writes, and returns the node.
    pub fn wait_for_writes(&self, is_expected: impl Fn(&str) -> bool) -> String {
        let known = self.read_witness().len();
        let find_writer = || match self.read_witness().get(known..)?.last()? {
            Entry::Confirmed { node, .. } if is_expected(node) => Some(node.clone()),
            _ => None,
        };
        let read = || {
            let writer = find_writer();
            let tasks = if writer.is_none() { self.cluster.all_tasks(SERVICE) } else { Vec::new() };
            (writer, tasks)
        };
        wait_until("a node confirms writes", TIMEOUT, read, |(writer, _)| writer.is_some())
            .0
            .expect("there is a writer")
    }

    /// Waits until the standby has all that was written before this call. Returns the writer and the standby.
    pub fn wait_for_copy(&self) -> (String, String) {
        let start = Instant::now();
        let parse = |list: &str| {
            let line = list.lines().find(|line| line.starts_with(VOLUME))?;
            let (before, after) = line.split_once(" (standby, ")?;
            let age: u64 = after.split_once("s old)")?.0.parse().ok()?;
            let (writer, standby) = before.rsplit(' ').next()?.split_once(',')?;
            (age + 1 < start.elapsed().as_secs()).then(|| (writer.to_owned(), standby.to_owned()))
        };
        let read = || self.cluster.run_line("volume ls");
        parse(&wait_until("the standby has a recent copy", TIMEOUT, read, |list| parse(list).is_some()))
            .expect("it was parsed before")
    }

    /// Waits until the volume has a problem of this kind, and returns all problems with their texts.
    pub fn wait_for_problem(&self, kind: &str) -> String {
        let read = || self.cluster.read_status("-o wide");
        wait_until(kind, TIMEOUT, read, |text| text.contains(&format!("{kind}:{VOLUME}")))
    }

    /// Waits until the service runs, and returns its task.
    pub fn find_task(&self) -> TaskView {
        self.cluster.wait_for_running(SERVICE, 1, TIMEOUT).remove(0)
    }

    /// Returns a path in the directory of a node's volumes.
    pub fn locate(&self, node: &str, path: &str) -> PathBuf {
        self.cluster.agent_dirs(find_index(node)).1.join("volumes").join(path)
    }

    /// Checks that no node has confirmed a write after the start of another, and that each start has found
    /// the data of one moment. Returns for each start the seconds of confirmed writes that it lacks, if it
    /// lacks any.
    pub fn check_witness(&self) -> Vec<Option<u64>> {
        let entries = self.read_witness();
        let mut losses = Vec::new();
        let mut writer = "";
        let mut confirmed = Vec::<(u64, u64)>::new();
        for (line, entry) in entries.iter().enumerate() {
            let context = || &entries[line.saturating_sub(5)..=line];
            match entry {
                Entry::Confirmed { node, number, time } => {
                    assert_eq!(node, writer, "two writers: {:#?}", context());
                    confirmed.push((*number, time.as_secs()));
                }
                Entry::Start { node, found, other } => {
                    let (newest, end) = confirmed.last().copied().unwrap_or_default();
                    // A write can be complete without its confirmation.
                    assert!(
                        *found <= newest + 1 && (*other..=other + 1).contains(found),
                        "no prefix: {:#?}",
                        context()
                    );
                    losses.push(
                        confirmed.iter().find(|(number, _)| number > found).map(|(_, time)| end - time),
                    );
                    confirmed.retain(|(number, _)| number <= found);
                    confirmed.push((*found, end));
                    writer = node;
                }
            }
        }
        losses
    }

    /// Returns the seconds of writes that the last failover may have lost, and the name of its snapshot.
    pub fn read_failover(&self) -> (u64, String) {
        let events = self.cluster.events();
        let failovers = events.iter().filter(|event| event.name == VOLUME && event.action == "failed over");
        let message = &failovers.max_by_key(|event| event.at).expect("the volume has failed over").message;
        let read_word = |part: usize, word: usize| {
            message
                .split("; ")
                .nth(part)
                .expect("the message has the word")
                .split(' ')
                .nth(word)
                .expect("the message has the word")
        };
        (read_word(1, 0).parse().expect("the word is a number"), read_word(2, 1).to_owned())
    }

    /// Waits until a former writer has its data as a snapshot, and returns the directory.
    pub fn wait_for_snapshot(&self, node: &str, snapshot: &str) -> PathBuf {
        let list = || self.cluster.run(&["volume", "snapshots", VOLUME, "--node", node]);
        wait_until("the snapshot is listed", TIMEOUT, list, |list| {
            String::from_utf8_lossy(&list.stdout).contains(snapshot)
        });
        self.locate(node, &format!("{VOLUME}/snapshots/{snapshot}/_data"))
    }

    /// Checks that a task goes on writing for longer than its lease.
    pub fn expect_no_stop(&self, task: &TaskView, situation: &str) {
        let start = Instant::now();
        while start.elapsed() < LEASE + LEASE / 5 {
            let known = self.read_witness().len();
            wait_for(situation, 30, || (self.read_witness().len() > known).then_some(()));
            assert!(is_running(task.pid.expect("the task runs")), "the writer has stopped {situation}");
        }
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.cluster.run(&["logs", "--tail", "30", SERVICE]);
            eprintln!("{}{}", String::from_utf8_lossy(&logs.stdout), String::from_utf8_lossy(&logs.stderr));
        }
    }
}
