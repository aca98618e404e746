//! Checks with strace that controllers sync the log before they acknowledge a write, and that waiting writes
//! share a sync.

use nix::sys::signal::Signal;
use std::{
    process::{Command, Stdio},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use wharf_tests::{
    Cluster, Options, Strace, Switch, Syscall, linear,
    linear::{Call, Client, Consistency, Outcome, Route},
};

/// Option for strace that delays each sync of a file by 20 ms.
const SLOW_SYNCS: &str = "fdatasync,fsync:delay_enter=20000";
/// Delays each sync by 200 ms. In less time, a traced controller on a busy machine receives too few writes.
const VERY_SLOW_SYNCS: &str = "fdatasync,fsync:delay_enter=200000";

/// Write of a client, with the times of the system clock.
#[derive(Clone, Copy, Debug)]
struct Write {
    start: u64,
    end: u64,
}

/// Returns the time in nanoseconds since 1970, like the times of strace.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    u64::try_from(now.as_nanos()).expect("the clock is before 2554")
}

fn start_controllers(count: u8) -> Cluster {
    Cluster::start_with(Options { controllers: count, agents: 0, ..Options::with_real_disk() })
}

/// Returns the path of a controller's log.
fn log_file(cluster: &Cluster, index: usize) -> String {
    let directory =
        std::fs::canonicalize(cluster.path(&format!("c{}", index + 1))).expect("find the data directory");
    directory.join("raft.redb").to_str().expect("the path is valid UTF-8").to_owned()
}

/// Records a controller's system calls. `inject` can make them slow, in the syntax of strace's `--inject`.
fn attach(cluster: &Cluster, index: usize, inject: Option<&str>) -> Strace {
    let process = cluster.controller(index).expect("the controller is running");
    Strace::attach(cluster.controller_host(index), process.pid(), inject)
}

/// Sends `writes` sequential writes from each of `clients` clients to a controller, over one connection. Each
/// client changes its own stack.
fn write(cluster: &Cluster, controller: usize, clients: usize, writes: usize) -> Vec<Write> {
    let context = linear::admin_context(cluster);
    let write_all = move |mut client: Client, number: usize| async move {
        let key = format!("disk-{number}");
        let mut times = Vec::new();
        for value in 1..=writes as u64 {
            let start = now();
            let (outcome, _) = client.call(&key, Call::Write { value }, Consistency::Linearizable).await;
            assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
            times.push(Write { start, end: now() });
        }
        times
    };
    let run_clients = async move {
        // Under strace, hundreds of waiting writes can take seconds on a busy machine.
        let mut client =
            Client::new(&context, Route::Pinned(controller)).with_timeout(Duration::from_secs(60));
        // The first request opens the connection.
        client.call("disk-0", Call::Read, Consistency::Linearizable).await;
        let clients = (0..clients).map(|number| write_all(client.clone(), number));
        let times = futures::future::join_all(clients).await.concat();
        // strace does not record a system call that has not returned when strace is stopped. Because of this
        // additional read, the missing call does not send the response to the last write.
        client.call("disk-0", Call::Read, Consistency::Linearizable).await;
        times
    };
    cluster.client_host().spawn(run_clients).join().expect("a client failed")
}

/// Returns the syncs of `file` from the start of the first write to the end of the last.
fn find_syncs<'a>(calls: &'a [Syscall], file: &'a str, times: &[Write]) -> Vec<&'a Syscall> {
    let from = times.iter().map(|write| write.start).min().unwrap_or(0);
    let to = times.iter().map(|write| write.end).max().unwrap_or(0);
    calls.iter().filter(|call| call.is_sync_of(file) && call.start >= from && call.end <= to).collect()
}

/// Returns the time at which a controller sent the end of its response to a write. `calls` are its system
/// calls. A response may be sent in several parts, so the last part before the write's end counts.
fn response_time(calls: &[Syscall], client: &str, Write { start, end }: Write) -> u64 {
    let calls_during_write = || calls.iter().filter(|call| (start..=end).contains(&call.start));
    match calls_during_write().rfind(|call| call.is_send_to(client)) {
        Some(call) => call.start,
        None => {
            panic!(
                "nothing was sent to {client} from {start} to {end}: {:#?}",
                calls_during_write().collect::<Vec<_>>()
            )
        }
    }
}

/// Checks that `file` was synced between the start of a write and the time of its response.
fn assert_synced(calls: &[Syscall], file: &str, write: Write, response: u64) {
    let is_synced =
        calls.iter().any(|call| call.is_sync_of(file) && call.start >= write.start && call.end <= response);
    let duration = write.end - write.start;
    let nearby =
        calls.iter().filter(|call| call.end + duration >= write.start && call.start <= write.end + duration);
    assert!(
        is_synced,
        "{write:?} was acknowledged at {response}, before {file} was synced: {:#?}",
        nearby.collect::<Vec<_>>()
    );
}

#[test]
fn writes_are_synced_before_they_are_acknowledged() {
    const WRITES: usize = 100;
    const CLIENTS: usize = 256;
    const WRITES_PER_CLIENT: usize = 8;
    let cluster = start_controllers(1);
    let file = log_file(&cluster, 0);

    let strace = attach(&cluster, 0, None);
    let times = write(&cluster, 0, 1, WRITES);
    let calls = strace.stop();
    for &write in &times {
        assert_synced(&calls, &file, write, response_time(&calls, &cluster.client_host().address, write));
    }
    let sequential_syncs = find_syncs(&calls, &file, &times).len();
    println!("{WRITES} sequential writes: {sequential_syncs} syncs");

    // With a slow disk, writes that arrive during a sync share the next one.
    let strace = attach(&cluster, 0, Some(VERY_SLOW_SYNCS));
    let times = write(&cluster, 0, CLIENTS, WRITES_PER_CLIENT);
    let calls = strace.stop();
    let parallel_syncs = find_syncs(&calls, &file, &times).len();
    let writes = times.len();
    println!("{writes} writes of {CLIENTS} parallel clients: {parallel_syncs} syncs");

    // The leader sometimes writes its own commands too.
    assert!(
        sequential_syncs <= WRITES + WRITES / 10,
        "more than one sync per write: {sequential_syncs} for {WRITES} writes"
    );
    assert!(
        parallel_syncs * 4 <= writes,
        "waiting writes do not share syncs: {parallel_syncs} for {writes} writes"
    );
}

#[test]
fn a_follower_syncs_before_it_confirms() {
    const WRITES: usize = 20;
    let cluster = start_controllers(3);
    // Each of the two followers is tested while the other follower is stopped.
    for offset in [1, 2] {
        let leader = cluster.leader();
        let follower = (leader + offset) % 3;
        let stopped = (leader + 3 - offset) % 3;
        // Without the third controller, every write needs this follower's confirmation. Its disk is slow, so
        // a confirmation that did not wait for the sync would arrive much earlier.
        let stopped_process = cluster.controller(stopped).expect("the controller is running");
        stopped_process.signal(Signal::SIGSTOP);
        let follower_strace = attach(&cluster, follower, Some(SLOW_SYNCS));
        let leader_strace = attach(&cluster, leader, None);
        let times = write(&cluster, leader, 1, WRITES);
        let leader_calls = leader_strace.stop();
        let follower_calls = follower_strace.stop();
        stopped_process.signal(Signal::SIGCONT);
        for &write in &times {
            let response = response_time(&leader_calls, &cluster.client_host().address, write);
            for (controller, calls) in [(leader, &leader_calls), (follower, &follower_calls)] {
                assert_synced(calls, &log_file(&cluster, controller), write, response);
            }
        }
        let file = log_file(&cluster, follower);
        println!(
            "{WRITES} writes: {} syncs of follower c{}",
            find_syncs(&follower_calls, &file, &times).len(),
            follower + 1
        );
    }
}

/// Controllers end their idle threads at any time.
#[test]
fn a_sync_is_recorded_although_another_thread_ends_meanwhile() {
    const PROGRAM: &str = "import os, sys, tempfile, threading
file = tempfile.TemporaryFile()
sys.stdin.read()
threading.Timer(0.2, int).start()
os.fdatasync(file)";
    let switch = Switch::new();
    let host = switch.add_host("c1", 11);
    let mut program = Command::new("python3").args(["-c", PROGRAM]).stdin(Stdio::piped()).spawn().unwrap();
    let strace = Strace::attach(&host, program.id(), Some("fdatasync:delay_enter=1000000"));
    // Waiting closes the program's input.
    assert!(program.wait().unwrap().success());
    let calls = strace.stop();
    assert!(calls.iter().any(|call| call.name == "fdatasync"), "{calls:#?}");
}
