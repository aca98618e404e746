//! Kills the client, the agents and the leader at each step of a point and of a return.

use super::{
    ALL_ENTRIES,
    wiki::{BTRFS, EXT4, Layout, RETURN, Setup, Wiki},
};
use nix::sys::signal::Signal;
use std::{
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Process, wait_for};

const UPDATE_STEPS: [&str; 4] = ["preparing", "stopping", "taking", "starting"];
const RETURN_STEPS: [&str; 5] = ["preparing", "stopping", "taking", "replacing", "starting"];
/// The last one is the part of "starting" in which the new version runs.
const FAILING_STEPS: [&str; 4] = ["preparing", "stopping", "taking", "migrating"];
/// An automatic return stops the tasks while it prepares, so its step "stopping" can be too short to see.
const AUTOMATIC_STEPS: [&str; 4] = ["preparing", "taking", "replacing", "starting"];
/// Time for which one agent runs.
const TURN: Duration = Duration::from_millis(50);
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

fn start_wiki(controllers: u8, has_health_check: bool) -> Wiki {
    Wiki::start(Setup {
        controllers,
        formats: [EXT4, BTRFS],
        layout: Layout::Apart,
        entries: ALL_ENTRIES,
        has_health_check,
    })
}

fn signal_agent(cluster: &Cluster, index: usize, signal: Signal) {
    cluster.agent(index).expect("the agent runs").signal(signal);
}

/// Lets both agents continue, also after a failure.
struct Turns<'a>(&'a mut Wiki);

impl Drop for Turns<'_> {
    fn drop(&mut self) {
        (0..2)
            .filter_map(|index| self.0.cluster.agent(index))
            .for_each(|agent| agent.signal(Signal::SIGCONT));
    }
}

/// Starts a client, and calls `act` at each of these steps. Returns the client at the last one.
///
/// Each step needs both nodes. Their agents run in turns, and the step is read between the turns, so none can
/// pass unseen. Usually one node has done its part by then, and the other has not.
fn follow_steps(wiki: &mut Wiki, line: &str, steps: &[&str], act: impl Fn(&mut Cluster)) -> Process {
    let turns = Turns(wiki);
    let wiki = &mut *turns.0;
    let log = wiki.cluster.write_file("client.log", "");
    (0..2).for_each(|index| signal_agent(&wiki.cluster, index, Signal::SIGSTOP));
    let command = wiki.cluster.client_command(&Vec::from_iter(line.split(' ')));
    let mut client = Process::spawn(command, Path::new(&log));
    let (mut agent, mut last) = (0, "");
    for expected in steps {
        let start = Instant::now();
        loop {
            agent = 1 - agent;
            signal_agent(&wiki.cluster, agent, Signal::SIGCONT);
            sleep(TURN);
            signal_agent(&wiki.cluster, agent, Signal::SIGSTOP);
            let release = wiki.read_last_release();
            let step = release["point"]["step"].as_str().unwrap_or_default();
            let awaits_migration = *expected == "migrating" && step == "starting";
            if step == *expected || (awaits_migration && !wiki.ledger.lock().starts.is_empty()) {
                break;
            }
            let may_come = (awaits_migration || [last, "", "stopping"].contains(&step))
                && start.elapsed() < STEP_TIMEOUT;
            assert!(
                may_come && !client.has_exited(),
                "{expected} does not follow {last}: {release}\n{}",
                client.output()
            );
        }
        eprintln!("{line}: {expected} after {:?}", start.elapsed());
        act(&mut wiki.cluster);
        last = if *expected == "migrating" { "starting" } else { *expected };
    }
    client
}

/// Has `kill` strike at each step of an update that fails, of its automatic return, and of a user's return.
fn check_kills(wiki: &mut Wiki, kill: fn(&mut Cluster)) {
    let (line, steps) = (wiki.format_apply(2), [FAILING_STEPS, AUTOMATIC_STEPS].concat());
    let mut client = follow_steps(wiki, &line, &steps, kill);
    let code = wait_for("the client ends", 90, || client.exit_code());
    assert_eq!(code, 1, "{}", client.output());
    wiki.expect_automatic_return(&client.output());

    wiki.update();
    let mut client = follow_steps(wiki, RETURN, &RETURN_STEPS, kill);
    let code = wait_for("the client ends", 90, || client.exit_code());
    assert_eq!(code, 0, "{}", client.output());
    wiki.expect_return(1);
    wiki.return_to(3);
}

#[test]
fn the_leader_is_killed_at_each_step() {
    check_kills(&mut start_wiki(3, /* has_health_check */ true), |cluster| {
        let leader = cluster.leader();
        cluster.kill_controller(leader);
        cluster.start_controller(leader);
    });
}

#[test]
fn the_agents_and_the_client_are_killed_at_each_step() {
    let mut wiki = start_wiki(1, /* has_health_check */ false);
    check_kills(&mut wiki, |cluster| {
        for index in 0..2 {
            cluster.kill_agent(index);
            cluster.start_agent(index);
            signal_agent(cluster, index, Signal::SIGSTOP);
        }
    });

    let kill_client = |wiki: &mut Wiki, line: &str, steps: &[&str]| {
        follow_steps(wiki, line, steps, |_| {}).kill();
        wiki.wait_for_release();
    };
    for count in 1..=RETURN_STEPS.len() {
        kill_client(&mut wiki, RETURN, &RETURN_STEPS[..count]);
        wiki.expect_return(1);
        if let Some(steps) = UPDATE_STEPS.get(..count) {
            let line = wiki.begin_update();
            kill_client(&mut wiki, &line, steps);
            wiki.expect_update();
        }
    }
}
