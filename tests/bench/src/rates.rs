//! Writes and reads per second, compared with etcd.

use crate::{
    clusters::Target,
    connection::{Connection, Operation},
    controllers::Controllers,
    etcd::Etcd,
    fsync,
    load::{self, Load, LoadResult},
    report::{Report, Spread},
};
use clap::Args;
use serde_json::json;
use std::{collections::BTreeMap, path::Path, time::Duration};

/// Arguments of `writes` and `reads`.
#[derive(Args, Debug)]
pub struct RateArgs {
    /// Number of rounds. Each measures all cases with Wharf and etcd in turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,

    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,

    /// Time before each measurement in seconds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=3600))]
    warm_up: u64,

    /// Number of connections that 256 clients share
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(3..=256))]
    connections: u16,

    /// Do not measure etcd
    #[arg(long)]
    alone: bool,

    /// Measure only cases with this number of clients
    #[arg(long)]
    clients: Option<usize>,

    /// Measure only cases that call all controllers, or only the leader
    #[arg(long, value_enum)]
    only: Option<Only>,
}

/// Value of `--only`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Only {
    Leader,
    All,
}

/// Measured case: numbers of clients and connections, and the members that they call.
#[derive(Clone, Copy, Debug)]
struct Case {
    clients: usize,
    connections: usize,
    target: Target,
}

const MAX_CLIENTS: usize = 256;
const WHARF: &str = "wharf";
const ETCD: &str = "etcd";
const ETCD_WITHOUT_TLS: &str = "etcd without TLS";

/// Measures writes per second.
pub async fn writes(args: &RateArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    rates(args, Operation::Write, dir, report).await
}

/// Measures linearizable reads per second.
pub async fn reads(args: &RateArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    rates(args, Operation::Read, dir, report).await
}

/// Measures all cases with Wharf and etcd in turn, and reports the medians.
async fn rates(args: &RateArgs, operation: Operation, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    fsync::measure(dir, report)?;
    let many = usize::from(args.connections);
    let cases: Vec<Case> = [
        Case { clients: 1, connections: 1, target: Target::Leader },
        Case { clients: MAX_CLIENTS, connections: many, target: Target::Leader },
        Case { clients: MAX_CLIENTS, connections: many, target: Target::All },
    ]
    .into_iter()
    .filter(|case| args.clients.is_none_or(|clients| clients == case.clients))
    .filter(|case| match args.only {
        None => true,
        Some(Only::Leader) => case.target == Target::Leader,
        Some(Only::All) => case.target == Target::All,
    })
    .collect();
    let wharf = Controllers::start(dir).await?;
    // Each client writes and reads a label of its own node.
    wharf.add_nodes(MAX_CLIENTS).await?;
    let etcd = if args.alone { None } else { Some(Etcd::start(dir, true).await?) };
    let mut results = Results { args, operation, all: BTreeMap::new() };
    for round in 0..args.rounds {
        for (number, case) in cases.iter().enumerate() {
            let connections = wharf.connections(case.target, case.connections).await?;
            results.measure(round, number, *case, WHARF, &connections, &wharf.pids()).await?;
            if let Some(etcd) = &etcd {
                let connections = etcd.connections(case.target, case.connections).await?;
                results.measure(round, number, *case, ETCD, &connections, &etcd.pids()).await?;
            }
        }
    }
    if etcd.is_some() {
        // etcd without TLS is measured in only one round, after the cluster with TLS has stopped.
        drop(etcd);
        let etcd = Etcd::start(dir, false).await?;
        for (number, case) in cases.iter().enumerate() {
            let connections = etcd.connections(case.target, case.connections).await?;
            results.measure(0, number, *case, ETCD_WITHOUT_TLS, &connections, &etcd.pids()).await?;
        }
    }
    results.report_medians(&cases, report);
    Ok(())
}

struct Results<'a> {
    args: &'a RateArgs,
    operation: Operation,
    /// Results by case and system.
    all: BTreeMap<(usize, &'static str), Vec<LoadResult>>,
}

impl Results<'_> {
    /// Measures one case with one system. `number` is the index of the case, `pids` are the processes of the
    /// system.
    async fn measure(
        &mut self,
        round: u32,
        number: usize,
        case: Case,
        system: &'static str,
        connections: &[Connection],
        pids: &[u32],
    ) -> anyhow::Result<()> {
        if round == 0 && self.operation == Operation::Read {
            // Reads need an existing value.
            for client in 0..case.clients {
                let mut connection = connections[client % connections.len()].clone();
                connection.call(Operation::Write, client, 0).await?;
            }
        }
        let load = Load {
            operation: self.operation,
            clients: case.clients,
            warm_up: Duration::from_secs(self.args.warm_up),
            time: Duration::from_secs(self.args.seconds),
        };
        let result = load::run(connections, load, pids).await?;
        println!(
            "round {}, {}, {system}: {:.0}/s, p50 {} us, p99 {} us, max {} us; CPU time per operation: {:.0} us of \
             servers, {:.0} us of clients; {:.2} CPUs busy",
            round + 1,
            case.description(),
            result.rate,
            result.p50_us,
            result.p99_us,
            result.max_us,
            result.server_cpu_us,
            result.client_cpu_us,
            result.busy_cpus
        );
        self.all.entry((number, system)).or_default().push(result);
        Ok(())
    }

    /// Prints and records the medians and their ratio to etcd's.
    fn report_medians(&self, cases: &[Case], report: &mut Report) {
        let operation_name = match self.operation {
            Operation::Write => "committed writes",
            Operation::Read => "linearizable reads",
        };
        println!("\n{operation_name}, medians of {} rounds:", self.args.rounds);
        for (number, case) in cases.iter().enumerate() {
            let mut rates = BTreeMap::new();
            for system in [WHARF, ETCD, ETCD_WITHOUT_TLS] {
                let Some(rounds) = self.all.get(&(number, system)) else { continue };
                let rate = Spread::of(rounds.iter().map(|result| result.rate));
                let median = |pick: fn(&LoadResult) -> u64| {
                    let mut picked: Vec<u64> = rounds.iter().map(pick).collect();
                    picked.sort_unstable();
                    picked[(picked.len() - 1) / 2]
                };
                let p50 = median(|result| result.p50_us);
                let p99 = median(|result| result.p99_us);
                println!(
                    "  {}, {system}: {:.0}/s ({:.0} to {:.0}), p50 {p50} us, p99 {p99} us",
                    case.description(),
                    rate.median,
                    rate.min,
                    rate.max
                );
                let key = format!("{operation_name}, {}, {system}", case.description());
                report.add(&key, &json!({ "rate": rate, "p50_us": p50, "p99_us": p99, "rounds": rounds }));
                rates.insert(system, rate.median);
            }
            if let (Some(wharf_rate), Some(etcd_rate)) = (rates.get(WHARF), rates.get(ETCD)) {
                println!("  {}: {:.2} times etcd's rate", case.description(), wharf_rate / etcd_rate);
                report.add(
                    &format!("{operation_name}, {}, ratio to etcd", case.description()),
                    &(wharf_rate / etcd_rate),
                );
            }
        }
    }
}

impl Case {
    fn description(self) -> String {
        let plural = |number: usize| if number == 1 { "" } else { "s" };
        format!(
            "{} client{} on {} connection{} to {}",
            self.clients,
            plural(self.clients),
            self.connections,
            plural(self.connections),
            self.target.as_str()
        )
    }
}
