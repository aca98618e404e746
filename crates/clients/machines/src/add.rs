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
//! If a machine or this computer has a new address, the module `reconnect` mends that before step 2.
//!
//! With `--restore`, step 4 restores the cluster instead of creating it, and its volumes follow at the end.
//!
//! Every step skips what is already done, so the command can be repeated after a failure.
//!
//! `Facts` are what a machine reports about itself. `Members` are the controllers and nodes of the cluster.
//! Where `members` is `None`, the user has no context (stored connection) for the cluster yet, and the first
//! machine creates it.

pub(super) mod addresses;
pub(super) mod controllers;
mod earlier;
mod encryption;
mod first;
mod ports;
mod reconnect;
mod registries;
mod restore;

use crate::{
    account_rules,
    checks::{self, Finding, reject_problems},
    client::Client,
    cluster_steps::ClusterSteps,
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    failure::{Failure, Result},
    login::GlobalOptions,
    members::{Members, SSH_LABEL, fetch_node_token, fetch_proxy, label_node},
    options::AddMachines,
    output::{print_line, print_sentence},
    probe,
    prompts::confirm,
    proof::prove_node,
    release::{Package, Release, check_default_release},
    shell::Shell,
    steps::{POLL_INTERVAL, START_TIMEOUT, advise, run_all},
};
use ports::PortPlan;
use reconnect::Inspection;
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};
use wharf_model::NodeState;
use wharf_proto::v1::Node;

/// Number of existing nodes with which the network of the new ones is tested.
const TESTED_OLD_NODES: usize = 3;
const REPEAT_ADVICE: &str =
    "When you have corrected that, run this command again: it continues where it has stopped";

/// Machine to add.
struct Addition {
    machine: Machine,
    /// Address at which other machines reach it. If it is empty, `wharf-setup` finds one.
    address: String,
    /// Package to install; `None` if the machine keeps the programs that it has.
    package: Option<Package>,
}

/// Runs the steps that the module's comment lists.
pub async fn add<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    options: GlobalOptions<'_>,
    args: &AddMachines,
    cluster: &dyn ClusterSteps,
) -> Result<()> {
    if !args.address.is_empty() && args.address.len() != args.machines.len().max(1) {
        return Err(Failure::usage("give --address once for each machine, in their order"));
    }
    // Exactly one of these is set: the context of the cluster to create, or the members of the existing
    // cluster.
    let mut new_context = first::find_new_context(options)?;
    let restore = restore::Restore::prepare(&args.restore)?;
    // A restore never uses the present context, whose cluster may be the running original.
    let Inspection { mut additions, members, has_reconnected } = if restore.is_some() {
        Inspection {
            additions: inspect(args, /* members */ None).await?,
            members: None,
            has_reconnected: false,
        }
    } else {
        Box::pin(reconnect::inspect_cluster(&open_client, args, new_context.as_deref())).await?
    };
    if args.local {
        return if has_reconnected {
            Ok(())
        } else {
            print_line("this machine has no new address; nothing to do")
        };
    }
    if has_reconnected {
        // The further plan depends on the reconnected cluster.
        if args.dry_run {
            return Ok(());
        }
        new_context = None;
    }
    if let (Some(_), Some(first)) = (&restore, additions.first()) {
        new_context = Some(restore::choose_context(first, options).await?);
    }
    let refuse = |failure| {
        advise(failure, if has_reconnected { "Nothing else was changed" } else { "Nothing was changed" })
    };
    let private =
        if members.is_some() { encryption::fetch_private_ranges(open_client()?).await } else { Vec::new() };
    let encrypting = encryption::list_encrypting_machines(&additions, members.as_ref(), &private);
    reject_problems(&check(&additions, members.as_ref(), &encrypting)).map_err(refuse)?;
    if members.is_some() && !args.dry_run {
        check_right_to_join(open_client()?, &additions).await.map_err(refuse)?;
    }
    let release = args.from.as_deref().map(Release::new);
    run_all(additions.iter_mut().map(|addition| addition.choose_package(release.as_ref()))).await?;
    if let (Some(from), Some(members)) = (&args.from, &members)
        && additions.iter().any(|addition| addition.package.is_some())
    {
        check_default_release(from, members).map_err(refuse)?;
    }
    let controllers_line = controllers::describe_plan(args, &additions, members.as_ref())?;

    // The firewalls of the existing machines must admit the new ones, so they are part of the plan.
    let existing = ports::inspect_members(&additions, members.as_ref()).await;
    let proxy = if members.is_some() { fetch_proxy(open_client()?).await } else { None };
    let ports = PortPlan::create(&additions, &existing, members.as_ref(), proxy.as_ref(), encrypting).await;
    reject_problems(&ports.check().await?).map_err(refuse)?;
    print_additions(&additions, new_context.as_deref(), args)?;
    if let Some((restore, first)) = restore.as_ref().zip(additions.first()) {
        Box::pin(restore.print_plan(first)).await?;
    }
    let standbys_line = registries::describe_plan(&additions, members.as_ref(), controllers_line.is_some());
    let accounts_line =
        if members.is_some() { account_rules::describe_plan(open_client()?).await } else { None };
    let mut changes = ports.describe();
    changes.extend([controllers_line, accounts_line, standbys_line].into_iter().flatten());
    changes.iter().try_for_each(|line| print_line(line))?;
    if args.dry_run {
        return Ok(());
    }
    // After a reconnection, a plan that only tests the nodes needs no second question.
    let is_test = changes.is_empty() && additions.iter().all(Addition::is_complete);
    confirm("Continue?", args.yes || (has_reconnected && is_test)).await?;
    ports
        .apply()
        .await
        .map_err(|failure| advise(failure, &format!("Nothing was installed. {REPEAT_ADVICE}")))?;

    for addition in &additions {
        crate::uninstalls::forget(&addition.machine.shell.name);
    }
    let has_docker = additions.iter().any(|addition| addition.machine.facts.has_docker_containers());
    let steps = async {
        run_all(additions.iter().map(|addition| addition.install(release.as_ref()))).await?;
        let mut restored = None;
        if let (Some(context), Some(first)) = (&new_context, additions.first()) {
            match &restore {
                Some(restore) => {
                    Box::pin(restore.confirm_state(first, args.yes)).await?;
                    restored = Some(Box::pin(restore.start_cluster(first, context, options)).await?);
                }
                None => first::create_cluster(first, context).await?,
            }
        }
        let client = match &restored {
            Some(client) => client,
            None => open_client()?,
        };
        let controller_addresses =
            Members::fetch(client).await.map_err(first::explain_unreachable)?.list_addresses();
        let nodes =
            run_all(additions.iter_mut().map(|addition| addition.join(client, &controller_addresses)))
                .await?;
        if restore.is_some() {
            let own = additions.iter().zip(&nodes).take(args.controllers.unwrap_or(1).max(1));
            restore::trust_machines(client, own.collect()).await?;
        }
        test_network(client, &nodes).await?;
        let destinations = controllers::add_controllers(
            client,
            args,
            additions.into_iter().map(|addition| addition.machine).collect(),
        )
        .await?;
        account_rules::admit_accounts(client).await?;
        registries::add_standbys(client, &destinations).await?;
        match &restore {
            Some(restore) => Box::pin(restore.finish(client, &nodes, cluster)).await,
            None => Ok(()),
        }
    };
    steps.await.map_err(|failure| advise(failure, REPEAT_ADVICE))?;
    if has_docker {
        print_line("Docker's containers keep running; to move them to Wharf with their data: wharf adopt")?;
    }
    Ok(())
}

/// Fails if the cluster would give the caller no token for new nodes, so that no machine is changed in vain.
async fn check_right_to_join(client: &Client, additions: &[Addition]) -> Result<()> {
    if additions.iter().all(|addition| addition.machine.facts.find_id(AGENT).is_some()) {
        return Ok(());
    }
    fetch_node_token(client).await.map(drop).map_err(|failure| Failure {
        message: format!("context {}: {}", client.context, failure.message),
        ..failure
    })
}

/// Prints the lines of the plan that say what happens on each machine.
fn print_additions(additions: &[Addition], new_context: Option<&str>, args: &AddMachines) -> Result<()> {
    for (position, addition) in additions.iter().enumerate() {
        let created_context = if position == 0 { new_context } else { None };
        print_line(&addition.describe(created_context))?;
        let Machine { shell, facts } = &addition.machine;
        let tools: Vec<&str> = facts.list("missing_tool").collect();
        if !tools.is_empty() {
            print_line(&format!("{}: install {} from its distribution", shell.name, tools.join(", ")))?;
        }
        if args.address.is_empty()
            && let Some(line) = addition.describe_other_addresses()
        {
            print_line(&line)?;
        }
    }
    Ok(())
}

/// Logs in to the machines, reads their facts, and chooses their addresses. Without `--address`, a machine
/// gets the source address of its route to the first controller, which it reports as the fact `address`.
async fn inspect(args: &AddMachines, members: Option<&Members>) -> Result<Vec<Addition>> {
    let choose_address = |position: usize, machine: &Machine| {
        args.address
            .get(position)
            .map_or_else(|| machine.facts.get("address").to_owned(), ToString::to_string)
    };
    let mut controllers = members.map(Members::list_addresses).unwrap_or_default();
    if args.local {
        let shell = Shell::local();
        let facts = Facts::read_all(&shell, &controllers).await?;
        return Ok(vec![Addition {
            machine: Machine { shell, facts },
            address: String::new(),
            package: None,
        }]);
    }
    let mut machines = Vec::new();
    // The first machine of a new cluster becomes the first controller. It is inspected alone, because the
    // other machines need its address to look up their routes.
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
/// cluster, or has done so in an earlier attempt. `encrypting` names the machines that need WireGuard.
fn check(additions: &[Addition], members: Option<&Members>, encrypting: &BTreeSet<String>) -> Vec<Finding> {
    // If the first machine has a controller already, the machines may belong to that controller's cluster.
    let first_controller = additions
        .first()
        .map(|first| &first.machine.facts)
        .filter(|facts| facts.find_id(CONTROLLER).is_some());
    let expected_cluster = first_controller.and_then(|facts| facts.list_clusters().next());
    let mut findings = Vec::new();
    for (position, Addition { machine, address, .. }) in additions.iter().enumerate() {
        let name = &machine.shell.name;
        let facts = &machine.facts;
        let creates_cluster = members.is_none() && position == 0;
        let roles: &[&str] = if creates_cluster { &[CONTROLLER, AGENT, REGISTRY] } else { &[AGENT] };
        findings.extend(checks::check_system(name, facts, roles));
        if encrypting.contains(name) {
            findings.extend(checks::check_encryption(name, facts));
        }
        findings.extend(checks::check_address(name, facts, address));
        match members {
            Some(members) => findings.extend(checks::check_membership(name, facts, members)),
            None => findings.extend(checks::check_cluster_id(name, facts, expected_cluster)),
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

impl Addition {
    /// Sets `self.package`. `release` is the directory or URL with packages that the user has named, if any.
    async fn choose_package(&mut self, release: Option<&Release>) -> Result<()> {
        let Machine { shell, facts } = &self.machine;
        let is_installed = !facts.get("installation").is_empty();
        self.package = match release {
            // A member keeps its programs. Only `wharf upgrade` replaces them, because it checks the
            // cluster's health while it does.
            _ if is_installed && facts.is_member() => None,
            Some(release) => {
                let package = release.find_package(shell).await?;
                if package.version == facts.get("version") { None } else { Some(package) }
            }
            None if is_installed => None,
            None => {
                return Err(Failure::usage(format!(
                    "there are no packages to install on {}; name their directory or URL with --from or WHARF_RELEASE; \
                     deploy/package builds them",
                    shell.name
                )));
            }
        };
        Ok(())
    }

    /// Returns whether the machine is a node already, and gets no package.
    fn is_complete(&self) -> bool {
        let facts = &self.machine.facts;
        self.package.is_none() && facts.find_id(AGENT).is_some() && facts.find("missing_tool").is_none()
    }

    /// Returns the machine's line of the plan. `new_context` is set for the machine that creates the cluster.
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

    /// Points out the machine's other addresses. The chosen address belongs to the default route, which on a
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
        let shell = &self.machine.shell;
        if let (Some(release), Some(package)) = (release, &self.package) {
            eprintln!("{}: installing version {}", shell.name, package.version);
            release.store(shell, package).await?;
            shell.call(&["install_programs", &package.name]).await?;
        }
        for line in shell.call(&["complete_tools"]).await?.lines() {
            eprintln!("{}", Finding::warning(&shell.name, line));
        }
        Ok(())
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
        // An agent that has joined in an earlier attempt has its certificate, so it needs no join token.
        let token =
            if facts.find_id(AGENT).is_some() { String::new() } else { fetch_node_token(client).await? };
        shell.call(&["join_cluster", AGENT, &token, &controllers.join(","), &self.address]).await?;
        *facts = Facts::read(shell, controllers).await?;
        let proven = prove_node(client, shell, facts).await?;

        let deadline = Instant::now() + START_TIMEOUT;
        let node = loop {
            match Members::fetch(client).await?.find_node(facts) {
                Some(node) if node.state() == Some(NodeState::Ready) => break node.clone(),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => return Err(shell.fail_with_log(AGENT, "its node does not become ready").await),
            }
        };
        // Record the SSH destination, so that later commands find the machine by the name of its node.
        label_node(client, &proven, SSH_LABEL, shell.name.clone()).await?;
        print_sentence(&format!("{}: node {} is ready", shell.name, node.name))?;
        Ok(node)
    }
}

/// Tests the network between the added nodes, and between them and a few existing nodes.
async fn test_network(client: &Client, added: &[Node]) -> Result<()> {
    let members = Members::fetch(client).await?;
    let (new_nodes, old_nodes): (Vec<&Node>, Vec<&Node>) =
        members.nodes.iter().partition(|node| added.iter().any(|new| new.id == node.id));
    let (mut tested, untested): (Vec<&Node>, Vec<&Node>) =
        new_nodes.into_iter().partition(|node| probe::can_test(node));
    // `trouble` is a fault that keeps a node from starting tasks, such as a full disk.
    let explain_untested = |node: &Node| {
        let place = format!("node {}", node.name);
        match node.description.as_ref().filter(|machine| !machine.trouble.is_empty()) {
            Some(machine) => Finding::problem(&place, &machine.trouble),
            None => Finding::warning(
                &place,
                "it was not tested, because it accepts no tasks; see: wharf get nodes",
            ),
        }
    };
    reject_problems(&untested.into_iter().map(explain_untested).collect::<Vec<_>>())?;
    tested.extend(old_nodes.into_iter().filter(|node| probe::can_test(node)).take(TESTED_OLD_NODES));
    let outcome = probe::test_network(client, &tested).await?;
    reject_problems(&outcome.findings)?;
    outcome.describe_success().map_or(Ok(()), |line| print_sentence(&line))
}
