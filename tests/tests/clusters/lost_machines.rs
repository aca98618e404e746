//! Tests that the cluster notices a lost machine sooner than a stopped agent, with the default timings.

use nix::sys::signal::Signal;
use wharf_tests::{Cluster, Options, wait_for};

/// Waits until a node is down, and returns the seconds without a heartbeat that its status names.
fn wait_for_silence(cluster: &Cluster, name: &str) -> f64 {
    let find = || cluster.nodes().into_iter().find(|node| node.name == name && node.state == "down");
    let message = wait_for("the node is down", 60, find).message;
    let seconds = message
        .strip_prefix("its heartbeats have stopped (noticed after ")
        .and_then(|rest| rest.strip_suffix(" s)")?.parse().ok());
    seconds.unwrap_or_else(|| panic!("{message}"))
}

#[test]
fn an_unreachable_machine_is_down_sooner_than_a_stopped_agent() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    let signal_agent = |signal| cluster.agent(0).expect("the agent is running").signal(signal);
    signal_agent(Signal::SIGSTOP);
    let silence = wait_for_silence(&cluster, "a1");
    assert!(silence >= 5.0, "{silence}");
    signal_agent(Signal::SIGCONT);

    // A busy controller can be late, so one of several attempts is enough.
    let lose_machine = |_| {
        cluster.wait_until_nodes_are_ready();
        cluster.agent_host(0).disconnect();
        let silence = wait_for_silence(&cluster, "a1");
        cluster.agent_host(0).reconnect();
        assert!(silence >= 2.9, "{silence}");
        silence < 4.0
    };
    assert!((0..4).any(lose_machine), "the node was never down within 4 s");
}
