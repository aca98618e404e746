//! Measures how many GPUs the scheduler gives out for Alibaba's trace "openb":
//! `cargo run --release -p wharf-leader --example openb -- NODES.csv PODS.csv [SEEDS]`.
//!
//! The method follows Weng et al., "Beware of Fragmentation" (USENIX ATC 2023). The pods are shuffled.
//! Random ones are repeated or left out until they want 130 % of the GPUs. They come one by one and never
//! leave, and a pod without a node is dropped. Each pod is a stack with default settings, so the scheduler
//! knows only the pods that have come.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fs,
    num::NonZero,
    process::{self, ExitCode},
    thread,
    time::Instant,
};
use wharf_leader::{
    orchestrator::{Limits, ReconcileQueue, reconcile},
    scheduler::schedule,
};
use wharf_model::{
    Comparison, Constraint, DeviceRequest, NodeDescription, NodeDevice, NodeProperty, NodeState, ServiceSpec,
    StackSpec, WHOLE_DEVICE, ids::Timestamp, level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::State,
};

const NOW: Timestamp = Timestamp(1_000);
/// Label of the nodes with the model of their GPUs.
const MODEL_LABEL: &str = "gpu";
/// GPUs that all pods want together, in percent of the cluster's.
const WANTED_PERCENT: u64 = 130;

/// Result of reading the input. Errors are only printed.
type Input<T> = Result<T, Box<dyn Error>>;
/// Line of a CSV file, by the names of the columns.
type Row = BTreeMap<String, String>;

fn main() -> ExitCode {
    let Err(error) = compare(&Vec::from_iter(env::args().skip(1))) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

fn compare(arguments: &[String]) -> Input<()> {
    let (nodes, pods, seeds): (_, _, NonZero<u32>) = match arguments {
        [nodes, pods] => (nodes, pods, "10".parse()?),
        [nodes, pods, seeds] => (nodes, pods, seeds.parse()?),
        _ => return Err("usage: openb NODES.csv[.gz] PODS.csv[.gz] [NUMBER OF SEEDS]".into()),
    };
    let nodes = read_rows(nodes, create_node)?;
    let models: BTreeSet<&String> = nodes.iter().filter_map(|node| node.labels.get(MODEL_LABEL)).collect();
    let pods = read_rows(pods, |row| create_pod(row, &models))?;
    let capacity = nodes.iter().map(|node| node.devices.len() as u64).sum::<u64>() * u64::from(WHOLE_DEVICE);
    if capacity == 0 || pods.iter().all(|pod| measure_wish(pod) == 0) {
        return Err("the nodes have no GPUs, or the pods want none".into());
    }
    println!("{} nodes, {} GPUs, {} pods", nodes.len(), capacity / u64::from(WHOLE_DEVICE), pods.len());
    let run = |seed: u32| {
        let start = Instant::now();
        let [full, end] = place_pods(&nodes, &choose_pods(&pods, capacity, seed), capacity);
        println!(
            "seed {seed}: {full:.2} % given out at 100 % wanted, {end:.2} % at {WANTED_PERCENT} % ({:.0?})",
            start.elapsed()
        );
        [full, end]
    };
    let mut results: Vec<[f64; 2]> = Vec::new();
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    for seeds in Vec::from_iter(1..=seeds.get()).chunks(threads) {
        thread::scope(|scope| {
            let run = &run;
            let runs = Vec::from_iter(seeds.iter().map(|seed| scope.spawn(move || run(*seed))));
            results.extend(runs.into_iter().map(|run| run.join().expect("the run ends")));
        });
    }
    let mean =
        |index: usize| results.iter().map(|result| result[index]).sum::<f64>() / f64::from(seeds.get());
    println!("mean: {:.2} % given out at 100 % wanted, {:.2} % at {WANTED_PERCENT} %", mean(0), mean(1));
    Ok(())
}

/// Reads a CSV file without quotes, and converts each line.
fn read_rows<T>(path: &str, convert: impl Fn(&Row) -> Input<T>) -> Input<Vec<T>> {
    let text = read_text(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let mut lines = text.lines().zip(1_u64..).filter(|(line, _)| !line.is_empty());
    let columns = lines.next().map_or("", |(line, _)| line);
    let mut rows = Vec::new();
    for (line, number) in lines {
        let row: Row =
            columns.split(',').map(str::to_owned).zip(line.split(',').map(str::to_owned)).collect();
        rows.push(convert(&row).map_err(|error| format!("{path}:{number}: {error}"))?);
    }
    Ok(rows)
}

fn read_text(path: &str) -> Input<String> {
    if !path.ends_with(".gz") {
        return Ok(fs::read_to_string(path)?);
    }
    let output = process::Command::new("gzip").args(["-dc", "--", path]).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn read_number(row: &Row, column: &str) -> Input<u32> {
    row.get(column)
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| format!("{column} is not a number").into())
}

fn create_node(row: &Row) -> Input<NodeDescription> {
    let create_gpu =
        |number| NodeDevice { name: format!("nvidia.com/gpu={number}"), aliases: Vec::new(), tasks: 1 };
    Ok(NodeDescription {
        hostname: row.get("sn").ok_or("sn is missing")?.clone(),
        nano_cpus: u64::from(read_number(row, "cpu_milli")?) * 1_000_000,
        memory: u64::from(read_number(row, "memory_mib")?) << 20,
        devices: (0..read_number(row, "gpu")?).map(create_gpu).collect(),
        labels: [(MODEL_LABEL.to_owned(), row.get("model").cloned().unwrap_or_default())].into(),
        ..NodeDescription::default()
    })
}

fn create_pod(row: &Row, models: &BTreeSet<&String>) -> Input<ServiceSpec> {
    let mut spec = ServiceSpec::default();
    let template = &mut spec.template;
    "pod".clone_into(&mut template.container.image);
    template.resources.reservations.nano_cpus = u64::from(read_number(row, "cpu_milli")?) * 1_000_000;
    template.resources.reservations.memory = u64::from(read_number(row, "memory_mib")?) << 20;
    let count = read_number(row, "num_gpu")?;
    let share = u16::try_from(read_number(row, "gpu_milli")?)?;
    if count == 0 || share == 0 {
        return Ok(spec);
    }
    let request = DeviceRequest::Any { kind: "gpu".to_owned(), count: Some(count) };
    template.container.devices.requests.push(request.with_share(share));
    // The column lists the models that the pod accepts. Constraints have no "or", so they exclude the other
    // ones.
    if let Some(accepted) = row.get("gpu_spec").filter(|accepted| !accepted.is_empty()) {
        let others = models.iter().filter(|model| accepted.split('|').all(|name| name != model.as_str()));
        template.placement.constraints.extend(others.map(|model| Constraint {
            key: NodeProperty::EngineLabel(MODEL_LABEL.to_owned()),
            comparison: Comparison::NotEqual,
            value: (*model).clone(),
        }));
    }
    Ok(spec)
}

/// Returns the thousandths of GPUs that a pod wants.
fn measure_wish(pod: &ServiceSpec) -> u64 {
    let requests = pod.template.container.devices.requests.iter();
    requests.map(|request| u64::from(request.count().unwrap_or(0)) * u64::from(request.share())).sum()
}

/// Returns the pods of one run, in the order of their arrival.
fn choose_pods(pods: &[ServiceSpec], capacity: u64, seed: u32) -> Vec<&ServiceSpec> {
    let mut random = Random(seed.into());
    let mut chosen = Vec::from_iter(pods);
    for last in (1..chosen.len()).rev() {
        chosen.swap(last, random.choose_below(last + 1));
    }
    let mut wanted = pods.iter().map(measure_wish).sum::<u64>();
    let target = capacity * WANTED_PERCENT / 100;
    if wanted > target {
        while wanted > target {
            let position = random.choose_below(chosen.len());
            wanted -= measure_wish(chosen.remove(position));
        }
        return chosen;
    }
    loop {
        let pod = &pods[random.choose_below(pods.len())];
        wanted += measure_wish(pod);
        if wanted > target {
            return chosen;
        }
        chosen.push(pod);
    }
}

/// Returns the percentages of the GPUs that are given out when the pods have wanted all of them, and at the
/// end.
fn place_pods(nodes: &[NodeDescription], pods: &[&ServiceSpec], capacity: u64) -> [f64; 2] {
    let mut cluster = Cluster::new(nodes);
    let mut wanted = 0;
    let mut given_when_full = None;
    for (number, pod) in pods.iter().enumerate() {
        cluster.offer_pod(format!("pod-{number}"), pod);
        wanted += measure_wish(pod);
        if wanted >= capacity && given_when_full.is_none() {
            given_when_full = Some(cluster.measure_given());
        }
    }
    let given = cluster.measure_given();
    [given_when_full.unwrap_or(given), given].map(|given| given as f64 * 100.0 / capacity as f64)
}

/// State machine with the orchestrators and the scheduler of a leader.
#[derive(Default)]
struct Cluster {
    state: State,
    queue: ReconcileQueue,
}

impl Cluster {
    fn new(nodes: &[NodeDescription]) -> Self {
        let mut cluster = Cluster::default();
        cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
        for node in nodes {
            cluster.execute(Command::RegisterNode { description: node.clone() });
        }
        let nodes = cluster.state.nodes().map(|node| (node.id, NodeState::Ready, String::new())).collect();
        cluster.execute(Command::SetNodeStates { nodes });
        cluster
    }

    /// Applies the stack of a pod, and removes it again if its task finds no node.
    fn offer_pod(&mut self, name: String, pod: &ServiceSpec) {
        let services = [("pod".to_owned(), pod.clone())].into();
        let spec = StackSpec { name: name.clone(), services, ..StackSpec::default() };
        self.execute(Command::ApplyStack { spec, expected_version: None });
        self.orchestrate();
        schedule(&self.state, self.state.now())
            .commands()
            .into_iter()
            .for_each(|command| self.execute(command));
        if self.state.unplaced_groups().next().is_some() {
            self.execute(Command::RemoveStack { stack: name });
            self.orchestrate();
        }
    }

    fn orchestrate(&mut self) {
        loop {
            let scope = self.queue.take_scope(&self.state, NOW);
            let commands = reconcile(&self.state, &scope, NOW, &Limits::default()).commands;
            if commands.is_empty() {
                return;
            }
            commands.into_iter().for_each(|command| self.execute(command));
        }
    }

    fn execute(&mut self, command: Command) {
        let (outcome, events) =
            self.state.execute(&Envelope { at: NOW, request: None, command, audit: None });
        outcome.expect("the command is accepted");
        events.iter().for_each(|event| self.queue.add_event(&self.state, event));
    }

    /// Returns the thousandths of GPUs that the state machine has given to tasks.
    fn measure_given(&self) -> u64 {
        self.state.loads().flat_map(|(_, load)| load.device_use()).map(|(_, used)| used).sum()
    }
}

/// Generator of pseudo-random numbers (`SplitMix64`), so that a seed means the same in every version.
struct Random(u64);

impl Random {
    fn choose_below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }
}
