//! Switches a group of projects from Docker to Wharf. Each step can be repeated, so the same sequence
//! continues an interrupted switch.

use super::{checks, records::Adoption, steps};
use crate::{
    client::{Client, list_request, request_id},
    failure::{Failure, Result, UNREACHABLE},
    output::{advise_wharf, print_line},
    steps::{
        follow::{self, Scope},
        routes::{fetch_proxy, fetch_routes, print_stack_routes},
        stacks::published::{print_published_ports, reject_taken_ports},
    },
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_model::expand::may_expand_to;
use wharf_proto::v1::{
    AdoptionPhase, CreateNetworkRequest, Kind, Network, Node, ProxyNode, Route, StackSpec,
    adoption_request::Step,
};

/// Longest wait for the ports and routes of healthy stacks. A node may take a minute to claim a freed port.
const ENTRANCES_TIMEOUT: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the projects on Wharf instead of Docker. Prints only to standard error, because a closed standard
/// output would end it halfway. Returns the lines that say what was checked.
pub(super) async fn take_over(
    client: &Client,
    adoption: &Adoption,
    wait_timeout: Duration,
) -> Result<Vec<String>> {
    let names = adoption.describe();
    let parts = &adoption.parts;
    let specs = adoption.list_specs();
    let stacks = Vec::from_iter(specs.iter().map(|spec| spec.name.as_str()));
    // Each request after the stop prolongs the outage.
    let before = follow::record_state(client, &stacks).await?;
    if parts.iter().all(|part| part.record.phase() == AdoptionPhase::Copying) {
        steps::run_on_all(client, parts, Step::Copy).await?;
    }
    // Only after the stop has ended on all nodes does any of them deliver.
    if parts.iter().all(|part| part.record.phase() != AdoptionPhase::Delivered) {
        eprintln!("{names}: stopping Docker's containers; after an interruption, run this command again");
        steps::run_with_manager_last(client, parts, Step::Stop).await?;
    }
    steps::run_on_all(client, parts, Step::Deliver).await?;
    create_networks(client, adoption).await?;

    // All stacks start before any is awaited, because one may need a service of another.
    for spec in &specs {
        apply(client, &declare_copies(spec, adoption)).await?;
    }
    for spec in &specs {
        follow::wait_until_running(client, &Scope::for_stack(spec), &before, wait_timeout).await?;
    }
    wait_for_entrances(client, adoption).await?;
    let checked = checks::check_services(client, parts, wait_timeout).await?;
    steps::run_on_all(client, parts, Step::Confirm).await?;
    Ok(checked)
}

/// Creates the networks that belong to no stack, unless an earlier attempt has done so.
async fn create_networks(client: &Client, adoption: &Adoption) -> Result<()> {
    let networks: Vec<Network> = client.list(&list_request(Kind::Network)).await?;
    for network in &adoption.intent.networks {
        if !networks.iter().any(|known| known.name == network.name) {
            let request = CreateNetworkRequest { request_id: request_id(), ..network.clone() };
            client.write(request, async |mut api, request| api.create_network(request).await).await?;
        }
    }
    Ok(())
}

/// Adds the volumes of slots to a spec, which makes them the stack's own. Usually the task that creates such
/// a volume does so, but these exist already. They remain its own when a later apply omits them.
fn declare_copies(spec: &StackSpec, adoption: &Adoption) -> StackSpec {
    let mut declaring = spec.clone();
    let parts = adoption.parts.iter().filter(|part| part.record.stack == spec.name);
    for copy in parts.flat_map(|part| &part.record.volumes) {
        if !spec.volumes.keys().any(|name| may_expand_to(name, &copy.target, /* allow_empty */ false)) {
            declaring.volumes.entry(copy.target.clone()).or_default();
        }
    }
    declaring
}

/// Applies a stack, unless an earlier attempt has done so: the user may have corrected it since.
async fn apply(client: &Client, spec: &StackSpec) -> Result<()> {
    let services = follow::list_stack_services(client, &spec.name).await?;
    if services.iter().any(|service| !service.removing) {
        return Ok(());
    }
    if spec.services.is_empty() {
        return Err(Failure::failed(format!("the cluster no longer has the files of stack {}", spec.name)));
    }
    // Docker has just run these images on the data, and is the way back.
    let spec = &StackSpec { skips_point: true, ..spec.clone() };
    let planned =
        client.plan_stack(spec, &wharf_proto::v1::PlanIntent::default(), /* show_values */ false).await?;
    Ok(client.apply_stack(planned.spec, planned.plan.version).await?)
}

/// Waits until visitors reach the stacks as they have reached Docker's containers.
async fn wait_for_entrances(client: &Client, adoption: &Adoption) -> Result<()> {
    let deadline = Instant::now() + ENTRANCES_TIMEOUT;
    loop {
        match check_entrances(client, adoption).await {
            Err(failure) if failure.exit_code != UNREACHABLE && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Fails unless the group's nodes publish its ports, and serve all that the replaced proxies have served.
async fn check_entrances(client: &Client, adoption: &Adoption) -> Result<()> {
    let mut nodes: Vec<Node> = client.list(&list_request(Kind::Node)).await?;
    nodes.retain(|node| adoption.parts.iter().any(|part| part.node == node.name));
    let mut running: Vec<String> = Vec::new();
    for spec in adoption.list_specs() {
        let services = follow::list_stack_services(client, &spec.name).await?;
        reject_taken_ports(&services, &nodes)?;
        running
            .extend(services.into_iter().filter(|service| service.running > 0).map(|service| service.name));
    }
    let intent = &adoption.intent;
    if intent.hosts.is_empty() {
        return Ok(());
    }
    let mut routes = fetch_routes(client, /* stack */ "").await?.routes;
    // Traefik has not served the routes of stopped containers either.
    routes.retain(|route| running.contains(&route.service));
    let proxies = fetch_proxy(client).await?.nodes;
    match find_route_fault(&intent.hosts, &intent.proxy_nodes, &routes, &proxies) {
        Some(fault) => Err(Failure::failed(&fault)),
        None => Ok(()),
    }
}

/// Returns a reason why one of `hosts` is not served on one of `nodes`. Each route of a host must work,
/// because they serve different paths.
fn find_route_fault(
    hosts: &[String],
    nodes: &[String],
    routes: &[Route],
    proxies: &[ProxyNode],
) -> Option<String> {
    for node in nodes {
        match proxies.iter().find(|proxy| proxy.name == *node) {
            Some(proxy) if !proxy.problem.is_empty() => {
                return Some(format!("the proxy of {node} does not work: {}", proxy.problem));
            }
            Some(proxy) if !proxy.ports.is_empty() => {}
            _ => {
                return Some(format!("no proxy listens on {node}; see: {}", advise_wharf(["proxy", "show"])));
            }
        }
    }
    hosts.iter().find_map(|host| {
        let has_host =
            |url: &String| url.split(['/', ':']).nth(3).is_some_and(|at| at.eq_ignore_ascii_case(host));
        let serving = Vec::from_iter(routes.iter().filter(|route| route.urls.iter().any(has_host)));
        if serving.is_empty() {
            return Some(format!("no route of Wharf serves {host}"));
        }
        let broken = serving.into_iter().find(|route| !route.problem.is_empty())?;
        Some(format!("the route {}/{} does not work: {}", broken.stack, broken.name, broken.problem))
    })
}

/// Prints that a group runs on Wharf, what was `checked`, and where it can be reached.
pub(super) async fn print_result(client: &Client, adoption: &Adoption, checked: &[String]) -> Result<()> {
    print_line(&format!("{}: adopted", adoption.describe()))?;
    checked.iter().try_for_each(|line| print_line(line))?;
    for spec in adoption.list_specs() {
        // A port that another node cannot publish must not keep the next group from moving.
        if let Err(failure) = print_published_ports(client, &spec.name).await {
            eprintln!("warning: {}", failure.message);
        }
        print_stack_routes(client, &spec.name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_needs_a_working_route_and_a_listening_proxy() {
        let hosts = ["shop.test".to_owned()];
        let nodes = ["a1".to_owned()];
        let route = |url: &str, problem: &str| Route {
            urls: vec![url.to_owned()],
            problem: problem.to_owned(),
            ..Route::default()
        };
        let find = |routes: &[Route], ports: Vec<u32>| {
            let proxy = ProxyNode { name: "a1".to_owned(), ports, ..ProxyNode::default() };
            find_route_fault(&hosts, &nodes, routes, &[proxy]).unwrap_or_default()
        };
        assert_eq!(find(&[route("https://shop.test:8443/a", "")], vec![443]), "");
        assert!(find(&[route("https://shop.test", "")], Vec::new()).starts_with("no proxy listens on a1"));
        assert!(find(&[route("https://shop.test", "it has no task")], vec![443]).ends_with("it has no task"));
        let paths = [route("https://shop.test", ""), route("https://shop.test/api", "it has no task")];
        assert!(find(&paths, vec![443]).ends_with("it has no task"));
        assert!(find(&[route("https://www.shop.test", "")], vec![443]).ends_with("serves shop.test"));
    }
}
