//! Measurements of the comparison with Nomad. Each begins with an empty cluster.

use super::{
    observer::{OBSERVER_HOST, Observer, Replica, UPDATED_PORT},
    system::{MACHINES, Request, System, Workload},
};
use crate::{
    node::mib,
    report::Spread,
    usage::{ProcessUsage, read_pss_kib},
};
use anyhow::{Result, ensure};
use clap::ValueEnum;
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    process::Stdio,
    thread::sleep,
    time::{Duration, Instant},
};

/// Pause before each measurement, in which the work of the previous step ends.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const IDLE_TIME: Duration = Duration::from_secs(15);
/// Longest time of an attempt while the leader is lost. Nomad would wait 20 seconds for a dead leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of times that a read is measured.
const READS: usize = 5;
/// Number of replicas while a machine is drained or lost.
const REPLICAS: usize = 12;

/// Description of a result with its unit, and its value.
pub type Figure = (&'static str, f64);

/// Measurements that share a cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Row {
    /// The empty cluster, a plan, and the start of 3 replicas and of 30 services
    Start,
    /// Scaling to 90 replicas, the idle cluster, lists, scaling down, and an update
    Scale,
    /// A drain, and an update of the same service
    Drain,
    /// A node loses its power
    NodeLoss,
    /// The leader loses its power
    LeaderLoss,
}

struct Trial<'a> {
    system: &'a dyn System,
    observer: Observer,
}

impl Row {
    /// Makes the measurements once.
    pub fn measure(self, system: &dyn System) -> Result<Vec<Figure>> {
        let host = system.add_host("observer", OBSERVER_HOST);
        let mut trial = Trial { system, observer: Observer::start(&host)? };
        match self {
            Row::Start => trial.measure_starts(),
            Row::Scale => trial.measure_scaling(),
            Row::Drain => trial.measure_drain(),
            Row::NodeLoss => trial.measure_node_loss(),
            Row::LeaderLoss => trial.measure_leader_loss(),
        }
    }
}

impl Trial<'_> {
    fn measure_starts(&mut self) -> Result<Vec<Figure>> {
        self.settle()?;
        let memory = read_memory(&self.list_processes()?)?;
        // Each node gets the image first.
        self.deploy(Workload::of(MACHINES))?;
        self.change(Request::Remove, 0)?;
        let plan = self.measure_read(Request::Plan(Workload::of(600)))?;
        let replicas = self.deploy(Workload::of(3))?;
        self.change(Request::Remove, 0)?;
        let services = self.deploy(Workload { services: 30, ..Workload::of(1) })?;
        Ok(vec![
            ("memory of the empty cluster (PSS), MiB", memory),
            ("plan 600 replicas, s", plan),
            ("a file with 3 replicas, until they run, s", replicas),
            ("a file with 30 services, s", services),
        ])
    }

    fn measure_scaling(&mut self) -> Result<Vec<Figure>> {
        let workload = Workload { parallelism: 10, ..Workload::of(3) };
        self.deploy(workload)?;
        let up = self.change(Request::Scale(90), 90)?;
        self.settle()?;
        let processes = self.list_processes()?;
        let before = ProcessUsage::read(&processes)?.cpu_time;
        sleep(IDLE_TIME);
        let share = (ProcessUsage::read(&processes)?.cpu_time - before).div_duration_f64(IDLE_TIME);
        let memory = read_memory(&processes)?;
        let tasks = self.measure_read(Request::ListTasks)?;
        let nodes = self.measure_read(Request::ListNodes)?;
        let down = self.change(Request::Scale(30), 30)?;
        let start = self.begin(Request::Apply(Workload { replicas: 30, port: UPDATED_PORT, ..workload }))?;
        let update = self.observer.wait_until(|replicas| are_updated(replicas, 30))?.end - start;
        Ok(vec![
            ("scale from 3 to 90, s", up),
            ("idle with 90 containers, processes", processes.len() as f64),
            ("idle with 90 containers, % of a core", share * 100.0),
            ("idle with 90 containers, memory (PSS), MiB", memory),
            ("list 90 tasks, s", tasks),
            ("list the nodes, s", nodes),
            ("scale from 90 to 30, s", down),
            ("update 30, in batches of 10 that are watched for 1 s, s", update.as_secs_f64()),
        ])
    }

    fn measure_drain(&mut self) -> Result<Vec<Figure>> {
        self.deploy(Workload::of(REPLICAS))?;
        let node = self.system.first_node().address.clone();
        let moved = REPLICAS - count_elsewhere(self.observer.replicas(), &node);
        ensure!(moved > 0, "the first node has no replica: {:?}", self.observer.replicas());
        let start = self.begin(Request::Drain)?;
        let is_drained =
            |replicas: &[Replica]| replicas.len() == REPLICAS && count_elsewhere(replicas, &node) == REPLICAS;
        let drain = self.observer.wait_until(is_drained)?;
        self.begin(Request::Apply(Workload { port: UPDATED_PORT, ..Workload::of(REPLICAS) }))?;
        let update = self.observer.wait_until(|replicas| are_updated(replicas, REPLICAS))?;
        Ok(vec![
            ("drain a node, replicas of 12 on it", moved as f64),
            ("drain, time, s", (drain.end - start).as_secs_f64()),
            ("drain, replicas missing at once", drain.most_missing as f64),
            (
                "drain, mean time for which a replica is missing, s",
                drain.missing_time.as_secs_f64() / moved as f64,
            ),
            ("update, replicas missing at once", update.most_missing as f64),
            (
                "update, mean time for which a replica is missing, s",
                update.missing_time.as_secs_f64() / REPLICAS as f64,
            ),
        ])
    }

    fn measure_node_loss(&mut self) -> Result<Vec<Figure>> {
        self.deploy(Workload::of(REPLICAS))?;
        let node = self.system.first_node();
        ensure!(
            count_elsewhere(self.observer.replicas(), &node.address) < REPLICAS,
            "the first node has no replica"
        );
        self.wait_for_random_moment()?;
        let start = Instant::now();
        // Like a machine without power, this one closes no connection.
        node.disconnect();
        let end =
            self.observer.wait_until(|replicas| count_elsewhere(replicas, &node.address) >= REPLICAS)?.end;
        Ok(vec![("a node loses its power, until its replicas run again, s", (end - start).as_secs_f64())])
    }

    fn measure_leader_loss(&mut self) -> Result<Vec<Figure>> {
        self.deploy(Workload::of(REPLICAS))?;
        let leader = self.system.find_leader()?;
        self.wait_for_random_moment()?;
        let start = Instant::now();
        leader.disconnect();
        // An attempt that was given up may have had its effect.
        while !self.attempt(Request::Scale(REPLICAS + 1))? && !self.observer.has_news() {
            ensure!(
                start.elapsed() < ELECTION_TIMEOUT,
                "the cluster accepts no change without its first leader"
            );
        }
        let accepted = start.elapsed();
        let end = self.observer.wait_until(|replicas| replicas.len() > REPLICAS)?.end;
        Ok(vec![
            ("the leader loses its power, until a change is accepted, s", accepted.as_secs_f64()),
            ("the leader loses its power, until a further replica runs, s", (end - start).as_secs_f64()),
        ])
    }

    fn settle(&self) -> Result<()> {
        self.system.wait_until_settled()?;
        sleep(SETTLE_TIME);
        Ok(())
    }

    /// Waits until the cluster rests, and then for any moment between two heartbeats.
    fn wait_for_random_moment(&self) -> Result<()> {
        self.settle()?;
        sleep(Duration::from_millis(fastrand::u64(..1000)));
        Ok(())
    }

    /// Runs the client until it ends. Returns the time at which it has started.
    fn run(&self, request: Request) -> Result<Instant> {
        let mut command = self.system.prepare(request)?;
        let start = Instant::now();
        let output = command.output()?;
        let expected = if matches!(request, Request::Plan(_)) { self.system.plan_exit_code() } else { 0 };
        ensure!(output.status.code() == Some(expected), "{command:?}: {output:?}");
        Ok(start)
    }

    /// Like [`Trial::run`], after the cluster has come to rest.
    fn begin(&self, request: Request) -> Result<Instant> {
        self.settle()?;
        self.run(request)
    }

    /// Runs the client for a limited time. Returns whether it has succeeded.
    fn attempt(&self, request: Request) -> Result<bool> {
        let mut client = self.system.prepare(request)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let start = Instant::now();
        while client.try_wait()?.is_none() && start.elapsed() < ATTEMPT_TIMEOUT {
            sleep(Duration::from_millis(5));
        }
        client.kill()?;
        Ok(client.wait()?.success())
    }

    /// Returns the seconds from a request until this number of containers runs.
    fn change(&mut self, request: Request, count: usize) -> Result<f64> {
        let start = self.begin(request)?;
        let end = self.observer.wait_until(|replicas| replicas.len() == count)?.end;
        Ok((end - start).as_secs_f64())
    }

    fn deploy(&mut self, workload: Workload) -> Result<f64> {
        self.change(Request::Apply(workload), workload.services * workload.replicas)
    }

    /// Returns the median of the seconds that the client takes.
    fn measure_read(&self, request: Request) -> Result<f64> {
        self.settle()?;
        let times = (0..READS).map(|_| self.run(request).map(|start| start.elapsed()));
        Ok(Spread::of_times(&times.collect::<Result<Vec<_>>>()?).median)
    }

    /// Returns the processes on the hosts of the cluster, without those of the containers.
    fn list_processes(&self) -> Result<Vec<u32>> {
        let identify = |path: &Path| fs::metadata(path).ok().map(|namespace| namespace.ino());
        let networks =
            Vec::from_iter(self.system.list_hosts().iter().filter_map(|host| identify(&host.network())));
        let names = fs::read_dir("/proc")?.flatten().map(|entry| entry.file_name());
        let pids = names.filter_map(|name| name.to_str()?.parse::<u32>().ok());
        let is_member = |pid: &u32| {
            let process = Path::new("/proc").join(pid.to_string());
            identify(&process.join("ns/net")).is_some_and(|network| networks.contains(&network))
                && fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim() != "busybox")
        };
        Ok(pids.filter(is_member).collect())
    }
}

fn read_memory(processes: &[u32]) -> Result<f64> {
    Ok(mib(processes.iter().map(|pid| read_pss_kib(*pid)).sum::<Result<u64>>()?))
}

fn count_elsewhere(replicas: &[Replica], node: &str) -> usize {
    replicas.iter().filter(|replica| replica.node != node).count()
}

fn are_updated(replicas: &[Replica], count: usize) -> bool {
    replicas.len() == count && replicas.iter().all(|replica| replica.port == UPDATED_PORT)
}
