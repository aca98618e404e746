//! Checks that reads and writes of the API are linearizable under faults: no acknowledged write is lost or
//! applied twice, and no read is stale.
//!
//! `WHARF_LINEAR_SECONDS` sets the duration of each scenario (default: 20), `WHARF_LINEAR_SEED` the seed of
//! the faults (default: 1), and `WHARF_HISTORY_DIR` the directory for exported histories (JSON lines).

use std::time::{Duration, Instant};
use wharf_identity::ClientContext;
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, Options, linear,
    linear::{Call, Client, Consistency, History, Nemesis, Operation, Outcome, Route, RunClock, Workload},
    read_number, wait_for,
};

/// Longest time from the end of the last fault to the next acknowledged write.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Injects faults while clients read and write. Afterwards, all controllers must accept writes again, and the
/// history must be linearizable.
fn run_scenario(name: &str, controllers: u8) {
    let seconds = read_number("WHARF_LINEAR_SECONDS").unwrap_or(20);
    let seed = read_number("WHARF_LINEAR_SEED").unwrap_or(1);
    println!("{name}: WHARF_LINEAR_SEED={seed} WHARF_LINEAR_SECONDS={seconds}");
    let mut cluster = Cluster::start_with(Options { controllers, agents: 0, ..Options::default() });
    let mut nemesis = Nemesis::new(seed, usize::from(controllers));
    let workload = Workload::start(&cluster, name);
    let clock = workload.clock();
    let deadline = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < deadline {
        nemesis.wait_between_faults();
        let leader = cluster.find_leader("2s");
        let start = clock.now();
        let faults = nemesis.inject_fault(&mut cluster, leader);
        let from = Duration::from_nanos(start);
        let to = Duration::from_nanos(clock.now());
        println!("{name}: {:.1} s to {:.1} s: {faults}", from.as_secs_f32(), to.as_secs_f32());
    }
    let end_of_faults = clock.now();
    let controller_count = usize::from(controllers);
    wait_for("a write through every controller", 90, || {
        (workload.writing_controllers_since(end_of_faults).len() == controller_count).then_some(())
    });
    let history = workload.finish();
    let path = history.export_as(name);
    println!("{name}: {}; in {}", history.summary(), path.display());
    let recovery = history.recovery_times(end_of_faults);
    let first = recovery.values().min().copied().expect("every controller has accepted a write");
    println!(
        "{name}: longest time without an acknowledged write {:.2} s; first acknowledged write \
         {:.2} s after the last fault, for each controller: {recovery:.2?}",
        history.longest_gap().as_secs_f32(),
        first.as_secs_f32()
    );
    assert_linearizable(&history, name);
    assert!(
        first <= MAX_RECOVERY_TIME,
        "{name}: no write was acknowledged for {first:.2?} after the last fault"
    );
}

fn assert_linearizable(history: &History, name: &str) {
    if let Err(error) = linear::check_history(history) {
        panic!("{name}: {error}");
    }
}

#[test]
fn three_controllers_are_linearizable_under_faults() {
    run_scenario("three", 3);
}

#[test]
fn five_controllers_are_linearizable_under_faults() {
    run_scenario("five", 5);
}

/// Records sequential reads and writes.
struct SequentialClient {
    clock: RunClock,
    context: ClientContext,
    operations: Vec<Operation>,
}

impl SequentialClient {
    /// Sends `call` to a controller and records the outcome.
    async fn call(&mut self, controller: usize, call: Call, reading: Consistency) -> Outcome {
        let client = controller as u64;
        let mut connection = Client::new(&self.context, Route::Pinned(controller));
        let start = self.clock.now();
        let (outcome, controller) = connection.call("sequential", call, reading).await;
        let end = self.clock.now();
        let key = "sequential".to_owned();
        self.operations.push(Operation { client, key, call, start, end, outcome, controller });
        outcome
    }
}

/// Shows that the check can fail on a real cluster. A previous leader without a connection to the other
/// controllers returns an old value for a stale read, which the check finds. It does not respond to a
/// linearizable read.
#[test]
fn a_stale_read_from_a_previous_leader_is_found() {
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 0, ..Options::default() });
    let previous_leader = cluster.leader();
    let other = (previous_leader + 1) % 3;
    let context = linear::admin_context(&cluster);
    let mut before = SequentialClient { clock: RunClock::start(), context, operations: Vec::new() };
    let (before, written) = cluster
        .client_host()
        .spawn(async move {
            let written =
                before.call(previous_leader, Call::Write { value: 1 }, Consistency::Linearizable).await;
            (before, written)
        })
        .join()
        .expect("the client failed");
    assert!(matches!(written, Outcome::Done { .. }), "{written:?}");

    cluster.drop_peer_packets(previous_leader, Direction::Both, ALL_PACKETS);
    let mut after = before;
    let after = cluster
        .client_host()
        .spawn(async move {
            // There is no response until a new leader is elected. A write without a response may still be
            // applied later, so each attempt has another value.
            let mut value = 2;
            let deadline = Instant::now() + Duration::from_secs(60);
            loop {
                let outcome = after.call(other, Call::Write { value }, Consistency::Linearizable).await;
                if matches!(outcome, Outcome::Done { .. }) {
                    break;
                }
                assert!(Instant::now() < deadline, "the other two controllers have not elected a leader");
                value += 1;
            }
            let linearizable_read = after.call(previous_leader, Call::Read, Consistency::Linearizable).await;
            assert_eq!(linearizable_read, Outcome::Failed, "a disconnected controller has responded");
            after
        })
        .join()
        .expect("the client failed");
    assert_linearizable(&History::new(after.operations.clone()), "without stale reads");

    let mut stale = after;
    let stale = cluster
        .client_host()
        .spawn(async move {
            let stale_read = stale.call(previous_leader, Call::Read, Consistency::Stale).await;
            assert!(
                matches!(stale_read, Outcome::Read { value: Some(1), .. }),
                "not the old value: {stale_read:?}"
            );
            stale
        })
        .join()
        .expect("the client failed");
    let error =
        linear::check_history(&History::new(stale.operations)).expect_err("a stale read is not linearizable");
    assert!(error.contains("register sequential is not linearizable"), "{error}");
}

/// The leader and a follower cannot reach each other, but both reach the third controller. Writes continue,
/// because the third controller does not vote for the follower while it receives messages from the leader.
#[test]
fn writes_continue_with_one_broken_connection() {
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 0, ..Options::default() });
    let leader = cluster.leader();
    let disconnected = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.disconnect_controllers(leader, disconnected);
    let workload = Workload::start(&cluster, "link");
    let clock = workload.clock();
    for _ in 0..5 {
        // Leave enough time for an election, which would interrupt the writes.
        std::thread::sleep(Duration::from_secs(2));
        let start = clock.now();
        wait_for("a write through the leader and the third", 60, || {
            let controllers = workload.writing_controllers_since(start);
            (controllers.contains(&leader) && controllers.contains(&third)).then_some(())
        });
    }
    cluster.reconnect_controllers();
    let start = clock.now();
    wait_for("a write through every controller", 60, || {
        (workload.writing_controllers_since(start).len() == 3).then_some(())
    });
    let history = workload.finish();
    let gap = history.longest_gap();
    println!("link: {}; longest time without an acknowledged write {gap:.2?}", history.summary());
    assert_linearizable(&history, "link");
}
