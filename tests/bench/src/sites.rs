//! Time of requests in a cluster with two sites. `a1` and `a2` are in one, with the controller and the
//! clients, and `a3` and `a4` in the other. Each request opens a connection, and begins at `a1`.

use crate::report::Report;
use anyhow::Context;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, DistantSite, Host, Options, fetch, import_hello, stack, wait_until};

const ROUND_TRIP: Duration = Duration::from_millis(30);
/// Number of requests for each way. It is a multiple of each number of replicas.
const REQUESTS: usize = 60;
const DISTANT_NODES: [&str; 2] = ["a3", "a4"];

/// Runs the benchmark and prints the results.
pub fn measure(report: &mut Report) -> anyhow::Result<()> {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 4, ..Options::default() });
    let image = import_hello(&cluster, "1");
    for (node, site) in [("a1", "east"), ("a2", "east"), ("a3", "west"), ("a4", "west")] {
        cluster.run_line(&format!("node label {node} wharf.site={site}"));
    }
    cluster.apply(&stack::sites(&image, &image, "cluster"));
    let client = cluster.agent_host(0).enter_task(&cluster.wait_for_running("geo/client", 1, 60)[0]);
    let _west = DistantSite::start(&[cluster.agent_host(2), cluster.agent_host(3)], ROUND_TRIP);

    measure_ways(&cluster, &client, "cluster", &["a1", "a2", "a3", "a4"], report)?;
    cluster.apply(&stack::sites(&image, &image, "near"));
    measure_ways(&cluster, &client, "near, a replica on the node", &["a1"], report)?;
    cluster.run_line("node label a1 web=no");
    measure_ways(&cluster, &client, "near, a replica in the site", &["a2"], report)?;
    cluster.run_line("node label a2 web=no");
    measure_ways(&cluster, &client, "near, no replica in the site", &DISTANT_NODES, report)
}

/// Measures each way to a service, as soon as it leads to the tasks on `nodes`.
fn measure_ways(
    cluster: &Cluster,
    client: &Host,
    case: &str,
    nodes: &[&str],
    report: &mut Report,
) -> anyhow::Result<()> {
    let expected: BTreeSet<String> = nodes.iter().map(ToString::to_string).collect();
    let ways = [
        ("virtual IP", client, Some("web")),
        ("name", client, Some("direct")),
        ("route", cluster.client_host(), None),
    ];
    for (way, host, name) in ways {
        let list_addresses = || match name {
            Some(name) => Vec::from_iter(cluster.resolve_name("geo/client.1", name)),
            None => vec![cluster.agent_host(0).address.clone()],
        };
        let list_nodes = || -> Option<BTreeSet<String>> {
            let answers = send_requests(host, &list_addresses(), 8).ok()?;
            Some(answers.into_iter().map(|(node, _)| node).collect())
        };
        let what = format!("the {way} leads to {nodes:?}");
        wait_until(&what, 60, list_nodes, |found| found.as_ref() == Some(&expected));

        let answers = send_requests(host, &list_addresses(), REQUESTS)?;
        let total: Duration = answers.iter().map(|(_, time)| *time).sum();
        let millis = total.as_secs_f64() * 1000.0 / REQUESTS as f64;
        let distant = answers.iter().filter(|(node, _)| DISTANT_NODES.contains(&node.as_str())).count();
        let percent = distant * 100 / REQUESTS;
        println!("{case}, {way}: mean {millis:.1} ms, {percent} % of {REQUESTS} requests in the other site");
        report.add(&format!("{case}, {way}: mean (ms)"), &millis);
        report.add(&format!("{case}, {way}: requests in the other site (%)"), &percent);
    }
    Ok(())
}

/// Sends requests to port 80 of the addresses in turn. Returns the node and the time of each response.
fn send_requests(host: &Host, addresses: &[String], count: usize) -> anyhow::Result<Vec<(String, Duration)>> {
    anyhow::ensure!(!addresses.is_empty(), "the name has no address");
    let send = |address: &String| -> anyhow::Result<(String, Duration)> {
        let start = Instant::now();
        let body =
            fetch(host, &format!("{address}:80")).with_context(|| format!("{address} does not answer"))?;
        Ok((body.split(' ').next().unwrap_or_default().to_owned(), start.elapsed()))
    };
    addresses.iter().cycle().take(count).map(send).collect()
}
