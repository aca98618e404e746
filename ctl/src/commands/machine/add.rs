//! `wharf machine add`: checks machines through SSH, installs Wharf on them, and joins them. If there is no
//! cluster yet, the first machine creates it.
//!
//! 1. Inspect the machines, check them, and choose their packages. Nothing is changed yet.
//! 2. Print the plan, and ask for confirmation.
//! 3. Open the ports in the machines' firewalls.
//! 4. Install the programs, create the cluster if necessary, and join each machine as a node.
//! 5. Test the network between the nodes.
//! 6. Add controllers and standbys of the registry, if there are enough machines.
//!
//! Every step skips what is already done, so the command can be repeated after a failure.

pub(super) mod addresses;
mod controllers;
mod first;
mod ports;
mod registries;

use super::{
    POLL_INTERVAL, START_TIMEOUT, advise,
    checks::{self, Finding},
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    members::{Members, SSH_LABEL, fetch_proxy, fetch_token},
    probe,
    release::{Package, Release},
    run_all,
};
use crate::{
    cli::AddMachines,
    client::{Client, request_id},
    commands::confirm,
    failure::{Failure, Result},
    login::GlobalOptions,
    output::{print_line, sanitize},
};
use ports::PortPlan;
use tokio::time::{Instant, sleep};
use wharf_cluster::model::NodeState;
use wharf_proto::v1::{Node, SetNodeLabelsRequest};

/// Number of existing nodes with which the network of the new ones is tested.
const TESTED_OLD_NODES: usize = 3;
const REPEAT_ADVICE: &str =
    "When you have corrected that, run this command again: it continues where it has stopped";

/// Machine to add.
struct Addition {
    machine: Machine,
    /// Address at which other machines reach it. If it is empty, `wharf-setup` finds one.
    address: String,
    /// Package to install, unless the machine has its programs.
    package: Option<Package>,
}

pub(super) async fn add<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    options: GlobalOptions<'_>,
    args: &AddMachines,
) -> Result<()> {
    if !args.address.is_empty() && args.address.len() != args.machines.len() {
        return Err(Failure::usage("give --address once for each machine, in their order"));
    }
    // Exactly one of these is set: the context of the cluster to create, or the members of the existing
    // cluster.
    let new_context = first::find_new_context(options)?;
    let members = match new_context {
        Some(_) => None,
        None => Some(Members::fetch(open_client()?).await?),
    };
    let mut additions = inspect(args, members.as_ref()).await?;
    let refuse = |failure| advise(failure, "Nothing was changed");
    reject_problems(&check(&additions, members.as_ref())).map_err(refuse)?;
    let release = args.from.as_deref().map(Release::new);
    run_all(additions.iter_mut().map(|addition| addition.choose_package(release.as_ref()))).await?;
    let controllers = controllers::describe_plan(args, &additions, members.as_ref())?;

    let existing = ports::inspect_members(&additions, members.as_ref()).await;
    let proxy = if members.is_some() { fetch_proxy(open_client()?).await } else { None };
    let ports = PortPlan::create(&additions, &existing, members.as_ref(), proxy.as_ref()).await;
    reject_problems(&ports.check().await?).map_err(refuse)?;
    for (position, addition) in additions.iter().enumerate() {
        let created_context = if position == 0 { new_context.as_deref() } else { None };
        print_line(&addition.describe(created_context))?;
        if args.address.is_empty()
            && let Some(line) = addition.describe_other_addresses()
        {
            print_line(&line)?;
        }
    }
    let standbys = registries::describe_plan(&additions, members.as_ref(), controllers.is_some());
    for line in ports.describe().into_iter().chain(controllers).chain(standbys) {
        print_line(&line)?;
    }
    if args.dry_run {
        return Ok(());
    }
    confirm("Continue?", args.yes).await?;
    ports
        .apply()
        .await
        .map_err(|failure| advise(failure, &format!("Nothing was installed. {REPEAT_ADVICE}")))?;

    let steps = async {
        run_all(additions.iter().map(|addition| addition.install(release.as_ref()))).await?;
        if let (Some(context), Some(first)) = (&new_context, additions.first()) {
            first::create_cluster(first, context).await?;
        }
        let client = open_client()?;
        let controllers = Members::fetch(client).await.map_err(first::explain_unreachable)?.list_addresses();
        let nodes = run_all(additions.iter_mut().map(|addition| addition.join(client, &controllers))).await?;
        test_network(client, &nodes).await?;
        controllers::add_controllers(
            client,
            args,
            additions.into_iter().map(|addition| addition.machine).collect(),
        )
        .await?;
        registries::add_standbys(client, &args.machines).await
    };
    steps.await.map_err(|failure| advise(failure, REPEAT_ADVICE))
}

async fn inspect(args: &AddMachines, members: Option<&Members>) -> Result<Vec<Addition>> {
    let choose_address = |position: usize, machine: &Machine| {
        args.address
            .get(position)
            .map_or_else(|| machine.facts.get("address").to_owned(), ToString::to_string)
    };
    let mut controllers = members.map(Members::list_addresses).unwrap_or_default();
    let mut machines = Vec::new();
    // The addresses of the others depend on their routes to the first controller.
    if let (None, Some(destination)) = (members, args.machines.first()) {
        let first = Machine::inspect(destination, &[]).await?;
        let address = choose_address(0, &first);
        if !address.is_empty() {
            controllers.push(format!("{address}:{}", first::CONTROLLER_PORT));
        }
        machines.push(first);
    }
    machines.extend(Machine::inspect_all(&args.machines[machines.len()..], &controllers).await?);
    let create = |(position, machine)| Addition {
        address: choose_address(position, &machine),
        machine,
        package: None,
    };
    Ok(machines.into_iter().enumerate().map(create).collect())
}

/// Returns the problems and warnings of the machines. `members` is `None` if the first machine creates the
/// cluster, or has done so in an earlier attempt.
fn check(additions: &[Addition], members: Option<&Members>) -> Vec<Finding> {
    let first = additions
        .first()
        .map(|first| &first.machine.facts)
        .filter(|facts| facts.find_id(CONTROLLER).is_some());
    let mut findings = Vec::new();
    for (position, Addition { machine, address, .. }) in additions.iter().enumerate() {
        let name = &machine.shell.name;
        let facts = &machine.facts;
        let creates_cluster = members.is_none() && position == 0;
        let roles: &[&str] = if creates_cluster { &[CONTROLLER, AGENT, REGISTRY] } else { &[AGENT] };
        findings.extend(checks::check_system(name, facts, roles));
        findings.extend(checks::check_address(name, facts, address));
        match members {
            Some(members) => findings.extend(checks::check_membership(name, facts, members)),
            None => findings.extend(checks::check_cluster_id(
                name,
                facts,
                first.and_then(|first| first.list_clusters().next()),
            )),
        }
        if let Some(same) = additions[..position].iter().find(|other| other.machine.is_same(machine)) {
            findings.push(Finding::problem(
                name,
                &format!("it is the same machine as {}; name it once", same.machine.shell.name),
            ));
        }
    }
    findings
}

/// Prints the warnings, and fails with the problems.
pub(super) fn reject_problems(findings: &[Finding]) -> Result<()> {
    let (problems, warnings): (Vec<_>, Vec<_>) = findings.iter().partition(|finding| finding.is_problem);
    warnings.iter().for_each(|warning| eprintln!("{warning}"));
    let problems: Vec<&str> = problems.iter().map(|problem| problem.text.as_str()).collect();
    if problems.is_empty() { Ok(()) } else { Err(Failure::failed(problems.join("\nerror: "))) }
}

impl Addition {
    async fn choose_package(&mut self, release: Option<&Release>) -> Result<()> {
        let Machine { shell, facts } = &self.machine;
        let is_installed = !facts.get("installation").is_empty();
        self.package = match release {
            // Only `wharf upgrade` replaces the programs of a member, because it looks after the cluster.
            _ if is_installed && facts.is_member() => None,
            Some(release) => Some(release.find_package(shell).await?)
                .filter(|package| package.version != facts.get("version")),
            None if is_installed => None,
            None => {
                return Err(Failure::usage(format!(
                    "{}: Wharf is not installed there; build a release with deploy/package, and name its directory or URL with \
                     --from or WHARF_RELEASE",
                    shell.name
                )));
            }
        };
        Ok(())
    }

    /// `new_context` is set for the machine that creates the cluster.
    fn describe(&self, new_context: Option<&str>) -> String {
        let Machine { shell, facts } = &self.machine;
        let install = self
            .package
            .as_ref()
            .map_or_else(String::new, |package| format!("install {}, and ", package.name));
        let place = if self.address.is_empty() { "its default address" } else { &self.address };
        let step = match new_context {
            Some(context) if facts.is_member() => format!("add its cluster as the context {context}"),
            Some(context) => format!(
                "create a cluster at {place}, with a controller, a registry, a node and the context {context}"
            ),
            None if facts.find_id(AGENT).is_some() => "test its node, which has joined already".to_owned(),
            None => format!("join as a node at {place}"),
        };
        format!("{} ({}): {install}{step}", shell.name, facts.get("hostname"))
    }

    /// Points out the machine's other addresses. The chosen address is that of the default route, which on a
    /// cloud machine usually leads to the internet, and not to the private network.
    fn describe_other_addresses(&self) -> Option<String> {
        let Machine { shell, facts } = &self.machine;
        let others = facts.list_addresses().filter(|(_, address)| address.to_string() != self.address);
        let others: Vec<String> = others.map(|(link, address)| format!("{address} ({link})")).collect();
        (!others.is_empty() && !facts.is_member()).then(|| {
            format!(
                "{}: it also has {}; to use another address, give --address",
                shell.name,
                others.join(", ")
            )
        })
    }

    async fn install(&self, release: Option<&Release>) -> Result<()> {
        let (Some(release), Some(package), shell) = (release, &self.package, &self.machine.shell) else {
            return Ok(());
        };
        eprintln!("{}: installing version {}", shell.name, package.version);
        release.store(shell, package).await?;
        shell.call(&["install_programs", &package.name]).await.map(drop)
    }

    /// Joins as a node, and returns the node when it is ready.
    async fn join(&mut self, client: &Client, controllers: &[String]) -> Result<Node> {
        let Machine { shell, facts } = &mut self.machine;
        // Two checks were not possible earlier: the connection to the controller of a new cluster, and the
        // support for nftables, which needs the program `nft`.
        *facts = Facts::read_all(shell, controllers).await?;
        let findings = checks::check_connections(&shell.name, facts, controllers).into_iter();
        if let Some(finding) =
            findings.chain(checks::check_kernel(&shell.name, facts)).find(|found| found.is_problem)
        {
            return Err(Failure::failed(finding.text));
        }
        let token =
            if facts.find_id(AGENT).is_some() { String::new() } else { fetch_token(client, AGENT).await? };
        shell.call(&["join_cluster", AGENT, &token, &controllers.join(","), &self.address]).await?;
        *facts = Facts::read(shell, controllers).await?;

        let deadline = Instant::now() + START_TIMEOUT;
        let node = loop {
            match Members::fetch(client).await?.find_node(facts) {
                Some(node) if node.state() == Some(NodeState::Ready) => break node.clone(),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => return Err(shell.fail_with_log(AGENT, "its node does not become ready").await),
            }
        };
        let set = [(SSH_LABEL.to_owned(), shell.name.clone())].into();
        let request =
            SetNodeLabelsRequest { request_id: request_id(), node: node.id.clone(), set, remove: Vec::new() };
        client.write(request, |mut api, request| async move { api.set_node_labels(request).await }).await?;
        print_line(&sanitize(&format!("{}: node {} is ready", shell.name, node.name)))?;
        Ok(node)
    }
}

/// Tests the network between the added nodes, and between them and a few existing nodes.
async fn test_network(client: &Client, added: &[Node]) -> Result<()> {
    let members = Members::fetch(client).await?;
    let (new, old): (Vec<&Node>, Vec<&Node>) =
        members.nodes.iter().partition(|node| added.iter().any(|new| new.id == node.id));
    let (mut nodes, untested): (Vec<&Node>, Vec<&Node>) =
        new.into_iter().partition(|node| probe::can_test(node));
    let describe = |node: &Node| {
        let place = format!("node {}", node.name);
        match node.description.as_ref().filter(|machine| !machine.trouble.is_empty()) {
            Some(machine) => Finding::problem(&place, &machine.trouble),
            None => Finding::warning(
                &place,
                "it was not tested, because it accepts no tasks; see: wharf get nodes",
            ),
        }
    };
    reject_problems(&untested.into_iter().map(describe).collect::<Vec<_>>())?;
    nodes.extend(old.into_iter().filter(|node| probe::can_test(node)).take(TESTED_OLD_NODES));
    let outcome = probe::test_network(client, &nodes).await?;
    reject_problems(&outcome.findings)?;
    outcome.describe_success().map_or(Ok(()), |line| print_line(&sanitize(&line)))
}
