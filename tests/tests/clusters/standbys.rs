//! Volumes with a standby.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

mod contents;
mod copies;
mod database;
mod disks;
mod lost_store;
mod reboot;
mod recovery;
mod returns;
mod streams;

use nix::sys::signal::Signal;
use std::{fs, process::Command};
use wharf_tests::{
    import_busybox, is_running,
    standby::{Entry, TIMEOUT, Trial, VOLUME, find_index},
    wait_for, wait_until,
};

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

/// Counts like `COUNTER`, but in two databases of SQLite. One is in a volume with backups, and the other in a
/// path of the project.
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

#[test]
fn a_separated_writer_stops_before_its_standby_starts_and_keeps_its_data() {
    let mut trial = Trial::start(3, &[]);
    trial.cluster.allow_error("this node was removed from the cluster");
    let image = import_busybox(&trial.cluster, "1");
    trial.apply(COUNTER, &image, "{}");
    trial.wait_for_writes(|_| true);
    let first_task = trial.find_task();
    let plan = trial.apply(COUNTER, &image, "{x-wharf-standby: {}}");
    assert!(!is_running(first_task.pid.unwrap()), "the apply has ended before the restart: {plan}");
    assert!(plan.contains("standby of a volume: changed"), "{plan}");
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
    assert!(lost <= reported + 1, "{lost} s are lost, and {reported} s were reported");
    let status = trial.wait_for_problem("failed-over");
    assert!(status.contains(&snapshot), "{status}");
    // Like a restore, this waits until the tasks have stopped, which the lost task never reports.
    trial.cluster.run_line("volume snapshot shop_data --name stopped --programs stop");
    trial.wait_for_writes(|node| node == standby);

    trial.cluster.agent(find_index(&writer)).unwrap().signal(Signal::SIGCONT);
    trial.cluster.agent_host(find_index(&writer)).reconnect();
    let kept = trial.wait_for_snapshot(&writer, &snapshot);
    for entry in trial.read_witness() {
        if let Entry::Confirmed { node, number, .. } = entry {
            assert!(node != writer || kept.join(number.to_string()).exists(), "the snapshot lacks {number}");
        }
    }
    assert_eq!(trial.wait_for_copy().0, standby);
    assert_eq!(trial.check_witness().len(), 4);
    trial.cluster.run_ok(&["volume", "rm", VOLUME, "--snapshot", &snapshot, "--node", &writer, "--yes"]);
    assert!(!kept.exists());

    // The advice of a failover must not depend on a node that has left.
    trial.cluster.run_ok(&["node", "rm", &writer, "--force", "--yes"]);
    let read = || trial.cluster.read_status("-o wide");
    wait_until("the failover names no snapshot", TIMEOUT, read, |status| {
        status.contains("failed-over:shop_data/") && !status.contains("--snapshot")
    });

    // A reset leaves the data of the new writer, and the copy of its standby, as plain directories.
    let (_, spare) = trial.wait_for_copy();
    let entries = trial.read_witness();
    for node in [&spare, &standby] {
        trial.cluster.kill_agent(find_index(node));
    }
    for (node, line) in
        [(&spare, "kept a snapshot of shop_data in "), (&standby, "kept volume shop_data in ")]
    {
        let printed = crate::stores::reset_agent(&trial.cluster, find_index(node));
        let kept = printed.lines().find_map(|found| found.strip_prefix(line)).expect(&printed);
        let volumes = trial.cluster.agent_dirs(find_index(node)).1.join("volumes");
        assert!(fs::read_dir(kept).unwrap().count() > 0 && !volumes.join(".standby").exists(), "{printed}");
    }
    let data = trial.cluster.agent_dirs(find_index(&standby)).1.join("volumes/shop_data/_data");
    for entry in entries {
        if let Entry::Confirmed { node, number, .. } = entry {
            assert!(node != standby || data.join(number.to_string()).exists(), "the volume lacks {number}");
        }
    }
}

#[test]
fn planned_changes_lose_nothing_and_an_old_copy_waits_for_a_person() {
    // Without their port, the nodes send everything through the leader.
    let mut trial = Trial::start(2, &["--image-port", "0"]);
    let image = trial.cluster.import_server("web");
    let repository = trial.cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    trial.cluster.write_file("word", "word");
    let stack = SQLITE.replace("REPOSITORY", &repository);
    // Beside the lease, this allows a copy of 20 seconds.
    trial.apply(&stack, &image, "x-wharf-standby: {max_loss: 36s}");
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

    use_old_copy(&mut trial, &first, &second);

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
    let list_ids = || trial.cluster.read_status("-o name");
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

/// `second` is the writer. Afterwards, `first` is.
fn use_old_copy(trial: &mut Trial, first: &str, second: &str) {
    // A snapshot of btrfs would lack this subvolume, so the rounds fail.
    let nested = trial.locate(second, &format!("{VOLUME}/_data/.nested"));
    assert!(
        Command::new("btrfs").args(["-q", "subvolume", "create"]).arg(nested).status().unwrap().success()
    );
    let status = trial.wait_for_problem("standby-behind");
    assert!(status.contains("is a subvolume of btrfs"), "{status}");
    trial.cluster.cut_power(find_index(second));
    let status = trial.wait_for_problem("failover-waiting");
    let command = format!("volume use {VOLUME} --node {first}");
    assert!(status.contains(&command), "{status}");
    let read = || trial.wait_for_problem("failover-waiting");
    wait_until("no failover is promised", TIMEOUT, read, |status| {
        !status.contains("fail over by themselves")
    });
    assert!(trial.cluster.run_line(&command).contains("as soon as the lease"));
    trial.wait_for_writes(|node| node == first);
    let lost = trial.check_witness().pop().unwrap().unwrap();
    let reported = trial.read_failover().0;
    assert!(reported > 36 && lost <= reported + 2, "{lost} s are lost, and {reported} s were reported");
    trial.cluster.restore_power(find_index(second));
    assert_eq!(trial.wait_for_copy(), (first.to_owned(), second.to_owned()));
}
