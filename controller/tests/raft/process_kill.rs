//! Kills a process while it writes to a log. All acknowledged entries must survive.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use wharf_controller::raft::storage::{Batch, encode_entry};
use wharf_controller::raft::{Entry, HardState, LogStore, Store, join};

/// Environment variable that marks the child process. It contains the path of the log.
const CHILD: &str = "WHARF_RAFT_KILL_CHILD";

/// Child process: appends entries until it is killed, and prints each index when it is durable.
fn append_until_killed(path: &Path) -> ! {
    let store = LogStore::open(path).unwrap();
    // The argument of `load` is the size of the newest entries to return, in bytes.
    let mut index = store.load(0).unwrap().last_index;
    let mut out = std::io::stdout();
    loop {
        let entries = (index + 1..=index + 3).map(|index| {
            let data = index.to_le_bytes().repeat(50);
            encode_entry(&Entry { index, term: 1, data, ..Entry::default() })
        });
        let hard_state = HardState { term: 1, vote: 1, commit: index };
        store.persist(&[Batch { hard_state, entries: entries.collect(), ..Batch::default() }]).unwrap();
        index += 3;
        // Bypass the output capture of the test harness, which would buffer the line.
        writeln!(out, "durable {index}").unwrap();
        out.flush().unwrap();
    }
}

/// Kills the child process after it has printed `after` indexes. Returns the last index that it printed.
fn run_and_kill(path: &Path, after: usize) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "process_kill::a_killed_writer_keeps_every_acknowledged_entry",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(CHILD, path)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let durable = |line: String| line.split("durable ").nth(1).and_then(|index| index.trim().parse().ok());
    let mut last = 0;
    for index in lines.by_ref().map_while(Result::ok).filter_map(durable).take(after) {
        last = index;
    }
    child.kill().unwrap();
    // Entries that were printed before the signal arrived were acknowledged, too.
    for index in lines.map_while(Result::ok).filter_map(durable) {
        last = index;
    }
    child.wait().unwrap();
    last
}

#[test]
fn a_killed_writer_keeps_every_acknowledged_entry() {
    // `run_and_kill` runs this test again as the child process.
    if let Some(path) = std::env::var_os(CHILD) {
        append_until_killed(Path::new(&path));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft.redb");
    // Creates the log of a replica with the id 1.
    join(&LogStore::open(&path).unwrap(), 1).unwrap();
    for round in 0..12 {
        // Kill the writer after another number of writes in each round.
        let acknowledged = run_and_kill(&path, 5 + round * 7);
        assert!(acknowledged > 0, "the child wrote nothing");
        let loaded = LogStore::open(&path).unwrap().load(usize::MAX).unwrap();
        assert!(loaded.last_index >= acknowledged, "{} of {acknowledged}", loaded.last_index);
        assert_eq!(loaded.last_index % 3, 0, "each write must be complete or missing");
        for entry in &loaded.tail {
            assert_eq!(entry.data, entry.index.to_le_bytes().repeat(50));
        }
    }
}
