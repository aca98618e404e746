//! Tests the network of nodes end to end, with a temporary stack: connections between containers, DNS names,
//! published ports, routes and builds. `wharf machine add` and `wharf doctor` run it.
//!
//! Each node gets a `Station` of two containers: a web *server* in the stack's network, and an *observer* in
//! the node's own network. The tests run commands in them. The stations form a ring, and each tests its
//! neighbours, so the effort grows linearly with the nodes. The first round tests the basics. The second
//! round only runs the tests whose prerequisites have passed, so that a fault is reported with its cause.
//!
//! A silent cluster starts no observers. There, only what containers do among themselves is tested.
//!
//! The test needs no registry, and works for every processor: its image has only data and links, and the
//! containers run the busybox of their node.

mod connections;
mod names;
mod session;

use crate::{
    checks::Finding,
    client::{Client, into_services, into_stacks, into_tasks, list_request, request_id},
    failure::{Failure, Result},
    members::fetch_proxy,
    output::{advise_wharf, time::now_millis},
    steps::{POLL_INTERVAL, START_TIMEOUT, run_all},
};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use wharf_client::{apply::Stack, problems::list_problems, rollout::is_final};
use wharf_model::{Availability, NodeState, TaskState};
use wharf_problems::TypedProblem;
use wharf_proto::v1::{
    GetRequest, Kind, ListRoutesRequest, Node, ProxyDescription, ProxyNode, RemoveStackRequest, Service, Task,
};

/// Stacks of the test have this prefix, and then `RANDOM_DIGITS` hexadecimal digits.
const STACK_PREFIX: &str = "wharf-probe-";
const RANDOM_DIGITS: usize = 8;
/// Name of the test's image. Nodes keep it for the next test, so a change of its content needs a new tag.
const IMAGE: &str = "localhost/wharf-probe:1";
/// Time after which the containers of an interrupted test end, and the next test removes its stack.
const LIFETIME: Duration = Duration::from_secs(900);
/// Time in which a connection must succeed. Nodes first have to learn their routes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Port of the web server in each container.
const SERVER_PORT: u16 = 8080;
const OBSERVER_PREFIX: &str = "beside-";
const PATH: &str = "/usr/local/bin:/usr/bin:/usr/sbin";
/// Size of the large test file. Its download needs full-size packets, so it reveals a wrong MTU.
const LARGE_BYTES: usize = 32 << 10;
/// Each node connects to this many others on both sides in a ring. With up to five nodes, these are all.
const NEIGHBOURS: usize = 2;
/// Exit code of a container whose node has no busybox.
const NO_BUSYBOX: i32 = 66;

/// Result of a test.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) findings: Vec<Finding>,
    /// Names of the nodes on which a container has run.
    tested: Vec<String>,
    /// True if published ports were tested through other nodes.
    has_ports: bool,
    /// True if a proxy has served a route.
    has_routes: bool,
    /// True if all nodes have built an image, and resolved a name in it.
    has_builds: bool,
}

impl Outcome {
    /// Describes what the test has proven, if anything.
    pub(super) fn describe_success(&self) -> Option<String> {
        let parts = [
            (", published ports", self.has_ports),
            (", routes", self.has_routes),
            (", builds", self.has_builds),
        ];
        let parts: String = parts.into_iter().filter(|(_, works)| *works).map(|(name, _)| name).collect();
        let rest = format!("these also work: names{parts}");
        match &self.tested[..] {
            _ if self.findings.iter().any(|finding| finding.is_problem) => None,
            [] => None,
            [node] => Some(format!("containers run on {node}, and have a network; {rest}")),
            nodes => Some(format!("containers on {} reach each other; {rest}", nodes.join(", "))),
        }
    }
}

/// Returns whether the node would start a container with a network. `trouble` is a fault such as a full disk.
pub(super) fn can_test(node: &Node) -> bool {
    node.state() == Some(NodeState::Ready)
        && node.availability() == Some(Availability::Active)
        && node
            .description
            .as_ref()
            .is_some_and(|machine| machine.trouble.is_empty() && !machine.host_network_only)
}

/// Tests the network between nodes, and removes its stack.
pub(super) async fn test_network(client: &Client, nodes: &[&Node]) -> Result<Outcome> {
    if nodes.is_empty() {
        return Ok(Outcome::default());
    }
    let problems = list_problems(client, "").await?.problems;
    let is_isolated =
        problems.iter().any(|problem| problem.kind() == Some(wharf_problems::Kind::ClusterSilent));
    remove_abandoned_stacks(client).await?;
    let stack = format!("{STACK_PREFIX}{}", &uuid::Uuid::new_v4().simple().to_string()[..RANDOM_DIGITS]);
    let outcome = Probe { client, nodes, stack: &stack, is_isolated }.run().await;
    if let Err(failure) = remove_stack(client, &stack).await
        && outcome.is_ok()
    {
        eprintln!(
            "warning: {}; to remove the test's stack, run: {}",
            failure.message,
            advise_wharf(["rm", &stack])
        );
    }
    outcome
}

/// Removes the stacks that interrupted tests have left.
async fn remove_abandoned_stacks(client: &Client) -> Result<()> {
    for stack in into_stacks(client.get(&list_request(Kind::Stack)).await?) {
        let random = stack.name.strip_prefix(STACK_PREFIX).unwrap_or_default();
        let is_probe = random.len() == RANDOM_DIGITS && random.chars().all(|c| c.is_ascii_hexdigit());
        if is_probe && Duration::from_millis(now_millis().saturating_sub(stack.created)) > LIFETIME {
            // An error is ignored, because another test may remove the stack at the same time.
            let _ = remove_stack(client, &stack.name).await;
        }
    }
    Ok(())
}

/// One run of the test.
struct Probe<'a> {
    client: &'a Client,
    nodes: &'a [&'a Node],
    stack: &'a str,
    /// True in a silent cluster, where no container gets the network of its node, or reaches the outside.
    is_isolated: bool,
}

/// The two containers of the test on one node.
struct Station<'a> {
    client: &'a Client,
    stack: &'a str,
    node: &'a Node,
    /// Has a web server, a published port and a route.
    server: &'a Task,
    /// Has the network of the node, and so sees what the node's programs see. `None` in a silent cluster.
    observer: Option<&'a Task>,
    /// Published port.
    port: u32,
}

impl Station<'_> {
    fn report(&self, text: &str) -> Finding {
        Finding::problem(&format!("node {}", self.node.name), text)
    }

    /// Returns whether a script succeeds in the network of the node. Without an observer, it does not.
    async fn succeeds_on_node(&self, script: &str) -> Result<bool> {
        let Some(observer) = self.observer else { return Ok(false) };
        Ok(session::run_script(self.client, observer, script, &[]).await?.code == 0)
    }

    fn get_address(&self) -> &str {
        self.node.description.as_ref().map_or("", |machine| &machine.address)
    }

    fn format_service_name(&self) -> String {
        format_server_name(self.node)
    }

    fn format_route_host(&self) -> String {
        format_route_host(self.node, self.stack)
    }
}

impl Probe<'_> {
    /// Deploys the stack, and runs both rounds of tests.
    async fn run(&self) -> Result<Outcome> {
        let create_image = async || Ok(create_root_file_system()?);
        run_all(self.nodes.iter().map(|node| session::provide_image(self.client, node, IMAGE, create_image)))
            .await?;
        let stack = Stack::parse(self.stack, &self.create_compose_file(), BTreeMap::new())
            .map_err(Failure::failed)?;
        let planned = self.client.plan_stack(&stack.spec, &stack.intent, /* show_values */ false).await?;
        self.client.apply_stack(planned.spec, planned.plan.version).await?;

        let tasks = self.wait_for_tasks().await?;
        let request = GetRequest { stack: self.stack.to_owned(), ..list_request(Kind::Service) };
        let services = into_services(self.client.get(&request).await?);
        let mut outcome = Outcome::default();
        let mut stations = Vec::new();
        for node in self.nodes {
            match self.find_station(node, &tasks, &services) {
                Ok(station) => stations.push(station),
                Err(finding) => outcome.findings.push(finding),
            }
        }
        outcome.tested = stations.iter().map(|station| station.node.name.clone()).collect();

        let basics = test_basics(&stations, &mut outcome.findings).await?;
        self.test_features(&stations, &basics, outcome).await
    }

    /// Second round: tests outside names and builds, virtual IPs, published ports and routes, as far as
    /// `basics` allows. The tests run concurrently, because each failure takes a while.
    async fn test_features(
        &self,
        stations: &[Station<'_>],
        basics: &Basics,
        mut outcome: Outcome,
    ) -> Result<Outcome> {
        // `resolving` has positions in `stations`. If any connection has failed, the tests that need
        // connections get empty lists. So do ports and routes if there are no observers.
        let resolving = &basics.resolving[..];
        let connected = if basics.is_connected && !self.is_isolated { stations } else { &[] };
        let connected_and_resolving = if basics.is_connected { resolving } else { &[] };
        // Returns the station that is `step` places further in the ring.
        let find_next = |position: usize, step: usize| &stations[(position + step) % stations.len()];
        let test_service = |position: &usize| stations[*position].test_service(find_next(*position, 1));
        let test_port = |position: usize| {
            // The port is tested through the next node. If possible, the client is on a third node.
            let third = (stations.len() > 2).then(|| find_next(position, 2));
            stations[position].test_port(find_next(position, 1), third)
        };
        let (names, services, ports, routes) = tokio::try_join!(
            run_all(resolving.iter().map(|position| stations[*position].test_other_names())),
            run_all(connected_and_resolving.iter().map(test_service)),
            run_all((0..connected.len()).map(test_port)),
            self.test_routes(connected),
        )?;
        let has_builds = !self.is_isolated && names.iter().all(Vec::is_empty);
        outcome.findings.extend(names.into_iter().flatten());
        outcome.findings.extend(services.into_iter().flatten());
        outcome.findings.extend(ports.into_iter().flatten());
        outcome.findings.extend(routes.findings);
        Ok(Outcome { has_ports: !connected.is_empty(), has_routes: routes.has_routes, has_builds, ..outcome })
    }

    /// Returns the station of a node, or a finding that says why its containers cannot be used.
    fn find_station<'a>(
        &'a self,
        node: &'a Node,
        tasks: &'a [Task],
        services: &[Service],
    ) -> std::result::Result<Station<'a>, Finding> {
        let place = format!("node {}", node.name);
        let find_task = |service: &str| match tasks
            .iter()
            .find(|task| task.service == format!("{}/{service}", self.stack))
        {
            Some(task) if is_started(task) => Ok(task),
            Some(task) if task.exit_code == Some(NO_BUSYBOX) => {
                Err(Finding::warning(&place, "its network was not tested; install busybox there"))
            }
            task => {
                let cause =
                    task.map_or_else(String::new, |task| format!(" ({}: {})", task.state, task.message));
                Err(Finding::problem(
                    &place,
                    &format!("a container does not start{cause}; see there: journalctl -u wharf-agent"),
                ))
            }
        };
        let server = find_task(&format_server_name(node))?;
        let observer = if self.is_isolated { None } else { Some(find_task(&format_observer_name(node))?) };
        let service = services.iter().find(|service| service.name == server.service);
        let container =
            service.and_then(|service| service.spec.as_ref()?.template.as_ref()?.container.as_ref());
        let port = container.and_then(|container| container.ports.first()?.published);
        let port = port.ok_or_else(|| {
            Finding::problem(&place, "its service has got no published port; see: wharf get events")
        })?;
        Ok(Station { client: self.client, stack: self.stack, node, server, observer, port })
    }

    /// Tests the HTTP proxy of each node that should have one, with a request for the next station's route.
    async fn test_routes(&self, stations: &[Station<'_>]) -> Result<RouteResults> {
        let Some(proxy) = fetch_proxy(self.client).await else { return Ok(RouteResults::default()) };
        let request = ListRoutesRequest { stack: self.stack.to_owned() };
        let routes = self.client.call_proxy(async |mut api| api.list_routes(request.clone()).await).await?;
        // If a service has taken the port of the proxies, the routes have no URLs, and there is nothing to
        // test.
        let is_served = routes.routes.iter().any(|route| !route.urls.is_empty());
        let port: u32 =
            proxy.settings.get("http-port").and_then(|port| port.parse().ok()).unwrap_or_default();
        let tested = (0..stations.len())
            .filter(|position| is_served && accepts_plain_http(&proxy, stations[*position].node));
        let tests = tested.map(|position| {
            self.test_proxy(&stations[position], &stations[(position + 1) % stations.len()], port)
        });
        let results = run_all(tests).await?;
        let has_routes = !results.is_empty() && results.iter().all(Option::is_none);
        Ok(RouteResults { findings: results.into_iter().flatten().collect(), has_routes })
    }

    /// Waits until the proxy of `station` listens on `port`, and sends a request through it to `target`.
    async fn test_proxy(
        &self,
        station: &Station<'_>,
        target: &Station<'_>,
        port: u32,
    ) -> Result<Option<Finding>> {
        let find_proxy = async || {
            let nodes = fetch_proxy(self.client).await.unwrap_or_default().nodes;
            Ok(nodes.into_iter().find(|found| found.name == station.node.name).unwrap_or_default())
        };
        let ProxyNode { ports, problem, .. } = retry(find_proxy, |found| found.ports.contains(&port)).await?;
        if ports.contains(&port) {
            return station.test_route(target, port).await;
        }
        // This is only a warning: a closed proxy port only harms clusters with routes, where `wharf status`
        // reports it.
        let text =
            format!("it cannot serve routes, because its proxy does not listen at port {port}: {problem}");
        Ok(Some(Finding { is_problem: false, ..station.report(&text) }))
    }

    /// Returns a Compose file, as JSON, with a server and an observer for each node.
    fn create_compose_file(&self) -> String {
        let create_service = |node: &Node, first_step: &str| {
            let script = format!(
                "command -v busybox || exit {NO_BUSYBOX}; {first_step} && exec busybox sleep {}",
                LIFETIME.as_secs()
            );
            json!({
                "image": IMAGE, "pull_policy": "never", "command": ["/bin/sh", "-c", script],
                "user": "65534:65534", "cap_drop": ["ALL"], "stop_signal": "SIGKILL", "restart": "no",
                "environment": {"PATH": PATH}, "volumes": ["/usr:/usr:ro"],
                "deploy": {"placement": {"constraints": [format!("node.id == {}", node.id)]}},
            })
        };
        let mut services = serde_json::Map::new();
        for node in self.nodes {
            let mut server = create_service(node, &format!("busybox httpd -p {SERVER_PORT} -h /www"));
            server["ports"] = json!([SERVER_PORT.to_string()]);
            // No firewall has a rule for this free port.
            server["x-wharf-allow"] = json!("everybody");
            // The route is plain HTTP, so that the cluster orders no certificate for it.
            server["x-wharf-route"] =
                json!(format!("http://{}:{SERVER_PORT}", format_route_host(node, self.stack)));
            services.insert(format_server_name(node), server);
            if !self.is_isolated {
                let mut observer = create_service(node, "true");
                observer["network_mode"] = json!("host");
                services.insert(format_observer_name(node), observer);
            }
        }
        json!({"services": services}).to_string()
    }

    /// Returns the tasks when all have started or ended, or after a timeout.
    async fn wait_for_tasks(&self) -> Result<Vec<Task>> {
        let deadline = Instant::now() + START_TIMEOUT;
        let request = GetRequest { stack: self.stack.to_owned(), all: true, ..list_request(Kind::Task) };
        loop {
            let tasks = into_tasks(self.client.get(&request).await?);
            let settled = tasks.iter().filter(|task| is_started(task) || is_final(task)).count();
            let tasks_per_node = if self.is_isolated { 1 } else { 2 };
            if settled >= tasks_per_node * self.nodes.len() || Instant::now() > deadline {
                return Ok(tasks);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Result of the tests of the proxies.
#[derive(Default)]
struct RouteResults {
    findings: Vec<Finding>,
    /// True if at least one proxy was tested, and all tested proxies have served their route.
    has_routes: bool,
}

/// Result of the first round of tests.
struct Basics {
    /// True if all nodes forward packets, and all tested pairs of containers reach each other.
    is_connected: bool,
    /// Positions of the stations that resolve the names of services.
    resolving: Vec<usize>,
}

/// First round: tests forwarding, the paths between containers, and the names of services. Each test returns
/// a finding if it fails. The tests run concurrently, because each failure takes a while.
async fn test_basics(stations: &[Station<'_>], findings: &mut Vec<Finding>) -> Result<Basics> {
    let pairs = list_pairs(stations.len());
    let (forwarding, paths, names) = tokio::try_join!(
        run_all(stations.iter().map(Station::test_forwarding)),
        run_all(pairs.iter().map(|(from, to)| stations[*from].test_path(&stations[*to]))),
        run_all(stations.iter().map(Station::test_service_name)),
    )?;
    let is_connected = forwarding.iter().chain(&paths).all(Option::is_none);
    let resolving = (0..stations.len()).filter(|position| names[*position].is_none()).collect();
    for ((from, to), finding) in pairs.iter().zip(paths) {
        // If a node does not forward, its broken paths are only a consequence.
        if forwarding[*from].is_none() && forwarding[*to].is_none() {
            findings.extend(finding);
        }
    }
    findings.extend(forwarding.into_iter().chain(names).flatten());
    Ok(Basics { is_connected, resolving })
}

/// Repeats an attempt until its result is good, or for `CONNECT_TIMEOUT`. Returns the last result.
async fn retry<T>(attempt: impl AsyncFn() -> Result<T>, is_good: impl Fn(&T) -> bool) -> Result<T> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        let result = attempt().await?;
        if is_good(&result) || Instant::now() > deadline {
            return Ok(result);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a node's proxy can be tested with a plain HTTP request:
///
/// * The node has the label that the setting `node-label` requires of nodes with a proxy (`KEY` or
///   `KEY=VALUE`).
/// * The node is not rootless.
/// * The proxies expect no header of the PROXY protocol.
fn accepts_plain_http(proxy: &ProxyDescription, node: &Node) -> bool {
    let read = |name: &str| proxy.settings.get(name).map_or("", String::as_str);
    let has_label = match read("node-label").split_once('=') {
        Some((key, value)) => node.labels.get(key).is_some_and(|found| found == value),
        None => read("node-label").is_empty() || node.labels.contains_key(read("node-label")),
    };
    let is_rootless =
        node.description.as_ref().is_some_and(|machine| machine.labels.contains_key("rootless"));
    has_label && !is_rootless && read("proxy-protocol").is_empty()
}

fn format_server_name(node: &Node) -> String {
    format!("on-{}", node.id)
}

fn format_observer_name(node: &Node) -> String {
    format!("{OBSERVER_PREFIX}{}", node.id)
}

fn format_route_host(node: &Node, stack: &str) -> String {
    format!("{}.{stack}.internal", format_server_name(node))
}

/// Returns whether a task runs. A server must also have its address.
fn is_started(task: &Task) -> bool {
    task.state() == Some(TaskState::Running)
        && (!task.addresses.is_empty() || task.service.contains(OBSERVER_PREFIX))
}

async fn remove_stack(client: &Client, stack: &str) -> Result<()> {
    let request =
        RemoveStackRequest { request_id: request_id(), stack: stack.to_owned(), removes_data: false };
    client.write(request, |mut api, request| async move { api.remove_stack(request).await }).await.map(drop)
}

/// Returns the connections to test, as positions `(from, to)`: each node and its neighbours in the ring, in
/// both directions. A single node connects to itself.
fn list_pairs(nodes: usize) -> BTreeSet<(usize, usize)> {
    let ring = (0..nodes).flat_map(|from| (1..=NEIGHBOURS).map(move |step| (from, (from + step) % nodes)));
    ring.flat_map(|(from, to)| [(from, to), (to, from)])
        .filter(|(from, to)| from != to || nodes == 1)
        .collect()
}

/// Returns a tar archive with the files that the containers serve, and with links to the node's `/usr`.
fn create_root_file_system() -> std::io::Result<Vec<u8>> {
    let create_header = |kind, size: usize| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    let mut archive = tar::Builder::new(Vec::new());
    for name in ["bin", "lib", "lib64"] {
        archive.append_link(&mut create_header(tar::EntryType::Symlink, 0), name, format!("usr/{name}"))?;
    }
    archive.append_data(&mut create_header(tar::EntryType::Directory, 0), "www", std::io::empty())?;
    for (name, size) in [("www/small", 1), ("www/large", LARGE_BYTES)] {
        archive.append_data(
            &mut create_header(tar::EntryType::Regular, size),
            name,
            &vec![b'x'; size][..],
        )?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_clusters_test_all_paths_and_large_ones_four_for_each_node() {
        let counts = [0, 1, 2, 3, 5, 100].map(|nodes| list_pairs(nodes).len());
        assert_eq!(counts, [0, 1, 2, 6, 20, 400]);
    }
}
