//! Steps of each row of the benchmark, and the conditions for its end.

use std::{
    net::Ipv4Addr,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use anyhow::Context;
use futures::future::try_join_all;
use tokio::time::sleep;
use wharf_proto::v1::{self, Kind, RemoveServiceRequest, object::Object};

use super::{
    Bench, POLL_INTERVAL, Row,
    node::Incident,
    nodes::{FIRST_ADDRESS, start_nodes},
};
use crate::{controllers::retry_until_ok, node::kib, report::Spread, usage::cpu_time};

/// Number of times that each read is made.
const READS: usize = 3;

impl Bench<'_> {
    pub(super) async fn run_row(&mut self, row: Row) -> anyhow::Result<()> {
        match row {
            Row::Join => {
                self.nodes = start_nodes(&self.controllers, self.args.nodes, &self.counters).await?;
                self.wait_for_nodes(|nodes| nodes.iter().all(|node| node.state == "ready")).await;
            }
            Row::Start => self.start_tasks().await?,
            Row::Idle => self.stay_idle().await?,
            Row::Reads => self.read().await?,
            Row::Restart | Row::NetworkRestart => {
                let started = self.counters.started.load(Relaxed);
                self.cause(Incident::TaskFails)?;
                self.wait_for_tasks(started + 1).await;
            }
            Row::LeaderKill => self.kill_leader().await?,
            Row::NodesLost => self.lose_nodes().await,
            Row::NetworkStart => {
                self.wanted_tasks += u64::from(self.count_network_tasks());
                self.apply_network_service(1).await?;
            }
            Row::NetworkAddress => {
                let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() - 1);
                self.cause(Incident::AddressChanges(address))?;
                let address = address.to_string();
                let has_address =
                    |node: &v1::Node| node.description.as_ref().is_some_and(|own| own.address == address);
                self.wait_for_nodes(|nodes| nodes.iter().any(has_address)).await;
            }
            Row::NetworkUpdate => {
                self.apply_network_service(2).await?;
                let unreleased = self.counters.unreleased.load(Relaxed) as f64;
                self.figures.push(("tasks that stopped before all nodes had confirmed", unreleased));
            }
            Row::Memory => self.run_short_services().await?,
        }
        Ok(())
    }

    async fn start_tasks(&mut self) -> anyhow::Result<()> {
        let tasks = self.args.tasks.unwrap_or(200 * self.args.nodes);
        let size = self.args.service_size;
        self.wanted_tasks = tasks.into();
        let sizes: Vec<u32> =
            (0..tasks.div_ceil(size)).map(|number| size.min(tasks - number * size)).collect();
        for (stack, sizes) in sizes.chunks(self.args.stack_size as usize).enumerate() {
            let services = sizes.iter().enumerate().map(|(number, replicas)| {
                let settings = format!(
                    "network_mode: none, deploy: {{replicas: {replicas}, restart_policy: {{delay: 0s}}}}"
                );
                format!("  s{number}: {}\n", self.wharf.describe_service(&settings))
            });
            self.wharf
                .apply(&format!("name: stack{stack}\nservices:\n{}", String::from_iter(services)))
                .await?;
        }
        self.figures
            .push(("seconds until the last apply has returned", self.started.elapsed().as_secs_f64()));
        self.wait_for_tasks(tasks.into()).await;
        self.figures.push(("tasks per second", f64::from(tasks) / self.started.elapsed().as_secs_f64()));
        Ok(())
    }

    async fn stay_idle(&mut self) -> anyhow::Result<()> {
        let leader = self.controllers.leader().await?;
        let pids = self.controllers.pids();
        let read =
            || (cpu_time(&pids[leader..=leader]), cpu_time(&pids), self.counters.heartbeats.load(Relaxed));
        let before = read();
        let started = Instant::now();
        sleep(Duration::from_secs(self.args.idle_seconds)).await;
        let after = read();
        let seconds = started.elapsed().as_secs_f64();
        let [of_leader, of_all] = [after.0.saturating_sub(before.0), after.1.saturating_sub(before.1)]
            .map(|time| 100.0 * time.as_secs_f64() / seconds);
        self.figures.extend([
            ("% of a core for the leader", of_leader),
            ("% for a follower", (of_all - of_leader) / 2.0),
            ("heartbeats per second", (after.2 - before.2) as f64 / seconds),
        ]);
        Ok(())
    }

    async fn read(&mut self) -> anyhow::Result<()> {
        let mut lists = Vec::new();
        let mut pages = Vec::new();
        for _ in 0..READS {
            lists.push(self.wharf.run(&["get", "services"]).await?);
            pages.push(self.wharf.load_console().await?);
        }
        let [lists, pages] = [lists, pages].map(|times| Spread::of_times(&times).median);
        self.figures.extend([
            ("seconds for wharf get services", lists),
            ("seconds for the console's first page", pages),
        ]);
        Ok(())
    }

    async fn kill_leader(&mut self) -> anyhow::Result<()> {
        let before = self.wait_for_nodes(|_| true).await;
        let term = self.counters.term.load(Relaxed);
        let leader = self.controllers.leader().await?;
        self.controllers.kill(leader);
        self.started = Instant::now();
        wait_until(|| self.counters.count_sessions_after(term) >= self.nodes.len()).await;
        self.figures
            .push(("seconds until all nodes have their assignment", self.started.elapsed().as_secs_f64()));
        for node in &self.nodes {
            wait_until(|| node.reports.unstored_tasks().is_empty()).await;
        }
        // A node that was down or unknown in between has a later time.
        let after = self.wait_for_nodes(|_| true).await;
        let changed = before.iter().zip(&after).filter(|(before, after)| before.since != after.since).count();
        self.figures.push(("nodes declared down or unknown", changed as f64));
        Ok(())
    }

    async fn lose_nodes(&mut self) {
        // With more of them, the leader would suspect the network, and wait.
        let count =
            self.args.lost_nodes.unwrap_or(self.args.nodes / 10).clamp(1, self.args.nodes / 4) as usize;
        let started = self.counters.started.load(Relaxed);
        self.nodes.truncate(self.nodes.len().saturating_sub(count));
        self.wait_for_nodes(|nodes| nodes.iter().filter(|node| node.state == "down").count() >= count).await;
        self.figures.push(("lost nodes", count as f64));
        self.figures.push(("seconds until all are down", self.started.elapsed().as_secs_f64()));
        self.wait_for_tasks(started).await;
        self.figures.push(("replaced tasks", (self.counters.started.load(Relaxed) - started) as f64));
    }

    fn count_network_tasks(&self) -> u32 {
        self.args.network_tasks.unwrap_or(2 * self.args.nodes)
    }

    async fn apply_network_service(&mut self, version: u32) -> anyhow::Result<()> {
        let replicas = self.count_network_tasks();
        let started = self.counters.started.load(Relaxed);
        let update = format!("{{parallelism: {}, monitor: 100ms}}", replicas.div_ceil(10));
        let service = self.wharf.describe_service(&format!(
            "environment: [VERSION={version}], deploy: {{replicas: {replicas}, restart_policy: {{delay: 0s}}, update_config: {update}}}"
        ));
        let network = "{ipam: {config: [{subnet: 10.0.0.0/11}]}}";
        self.wharf
            .apply(&format!("name: shop\nservices:\n  web: {service}\nnetworks:\n  default: {network}\n"))
            .await?;
        self.figures.push(("seconds until apply has returned", self.started.elapsed().as_secs_f64()));
        self.wait_for_tasks(started + u64::from(replicas)).await;
        self.figures.push(("tasks", replicas.into()));
        Ok(())
    }

    async fn run_short_services(&mut self) -> anyhow::Result<()> {
        let count = self.args.short_services.unwrap_or(1);
        let rounds = self.args.rounds;
        let leader = self.controllers.leader().await?;
        let client = self.controllers.client(leader).await?;
        let pid = self.controllers.pids()[leader];
        let service = self.wharf.describe_service("network_mode: none");
        let mut quarters =
            ["MiB after a quarter", "after half", "after three quarters", "at the end"].into_iter();
        for round in 1..=rounds {
            let started = self.counters.started.load(Relaxed);
            let running = self.counters.running.load(Relaxed);
            let services = (0..count).map(|number| format!("  s{number}: {service}\n"));
            self.wharf
                .apply(&format!("name: short{round}\nservices:\n{}", String::from_iter(services)))
                .await?;
            wait_until(|| self.counters.started.load(Relaxed) >= started + u64::from(count)).await;
            let removals = (0..count).map(|number| {
                let service = format!("short{round}/s{number}");
                let request = RemoveServiceRequest {
                    request_id: wharf_client::request_id(),
                    service,
                    ..RemoveServiceRequest::default()
                };
                let client = client.clone();
                // An election fails the request. Its id lets it take effect only once.
                retry_until_ok("the removal of a service", async move || {
                    client.clone().remove_service(request.clone()).await.context("the request has failed")
                })
            });
            try_join_all(removals).await?;
            wait_until(|| self.counters.running.load(Relaxed) <= running).await;
            if round * 4 / rounds > (round - 1) * 4 / rounds {
                let memory = kib(pid, "VmRSS").unwrap_or(0) as f64 / 1024.0;
                self.figures.extend(quarters.next().map(|quarter| (quarter, memory)));
            }
        }
        Ok(())
    }

    fn cause(&self, incident: Incident) -> anyhow::Result<()> {
        self.nodes
            .first()
            .context("no node has joined")?
            .incidents
            .send(incident)
            .context("the node has ended")
    }

    /// Waits until this many tasks have ever started, and the controllers count all wanted ones as running.
    async fn wait_for_tasks(&self, started: u64) {
        let counters = &self.counters;
        // Asking the controllers earlier would take their time.
        wait_until(|| {
            counters.started.load(Relaxed) >= started && counters.running.load(Relaxed) >= self.wanted_tasks
        })
        .await;
        let count = |object: &Object| match object {
            Object::Service(service) => u64::from(service.up_to_date),
            _ => 0,
        };
        self.wait_for_objects(Kind::Service, |all| {
            (all.iter().map(count).sum::<u64>() >= self.wanted_tasks).then_some(())
        })
        .await;
    }

    /// Waits until the nodes meet a condition, and returns them.
    async fn wait_for_nodes(&self, is_expected: impl Fn(&[v1::Node]) -> bool) -> Vec<v1::Node> {
        self.wait_for_objects(Kind::Node, |all| {
            let nodes = all.into_iter().filter_map(|object| match object {
                Object::Node(node) => Some(node),
                _ => None,
            });
            Some(Vec::from_iter(nodes)).filter(|nodes| is_expected(nodes))
        })
        .await
    }

    /// Reads the objects of a kind until `check` returns a value. Reads may fail during an election.
    async fn wait_for_objects<T>(&self, kind: Kind, check: impl Fn(Vec<Object>) -> Option<T>) -> T {
        loop {
            let started = Instant::now();
            if let Some(result) = self.controllers.get(kind).await.ok().and_then(&check) {
                return result;
            }
            sleep(POLL_INTERVAL + 2 * started.elapsed()).await;
        }
    }
}

async fn wait_until(is_met: impl Fn() -> bool) {
    while !is_met() {
        sleep(POLL_INTERVAL).await;
    }
}
