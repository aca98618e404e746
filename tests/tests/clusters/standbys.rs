//! Volumes with a standby. All nodes share the directory `witness`, in which the containers record what they have confirmed.

mod database;
mod disks;
mod recovery;
mod streams;

use nix::sys::signal::Signal;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use wharf_tests::{Cluster, Options, TaskView, import_busybox, is_running, wait_for, wait_until};

const SERVICE: &str = "shop/db";
const VOLUME: &str = "shop_data";
/// Length of a lease, as the manual states it.
const LEASE: Duration = Duration::from_secs(15);
/// Seconds for any step, on a busy machine.
const TIMEOUT: u64 = 120;

/// Counts by creating files in two volumes. Records `start NODE COUNT COUNT` and `ok NODE NUMBER SECONDS`.
const COUNTER: &str = "
name: shop
services:
  db:
    image: IMAGE
    command:
      - sh
      - -ec
      - |
        trap exit TERM
        n=$$(ls /data | wc -l)
        echo start $$NODE $$n $$(ls /index | wc -l) >>/witness/log
        if [ $$n -gt 0 ]; then : >/index/$$n; fi
        while :; do
          n=$$((n + 1))
          : >/data/$$n
          : >/index/$$n
          echo ok $$NODE $$n $$(date +%s) >>/witness/log
          sleep 0.3
        done
    environment: {NODE: '{{.Node.Hostname}}'}
    volumes: ['data:/data', 'index:/index', 'WITNESS:/witness']
volumes:
  data: SETTINGS
  index: SETTINGS
";

/// Counts like `COUNTER`, but in two databases of SQLite. One is in a volume with backups, and the other in a path of the project.
const SQLITE: &str = r#"
name: shop
services:
  db:
    image: IMAGE
    init: true
    command:
      - python3.11
      - -c
      - |
        import os, sqlite3, time
        def record(word, *numbers):
            with open('/witness/log', 'a') as log:
                log.write(' '.join([word, os.environ['NODE'], *map(str, numbers)]) + '\n')
        files = [sqlite3.connect(path + '/db', isolation_level=None) for path in ['/data', '/index']]
        for db in files:
            db.execute('PRAGMA journal_mode=WAL')
            db.execute('CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY)')
            assert db.execute('PRAGMA integrity_check').fetchone()[0] == 'ok'
        n, other = [db.execute('SELECT count(*) FROM orders').fetchone()[0] for db in files]
        record('start', n, other)
        if other < n:
            files[1].execute('INSERT INTO orders VALUES (?)', [n])
        while True:
            n += 1
            for db in files:
                db.execute('INSERT INTO orders VALUES (?)', [n])
            record('ok', n, int(time.time()))
            time.sleep(0.2)
    environment: {NODE: '{{.Node.Hostname}}'}
    volumes: ['data:/data', './index:/index', 'WITNESS:/witness']
volumes:
  data: {x-wharf-backup: {repository: REPOSITORY, secrets: {password: word}}, SETTINGS}
  dir.index: {SETTINGS}
secrets: {word: {file: ./word}}
"#;

/// Line of the witness. A start has the numbers of the entries that it has found in two places.
#[derive(Clone, Debug, PartialEq)]
enum Entry {
    Start { node: String, found: u64, other: u64 },
    Confirmed { node: String, number: u64, time: u64 },
}

struct Trial {
    cluster: Cluster,
    /// Has the witness, and a program that replaces systemctl, which agents use to detect a shutdown.
    directory: TempDir,
}

fn find_index(node: &str) -> usize {
    node[1..].parse::<usize>().expect("nodes have numbers") - 1
}

impl Trial {
    fn start(agents: u8, args: &[&str]) -> Self {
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
        let agent_args = ["--shared-dir", &root].iter().chain(args).map(ToString::to_string).collect();
        let agent_path = format!("{root}:{}", std::env::var("PATH").unwrap_or_default());
        let options = Options { controllers: 1, agents, agent_args, agent_path, ..Options::default() };
        Trial { cluster: Cluster::start_with(options), directory }
    }

    fn apply(&self, stack: &str, image: &str, settings: &str) -> String {
        let witness = self.directory.path().join("witness").display().to_string();
        self.cluster
            .apply(&stack.replace("IMAGE", image).replace("SETTINGS", settings).replace("WITNESS", &witness))
    }

    fn read_witness(&self) -> Vec<Entry> {
        let text = fs::read_to_string(self.directory.path().join("witness/log")).expect("read the witness");
        let parse = |line: &str| {
            let [word, node, first, second] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let (node, first, second) = (node.to_owned(), first.parse().ok()?, second.parse().ok()?);
            Some(match word {
                "start" => Entry::Start { node, found: first, other: second },
                _ => Entry::Confirmed { node, number: first, time: second },
            })
        };
        text.lines().filter_map(parse).collect()
    }

    /// Waits until a node confirms more writes, and returns the node.
    fn wait_for_writes(&self, is_expected: impl Fn(&str) -> bool) -> String {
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
    fn wait_for_copy(&self) -> (String, String) {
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
    fn wait_for_problem(&self, kind: &str) -> String {
        let read =
            || String::from_utf8_lossy(&self.cluster.run(&["status", "-o", "wide"]).stdout).into_owned();
        wait_until(kind, TIMEOUT, read, |text| text.contains(&format!("{kind}:{VOLUME}")))
    }

    fn find_task(&self) -> TaskView {
        self.cluster.wait_for_running(SERVICE, 1, TIMEOUT).remove(0)
    }

    fn locate(&self, node: &str, path: &str) -> PathBuf {
        self.cluster.agent_dirs(find_index(node)).1.join("volumes").join(path)
    }

    /// Checks that no node has confirmed a write after the start of another, and that each start has found the data of one
    /// moment. Returns for each start the seconds of confirmed writes that it lacks, if it lacks any.
    fn check_witness(&self) -> Vec<Option<u64>> {
        let (entries, mut losses) = (self.read_witness(), Vec::new());
        let (mut writer, mut confirmed) = ("", Vec::<(u64, u64)>::new());
        for (line, entry) in entries.iter().enumerate() {
            let context = || &entries[line.saturating_sub(5)..=line];
            match entry {
                Entry::Confirmed { node, number, time } => {
                    assert_eq!(node, writer, "two writers: {:#?}", context());
                    confirmed.push((*number, *time));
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
    fn read_failover(&self) -> (u64, String) {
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
    fn wait_for_snapshot(&self, node: &str, snapshot: &str) -> PathBuf {
        let list = || self.cluster.run(&["volume", "snapshots", VOLUME, "--node", node]);
        wait_until("the snapshot is listed", TIMEOUT, list, |list| {
            String::from_utf8_lossy(&list.stdout).contains(snapshot)
        });
        self.locate(node, &format!("{VOLUME}/snapshots/{snapshot}/_data"))
    }

    /// Checks that a task goes on writing for longer than its lease.
    fn expect_no_stop(&self, task: &TaskView, situation: &str) {
        let start = Instant::now();
        while start.elapsed() < LEASE + LEASE / 5 {
            let known = self.read_witness().len();
            wait_for(situation, 30, || (self.read_witness().len() > known).then_some(()));
            assert!(is_running(task.pid.expect("the task runs")), "the writer has stopped {situation}");
        }
    }
}

#[test]
fn a_separated_writer_stops_before_its_standby_starts_and_keeps_its_data() {
    let mut trial = Trial::start(3, &[]);
    let image = import_busybox(&trial.cluster, "1");
    trial.apply(COUNTER, &image, "{}");
    trial.wait_for_writes(|_| true);
    let plan = trial.apply(COUNTER, &image, "{x-wharf-standby: {}}");
    assert!(plan.contains("volume shop_data gets a standby"), "{plan}");
    let (writer, standby) = trial.wait_for_copy();
    trial.wait_for_writes(|node| node == writer);
    assert_eq!(trial.check_witness(), [None, None], "the data stays, with one restart");
    let plan = trial.cluster.run(&["plan", "--without-node", &writer]);
    assert!(plan.status.success() && String::from_utf8_lossy(&plan.stdout).contains(&standby), "{plan:?}");

    let task = trial.find_task();
    trial.cluster.kill_controller(0);
    trial.cluster.kill_agent(find_index(&writer));
    trial.cluster.start_agent(find_index(&writer));
    trial.expect_no_stop(&task, "without controllers, and with a new agent");
    trial.cluster.start_controller(0);
    trial.wait_for_copy();
    trial.cluster.agent_host(find_index(&standby)).disconnect();
    trial.expect_no_stop(&task, "without its standby");
    trial.cluster.agent_host(find_index(&standby)).reconnect();
    assert_eq!(trial.wait_for_copy(), (writer.clone(), standby.clone()));

    // The container runs on, and only its shim can end it.
    trial.cluster.agent_host(find_index(&writer)).disconnect();
    trial.cluster.agent(find_index(&writer)).unwrap().signal(Signal::SIGSTOP);
    trial.wait_for_writes(|node| node == standby);
    assert!(!is_running(task.pid.unwrap()), "the previous writer still runs");
    let (reported, snapshot) = trial.read_failover();
    let lost = trial.check_witness().pop().unwrap().expect("the separated writer has confirmed writes");
    assert!(lost <= reported + LEASE.as_secs() + 1, "{lost} s are lost, and {reported} s were reported");
    let status = trial.wait_for_problem("failed-over");
    assert!(status.contains(&snapshot), "{status}");

    trial.cluster.agent(find_index(&writer)).unwrap().signal(Signal::SIGCONT);
    trial.cluster.agent_host(find_index(&writer)).reconnect();
    let kept = trial.wait_for_snapshot(&writer, &snapshot);
    for entry in trial.read_witness() {
        if let Entry::Confirmed { node, number, .. } = entry {
            assert!(node != writer || kept.join(number.to_string()).exists(), "the snapshot lacks {number}");
        }
    }
    assert_eq!(trial.wait_for_copy().0, standby);
    assert_eq!(trial.check_witness().len(), 3);
    trial.cluster.run_ok(&["volume", "rm", VOLUME, "--snapshot", &snapshot, "--node", &writer, "--yes"]);
    assert!(!kept.exists());

    // The advice of a failover must not depend on a node that has left.
    trial.cluster.run_ok(&["node", "rm", &writer, "--force", "--yes"]);
    let read = || String::from_utf8_lossy(&trial.cluster.run(&["status", "-o", "wide"]).stdout).into_owned();
    wait_until("the failover names no snapshot", TIMEOUT, read, |status| {
        status.contains("failed-over:shop_data/") && !status.contains("--snapshot")
    });
}

#[test]
fn planned_changes_lose_nothing_and_an_old_copy_waits_for_a_person() {
    // Without their port, the nodes send everything through the leader.
    let mut trial = Trial::start(2, &["--image-port", "0"]);
    let (image, repository) = (trial.cluster.import_server("web"), trial.cluster.path("repository"));
    fs::create_dir(&repository).unwrap();
    trial.cluster.write_file("word", "word");
    let stack = SQLITE.replace("REPOSITORY", &repository);
    trial.apply(&stack, &image, "x-wharf-standby: {max_loss: 20s}");
    let (first, second) = trial.wait_for_copy();
    trial.cluster.run_ok(&["volume", "move", VOLUME, "--to", &second]);
    trial.wait_for_writes(|node| node == second);
    assert_eq!(trial.wait_for_copy(), (second.clone(), first.clone()));

    trial.cluster.run_ok(&["node", "drain", &second]);
    trial.wait_for_writes(|node| node == first);
    trial.cluster.run_ok(&["node", "activate", &second]);
    assert_eq!(trial.wait_for_copy(), (first.clone(), second.clone()));

    fs::write(trial.directory.path().join("state"), "stopping\n").unwrap();
    let agent = trial.cluster.agent(find_index(&first)).unwrap();
    agent.signal(Signal::SIGTERM);
    let read_status = || fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    wait_for("the agent has ended", TIMEOUT, || read_status().contains("zombie").then_some(()));
    trial.cluster.cut_power(find_index(&first));
    trial.wait_for_writes(|node| node == second);
    fs::write(trial.directory.path().join("state"), "running\n").unwrap();
    trial.cluster.restore_power(find_index(&first));
    assert_eq!(trial.wait_for_copy(), (second.clone(), first.clone()));
    assert_eq!(trial.check_witness(), [None; 4]);
    let events = trial.cluster.events();
    assert!(events.iter().all(|event| event.action != "failed over"), "{events:#?}");
    assert!(!trial.locate(&first, VOLUME).exists(), "a handover leaves no snapshot");

    // A snapshot of btrfs would lack this subvolume, so the rounds fail.
    let nested = trial.locate(&second, &format!("{VOLUME}/_data/.nested"));
    assert!(
        Command::new("btrfs").args(["-q", "subvolume", "create"]).arg(nested).status().unwrap().success()
    );
    let status = trial.wait_for_problem("standby-behind");
    assert!(status.contains("is a subvolume of btrfs"), "{status}");
    trial.cluster.cut_power(find_index(&second));
    let status = trial.wait_for_problem("failover-waiting");
    let command = format!("volume use {VOLUME} --node {first}");
    assert!(status.contains(&command), "{status}");
    assert!(trial.cluster.run_line(&command).contains("as soon as the lease"));
    trial.wait_for_writes(|node| node == first);
    let (lost, reported) = (trial.check_witness().pop().unwrap().unwrap(), trial.read_failover().0);
    assert!(reported > 20 && lost <= reported + 2, "{lost} s are lost, and {reported} s were reported");
    trial.cluster.restore_power(find_index(&second));
    assert_eq!(trial.wait_for_copy(), (first.clone(), second.clone()));

    let note = trial.locate(&first, &format!("{VOLUME}/_data/.note"));
    fs::write(&note, "saved").unwrap();
    trial.cluster.run_line("volume backup shop_data");
    let task = trial.find_task();
    trial.cluster.run_line("scale shop/db=0");
    wait_for("the task has ended", TIMEOUT, || (!is_running(task.pid.unwrap())).then_some(()));
    trial.cluster.run_line("volume snapshot shop_data --name saved");
    trial.cluster.run_line("volume backup shop_data");
    for origin in ["--snapshot saved", "--backup latest"] {
        fs::write(&note, "changed").unwrap();
        trial.wait_for_copy();
        trial.cluster.run_line(&format!("volume restore shop_data {origin} --yes"));
        assert_eq!(fs::read_to_string(&note).unwrap(), "saved", "{origin}");
    }
    // A confirmed restore outlives its node. Both nodes then swap their roles.
    trial.cluster.cut_power(find_index(&first));
    let (first, second) = (second, first);
    let note = trial.locate(&first, &format!("{VOLUME}/_data/.note"));
    assert_eq!(wait_for("the standby has the volume", TIMEOUT, || fs::read_to_string(&note).ok()), "saved");
    let list_ids =
        || String::from_utf8_lossy(&trial.cluster.run(&["status", "-o", "name"]).stdout).into_owned();
    wait_until("each failover is a problem", TIMEOUT, list_ids, |ids| {
        ids.matches("failed-over:shop_data/").count() == 2
    });
    let hint = format!("wharf volume snapshots {VOLUME} --node {second}");
    trial.cluster.expect_refusal("volume restore shop_data --snapshot saved --yes", &hint);
    trial.cluster.restore_power(find_index(&second));
    trial.cluster.run_line("scale shop/db=1");
    trial.wait_for_copy();

    trial.apply(&stack, &image, "labels: {}");
    let list_units =
        || [&first, &second].map(|node| fs::read_dir(trial.locate(node, ".standby")).unwrap().count());
    wait_until("the nodes have deleted their files", TIMEOUT, list_units, |counts| *counts == [0, 0]);
    trial.wait_for_writes(|node| node == first);
    assert_eq!(
        (fs::read_to_string(&note).unwrap().as_str(), trial.check_witness().pop()),
        ("saved", Some(None))
    );
    trial.cluster.run_line("down shop --yes");
    trial.cluster.run_line("volume rm shop_data --yes");
    wait_for("the snapshot of the former writer is deleted", TIMEOUT, || {
        (!trial.locate(&second, VOLUME).exists()).then_some(())
    });
}
