//! The proxy for routes, compared with nginx, HAProxy and Caddy. All run on the same node, have the same
//! 1,000 routes and the same kind of key, and pass requests to the same task. Clients, proxy and task share
//! the processors of this machine.

mod clients;
mod peers;

use crate::{
    report::{Report, Spread},
    usage::cpu_time,
};
use clap::Args;
use clients::{Measurement, count_handshakes, count_requests, measure_memory};
use peers::{Peers, ROUTES};
use std::collections::BTreeMap;
use wharf_tests::{Cluster, Options};

/// Variable that makes OpenSSL use its defaults. A machine's settings may choose a slower key exchange than
/// browsers do.
const OPENSSL_DEFAULTS: [(&str, &str); 1] = [("OPENSSL_CONF", "/dev/null")];

/// Options of the benchmark.
#[derive(Args, Debug)]
pub struct ProxyArgs {
    /// Seconds of each measurement
    #[arg(long, default_value = "5")]
    seconds: u32,
    /// Number of measurements for each figure
    #[arg(long, default_value = "3")]
    rounds: u32,
    /// Leave out the measurements of memory, which take minutes
    #[arg(long)]
    no_memory: bool,
}

/// Proxy that is measured.
pub struct Candidate {
    name: &'static str,
    /// Ports without and with TLS.
    ports: [u16; 2],
    pids: Vec<u32>,
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &ProxyArgs, report: &mut Report) -> anyhow::Result<()> {
    let controller_args = ["--missed-heartbeats", "600"].map(str::to_owned).into();
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, controller_args, ..Options::realistic() });
    let mut peers = Peers::prepare(&cluster, &start_task(&cluster)?)?;
    cluster.run_ok(&["certificate", "add", "--cert", &cluster.path("site.pem")]);
    cluster.run_ok(&["proxy", "set", "--access-log", "off"]);
    cluster.wait_for_route(0, "https://h0.site.test/", &["--cacert", &cluster.path("site.pem")]);
    // Memory comes first, and each kind of connection gets new processes, because programs keep what they
    // once needed.
    let kinds = [(false, "MiB with 3,000 idle connections"), (true, "MiB with 3,000 idle TLS connections")];
    if !args.no_memory {
        for (is_tls, what) in kinds {
            let candidates = peers.restart(&cluster)?;
            let sizes = candidates
                .iter()
                .map(|candidate| Ok((candidate.name, vec![measure_memory(&cluster, candidate, is_tls)?])));
            print_row(report, what, sizes.collect::<anyhow::Result<_>>()?);
        }
    }
    let candidates = peers.restart(&cluster)?;
    let mut compare = |what: &str, run: &dyn Fn(&Candidate) -> anyhow::Result<Measurement>| {
        let mut rows: BTreeMap<&str, BTreeMap<&str, Vec<f64>>> = BTreeMap::new();
        for candidate in (0..args.rounds).flat_map(|_| &candidates) {
            let before = cpu_time(&candidate.pids);
            let Measurement { count, seconds, p99 } = run(candidate)?;
            let cost = cpu_time(&candidate.pids).saturating_sub(before).as_secs_f64() * 1e6 / count;
            let values = [
                ("per second", Some(count / seconds)),
                ("99th percentile in ms", p99),
                ("µs of the proxy's CPU for each", Some(cost)),
            ];
            for (unit, value) in values.into_iter().filter_map(|(unit, value)| Some((unit, value?))) {
                rows.entry(unit).or_default().entry(candidate.name).or_default().push(value);
            }
        }
        rows.into_iter().for_each(|(unit, values)| print_row(report, &format!("{what}, {unit}"), values));
        anyhow::Ok(())
    };
    compare("requests", &|candidate| count_requests(&cluster, candidate, false, args.seconds))?;
    compare("requests with TLS", &|candidate| count_requests(&cluster, candidate, true, args.seconds))?;
    compare("new TLS connections", &|candidate| count_handshakes(&cluster, candidate, args.seconds))?;
    // This is the default. The peers still write no log.
    cluster.run_ok(&["proxy", "set", "--access-log", "all"]);
    compare("requests, with Wharf's default access log and none in the peers", &|candidate| {
        count_requests(&cluster, candidate, false, args.seconds)
    })
}

/// Starts nginx as the task behind all routes, and returns its address.
fn start_task(cluster: &Cluster) -> anyhow::Result<String> {
    let settings = "daemon off; user root; pid /tmp/pid; error_log stderr; worker_rlimit_nofile 16000; events { worker_connections 15000; } \
        http { access_log off; keepalive_requests 100000000; client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp; \
        uwsgi_temp_path /tmp; scgi_temp_path /tmp; server { listen 80; return 200 'hello from $server_addr'; } }";
    let image = cluster.import_server("web");
    let file = cluster.write_file("task.conf", settings);
    let routes: String = (0..ROUTES)
        .map(|index| format!("      traefik.http.routers.r{index}.rule: Host(`h{index}.site.test`)\n"))
        .collect();
    // The routes serve HTTP and HTTPS, so that both can be measured.
    cluster.run_ok(&["proxy", "set", "--default-scheme", "http"]);
    cluster.apply(&format!(
        "name: site\nservices:\n  web:\n    image: {image}\n    command: [nginx, -e, stderr, -c, /task.conf]\n    \
         volumes: [{file}:/task.conf:ro]\n    labels:\n{routes}"
    ));
    let answer = cluster.wait_for_route(0, "http://h0.site.test/", &[]);
    answer
        .strip_prefix("hello from ")
        .map(str::to_owned)
        .ok_or_else(|| anyhow::anyhow!("the task answers {answer:?}"))
}

/// Prints the median of each candidate, and Wharf's ratio to it.
fn print_row(report: &mut Report, what: &str, values: BTreeMap<&str, Vec<f64>>) {
    let spreads: BTreeMap<&str, Spread> =
        values.into_iter().map(|(name, values)| (name, Spread::of(values))).collect();
    let own = spreads.get("Wharf").map_or(f64::NAN, |spread| spread.median);
    let others = spreads.iter().filter(|(name, _)| **name != "Wharf");
    let others: Vec<String> = others
        .map(|(name, spread)| format!("{name} {:.1} ({:.2})", spread.median, own / spread.median))
        .collect();
    println!("{what}: Wharf {own:.1}; {}", others.join(", "));
    report.add(what, &spreads);
}
