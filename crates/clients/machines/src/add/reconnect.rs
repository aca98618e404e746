//! Part of `wharf machine add`: reconnects a cluster after a machine or this computer has got a new address.
//! It precedes the other steps, which need a cluster that this computer reaches.
//!
//! 1. Through SSH alone: open the firewalls of the named machines, and restart the programs of a *moved*
//!    machine with its new address.
//! 2. Reach the cluster at the named machines, and store their addresses in the context.
//! 3. Let the other machines admit the new addresses, and find a moved controller.
//! 4. Move the registry. It keeps its name, as after a failover, so images, Compose files and the contexts of
//!    other people stay valid, and no container restarts.
//! 5. Remove the rules for the former addresses, which a stranger may get.
//!
//! A moved machine records its former addresses until the end, so the command can be repeated.

use super::{Addition, addresses::update_context, first, inspect};
use crate::{
    address_change::AddressChange,
    checks::Finding,
    client::Client,
    client_addresses::{format_address, parse_remote_host, shares_machine},
    contexts::Contexts,
    facts::{AGENT, CONTROLLER, Facts, Machine, REGISTRY},
    failure::{Failure, Result, UNREACHABLE},
    firewall::{self, Gaps, needs::Host, removal},
    members::{Members, SSH_LABEL, fetch_token},
    operations::registry_roles::{promote, wait_for_answer},
    options::AddMachines,
    output::{advise_wharf, print_line, print_sentence},
    prompts::confirm,
    proof::{self, prove_node},
    registries::Registries,
    shell::Shell,
    steps::{POLL_INTERVAL, START_TIMEOUT, advise},
};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};
use wharf_model::NodeState;
use wharf_proto::v1::Node;

/// Named machines, and their cluster.
pub(super) struct Inspection {
    pub(super) additions: Vec<Addition>,
    /// `None` if the first machine creates the cluster, or the context for it.
    pub(super) members: Option<Members>,
    /// True if the user has confirmed a reconnection, or a dry run has printed its plan.
    pub(super) has_reconnected: bool,
}

/// State of this computer's connection when the command starts.
enum Connection<'a> {
    Working(Members),
    /// The client of the context, and why it does not reach the cluster.
    Lost(&'a Client, Failure),
    /// There is no context yet.
    Missing,
}

/// Named machine that belongs to the cluster.
struct Party<'a> {
    addition: &'a Addition,
    /// It has the new address of a moved machine.
    host: Host,
    change: Option<AddressChange>,
}

struct Reconnection<'a> {
    parties: Vec<Party<'a>>,
    /// True if this computer does not reach the cluster.
    is_locked_out: bool,
    /// Addresses of the named controllers, as this computer and as the cluster knows them.
    entrances: Vec<String>,
}

/// Logs in to the named machines, and reconnects the cluster if that is necessary.
pub(super) async fn inspect_cluster<'a>(
    open_client: &impl Fn() -> Result<&'a Client>,
    args: &AddMachines,
    new_context: Option<&str>,
) -> Result<Inspection> {
    let connection = match new_context {
        Some(_) => Connection::Missing,
        None => {
            let client = open_client()?;
            match Members::fetch(client).await {
                Ok(members) => Connection::Working(members),
                Err(failure) if failure.exit_code == UNREACHABLE => Connection::Lost(client, failure),
                Err(failure) => return Err(failure),
            }
        }
    };
    let inspected = inspect(args, connection.find_members()).await;
    let mut additions = inspected.map_err(|failure| match &connection {
        Connection::Lost(_, outage) => advise(outage.clone(), &format!("error: {}", failure.message)),
        _ => failure,
    })?;
    let reconnection = Reconnection::plan(&additions, args, &connection).await?;
    let lines = reconnection.describe(&connection);
    if lines.is_empty() {
        let members = match connection {
            Connection::Working(members) => Some(members),
            Connection::Missing => None,
            Connection::Lost(_, outage) => return Err(reconnection.explain_outage(outage)),
        };
        return Ok(Inspection { additions, members, has_reconnected: false });
    }
    if let Connection::Lost(client, _) = &connection {
        check_other_contexts(client, &reconnection.entrances)?;
    }
    lines.iter().try_for_each(|line| print_sentence(line))?;
    if args.dry_run {
        return Ok(Inspection { additions, members: None, has_reconnected: true });
    }
    confirm("Continue?", args.yes).await?;
    let applied = reconnection.apply(open_client, new_context).await;
    let members = applied.map_err(|failure| advise(failure, super::REPEAT_ADVICE))?;
    for Addition { machine, .. } in &mut additions {
        machine.facts = Facts::read_all(&machine.shell, &members.list_addresses()).await?;
    }
    Ok(Inspection { additions, members: Some(members), has_reconnected: true })
}

impl Connection<'_> {
    fn find_members(&self) -> Option<&Members> {
        if let Connection::Working(members) = self { Some(members) } else { None }
    }

    /// Returns the id of the cluster, unless it has yet to be created.
    fn find_cluster(&self, additions: &[Addition]) -> Option<String> {
        match self {
            Connection::Working(members) => Some(members.cluster.clone()),
            Connection::Lost(client, _) => Some(client.credentials.get().identity().cluster.clone()),
            Connection::Missing => {
                let facts = &additions.first()?.machine.facts;
                facts.find_id(CONTROLLER)?;
                facts.list_clusters().next().map(str::to_owned)
            }
        }
    }
}

impl<'a> Party<'a> {
    /// Returns `None` if the machine was removed from the cluster, or has no IPv4 address.
    fn create(
        addition: &'a Addition,
        change: Option<AddressChange>,
        members: Option<&Members>,
    ) -> Option<Self> {
        let Machine { shell, facts } = &addition.machine;
        let mut host = match members {
            Some(members) => firewall::find_host(facts, members, /* proxy */ None)?,
            None => {
                let known = [facts.get("advertised"), facts.get("address")];
                let address = known.into_iter().find_map(|text| text.parse().ok())?;
                Host::new(&shell.name, address, &facts.list_roles())
            }
        };
        if let Some(change) = &change {
            host.address = change.address;
        }
        Some(Party { addition, host, change })
    }

    fn has_controller(&self) -> bool {
        self.addition.machine.facts.find_id(CONTROLLER).is_some()
    }

    /// Returns whether a running registry has a former or the new address in its options. It has no identity
    /// if an earlier attempt has failed.
    fn moves_registry(&self, change: &AddressChange) -> bool {
        let facts = &self.addition.machine.facts;
        let is_own = |host: &str| change.has_replaced(host) || host == change.address.to_string();
        facts.is_wanted(REGISTRY) && facts.list("registry_host").any(is_own)
    }
}

impl<'a> Reconnection<'a> {
    async fn plan(
        additions: &'a [Addition],
        args: &AddMachines,
        connection: &Connection<'_>,
    ) -> Result<Self> {
        let cluster = connection.find_cluster(additions);
        let mut parties = Vec::new();
        for (position, addition) in additions.iter().enumerate() {
            let Machine { shell, facts } = &addition.machine;
            if facts.is_member() && facts.list_clusters().all(|own| Some(own) == cluster.as_deref()) {
                let change = AddressChange::find(&shell.name, facts, args.address.get(position).copied())?;
                parties.extend(Party::create(addition, change, connection.find_members()));
            }
        }
        let mut entrances = Vec::new();
        for party in parties.iter().filter(|party| party.has_controller()) {
            let outer = party.addition.machine.shell.find_host().await;
            let outer = outer.and_then(|host| parse_remote_host(&host));
            for host in outer.into_iter().chain([party.host.address.to_string()]) {
                let address = format_address(&host, first::CONTROLLER_PORT);
                if !entrances.contains(&address) {
                    entrances.push(address);
                }
            }
        }
        // No firewall stands between a machine and itself.
        let is_locked_out = connection.find_members().is_none() && !args.local;
        Ok(Reconnection { parties, is_locked_out, entrances })
    }

    fn list_moves(&self) -> Vec<(&Party<'a>, &AddressChange)> {
        self.parties.iter().filter_map(|party| Some((party, party.change.as_ref()?))).collect()
    }

    /// Returns the rules that a machine lacks for the moved machines, and for this computer.
    fn find_gaps<'m>(&self, Machine { shell, facts }: &'m Machine, host: &Host) -> Gaps<'m> {
        let moved = Vec::from_iter(self.list_moves().into_iter().map(|(party, _)| party.host.clone()));
        let mut needs = firewall::list_needs(facts, host, &moved);
        if self.is_locked_out {
            needs.extend(firewall::list_client_needs(facts, host));
        }
        Gaps::find(&shell.name, facts, host.address, needs)
    }

    /// Returns the lines of the plan; none if there is nothing to reconnect.
    fn describe(&self, connection: &Connection<'_>) -> Vec<String> {
        let moves = self.list_moves();
        let can_help = match connection {
            Connection::Lost(..) => !self.entrances.is_empty(),
            _ => !moves.is_empty(),
        };
        if !can_help {
            return Vec::new();
        }
        let mut lines = Vec::new();
        for (party, change) in &moves {
            let (name, former) = (&party.addition.machine.shell.name, change.format_former());
            lines.push(format!(
                "{name}: its address has changed from {former} to {}; restart Wharf's programs with the new one, \
                 while containers keep running",
                change.address
            ));
            if party.moves_registry(change) {
                lines.push(format!("{name}: give its registry a new certificate; the names of images stay"));
            }
            lines.push(format!("other machines: admit {} in place of {former}", change.address));
        }
        for party in &self.parties {
            lines.extend(self.find_gaps(&party.addition.machine, &party.host).describe_plan());
        }
        if let Connection::Lost(client, _) = connection {
            let mut unknown = self.entrances.clone();
            unknown.retain(|address| !client.addresses().contains(address));
            if !unknown.is_empty() {
                lines.push(format!(
                    "context {}: reach the cluster at {}",
                    client.context,
                    unknown.join(", ")
                ));
            }
        }
        if self.is_locked_out && !lines.is_empty() {
            lines.push("other controllers: admit this computer".to_owned());
        }
        lines
    }

    /// Adds to the failure of the connection why this command cannot mend it.
    fn explain_outage(&self, outage: Failure) -> Failure {
        let finding = if self.entrances.is_empty() {
            "None of the named machines has a controller of this cluster; name one that has"
        } else {
            "The named machines have their addresses, and their own firewalls admit this computer"
        };
        advise(outage, finding)
    }

    /// Takes the steps, and returns the members afterwards.
    async fn apply<'c>(
        &self,
        open_client: &impl Fn() -> Result<&'c Client>,
        new_context: Option<&str>,
    ) -> Result<Members> {
        self.change_named_machines().await?;
        if let (Some(name), Some(party)) = (new_context, self.parties.first()) {
            let Machine { shell, facts } = &party.addition.machine;
            if let Some(change) = &party.change {
                shell.call(&["await_admin_context", &change.address.to_string()]).await?;
            }
            first::save_context(party.addition, name, facts.has("feature", "bootstrap")).await?;
        }
        let client = open_client()?;
        client.add_addresses(&self.entrances);
        // There may be no leader until the other controllers admit the moved ones. But a stale read comes
        // last, because a controller that has just started may not have applied its log yet.
        let members = match Members::fetch(client).await {
            Ok(members) => members,
            Err(_) => Members::read(client, /* stale */ true).await.map_err(first::explain_unreachable)?,
        };
        // The other machines open their ports for what the moved ones claim.
        for (party, _) in self.list_moves() {
            let Machine { shell, facts } = &party.addition.machine;
            prove_node(client, shell, facts).await?;
            if party.has_controller() {
                prove_controller(client, &party.addition.machine).await?;
            }
        }
        let others = self.change_other_machines(&members).await;
        for (party, change) in self.list_moves() {
            wait_for_address(client, &party.addition.machine, change).await?;
        }
        self.save_entrances(client).await?;
        for (party, change) in self.list_moves() {
            if party.moves_registry(change) {
                move_registry(client, &party.addition.machine, change).await?;
            }
        }
        let members = Members::fetch(client).await?;
        self.release_former_addresses(&others, &members).await?;
        Ok(members)
    }

    /// Takes step 1.
    async fn change_named_machines(&self) -> Result<()> {
        for Party { addition: Addition { machine, .. }, host, .. } in &self.parties {
            crate::checks::reject_problems(&self.find_gaps(machine, host).close(machine).await?)?;
        }
        for (party, change) in self.list_moves() {
            let shell = &party.addition.machine.shell;
            // If all controllers have moved, none can tell the others.
            for (other, its_change) in self.list_moves() {
                if other.has_controller() && its_change != change {
                    call_with_addresses(shell, &["follow_controller"], its_change).await?;
                }
            }
            call_with_addresses(shell, &["change_address"], change).await?;
        }
        Ok(())
    }

    /// Takes step 3, and returns the other machines that were changed. A failure is a warning.
    async fn change_other_machines(&self, members: &Members) -> Vec<Machine> {
        let has_moves = !self.list_moves().is_empty();
        let is_concerned = |node: &&Node| {
            let is_named =
                |party: &Party<'_>| party.addition.machine.facts.find_id(AGENT) == Some(node.id.as_str());
            !self.parties.iter().any(is_named)
                && (has_moves
                    || members.controllers.iter().any(|controller| shares_machine(node, controller)))
        };
        let warn = |node: &Node, cause: &str| {
            let command = advise_wharf(["doctor", "USER@HOST"]);
            let text = format!("it may not admit the new address; to see what it lacks: {command}. {cause}");
            eprintln!("{}", Finding::warning(&format!("node {}", node.name), &text));
        };
        let (mut nodes, mut destinations) = (Vec::new(), Vec::new());
        for node in members.nodes.iter().filter(is_concerned) {
            match node.labels.get(SSH_LABEL) {
                Some(destination) => {
                    nodes.push(node);
                    destinations.push(destination.clone());
                }
                None => warn(node, &format!("It has no label {SSH_LABEL}")),
            }
        }
        let mut changed = Vec::new();
        for (node, machine) in nodes.into_iter().zip(Machine::inspect_each(&destinations, &[]).await) {
            let result = match machine {
                Ok(machine) => self.change_other_machine(&machine, node, members).await.map(|()| machine),
                Err(failure) => Err(failure),
            };
            match result {
                Ok(machine) => changed.push(machine),
                Err(failure) => warn(node, &failure.message),
            }
        }
        // A named machine that has not moved may have lost its controller, too.
        for party in self.parties.iter().filter(|party| party.change.is_none()) {
            if let Err(failure) = self.redirect_programs(&party.addition.machine.shell, members).await {
                eprintln!("warning: {}", failure.message);
            }
        }
        changed
    }

    async fn change_other_machine(&self, machine: &Machine, node: &Node, members: &Members) -> Result<()> {
        let Machine { shell, facts } = machine;
        let host = match firewall::find_host(facts, members, /* proxy */ None) {
            Some(host) if members.find_node(facts) == Some(node) => host,
            _ => return Err(Failure::failed(format!("{} is another machine", shell.name))),
        };
        let gaps = self.find_gaps(machine, &host);
        gaps.describe_plan().iter().try_for_each(|line| print_line(line))?;
        crate::checks::reject_problems(&gaps.close(machine).await?)?;
        self.redirect_programs(shell, members).await
    }

    /// Gives the programs of a machine the new addresses of the controllers, if all of them have moved.
    /// Otherwise the programs learn them from a controller that has stayed, and need no restart.
    async fn redirect_programs(&self, shell: &Shell, members: &Members) -> Result<()> {
        let mut moves = self.list_moves();
        moves.retain(|(party, _)| party.has_controller());
        if moves.len() == members.controllers.len() {
            for (_, change) in moves {
                call_with_addresses(shell, &["follow_controller"], change).await?;
            }
        }
        Ok(())
    }

    /// Puts the addresses of the named controllers first in the context, and drops their former ones.
    async fn save_entrances(&self, client: &Client) -> Result<()> {
        // The client's own update, which begins with its first connection, knows only the stored addresses.
        client.finish_context_updates().await;
        client.add_addresses(&self.entrances);
        let moves = self.list_moves();
        let is_former = |address: &str| {
            moves.iter().any(|(party, change)| party.has_controller() && change.has_replaced(address))
        };
        update_context(client, |contexts, name| {
            let mut context = contexts.load(name)?;
            context.addresses.retain(|address| !is_former(address) && !self.entrances.contains(address));
            context.addresses = [self.entrances.as_slice(), context.addresses.as_slice()].concat();
            contexts.save(&context)
        })
    }

    /// Takes step 5.
    async fn release_former_addresses(&self, others: &[Machine], members: &Members) -> Result<()> {
        let mut released = BTreeSet::new();
        for (party, change) in self.list_moves() {
            for former in &change.former {
                let host = Host::new(&party.host.name, *former, &[]);
                released.extend(removal::list_released_addresses(&host, members));
            }
        }
        for machine in self.parties.iter().map(|party| &party.addition.machine).chain(others) {
            removal::remove_on(machine, &released).await?;
        }
        for (party, change) in self.list_moves() {
            let shell = &party.addition.machine.shell;
            shell.call(&["forget_former_addresses"]).await?;
            print_sentence(&format!("{}: the cluster uses its address {}", shell.name, change.address))?;
        }
        Ok(())
    }
}

/// Fails if another context leads to these controllers. A restored cluster has the id of its original, so the
/// machine of a drill would otherwise pass as the original's at a new address.
fn check_other_contexts(client: &Client, entrances: &[String]) -> Result<()> {
    if !client.has_stored_context() {
        return Ok(());
    }
    let contexts = Contexts::open()?;
    let (own, credentials) = (client.addresses(), client.credentials.get());
    for name in contexts.names()? {
        let Ok(context) = contexts.load(&name) else { continue };
        let shares = |addresses: &[String]| context.addresses.iter().any(|known| addresses.contains(known));
        let has_same_id = context
            .credentials()
            .is_ok_and(|other| other.identity().cluster == credentials.identity().cluster);
        if name != client.context && has_same_id && shares(entrances) && !shares(&own) {
            return Err(Failure::usage(format!(
                "the named machines belong to the context {name}, which may be a restored copy of this cluster or its \
                 original; select it with --context. If both are one cluster, run: {}",
                advise_wharf(["context", "set", &client.context, "--addresses", &entrances.join(",")])
            )));
        }
    }
    Ok(())
}

/// Fails unless a moved machine has the key of its controller. That signs itself a certificate for its new
/// address, with a new key, soon after its start. So the certificate is read again, and a failure is repeated
/// once.
async fn prove_controller(client: &Client, Machine { shell, facts }: &Machine) -> Result<()> {
    let prove = async || {
        let current = Facts::read(shell, &[]).await?;
        if current.find_id(CONTROLLER) != facts.find_id(CONTROLLER) {
            return Err(Failure::failed(format!("{}: it claims another controller than before", shell.name)));
        }
        proof::verify(shell, &current, CONTROLLER, &client.credentials.get()).await
    };
    if prove().await.is_ok() { Ok(()) } else { prove().await }
}

/// Calls a function of `address.sh`, whose last arguments are the addresses of a change.
async fn call_with_addresses(shell: &Shell, start: &[&str], change: &AddressChange) -> Result<()> {
    let addresses = change.list_words();
    let words: Vec<&str> = start.iter().copied().chain(addresses.iter().map(String::as_str)).collect();
    shell.call(&words).await.map(drop)
}

/// Waits until the cluster knows the node and the controller of a machine by their new address.
async fn wait_for_address(client: &Client, machine: &Machine, change: &AddressChange) -> Result<()> {
    let Machine { shell, facts } = machine;
    let has_arrived = |node: &Node| {
        node.state() == Some(NodeState::Ready)
            && node.description.as_ref().is_some_and(|found| found.address == change.address.to_string())
    };
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let members = Members::fetch(client).await?;
        let late = if members.find_controller(facts).is_some_and(|found| change.has_replaced(&found.address))
        {
            CONTROLLER
        } else if members.find_node(facts).is_some_and(has_arrived) {
            return Ok(());
        } else {
            AGENT
        };
        if Instant::now() > deadline {
            let problem = format!("its {late} does not report from {}", change.address);
            return Err(shell.fail_with_log(late, &problem).await);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Takes step 4. To the cluster, the registry at the new address is another replica with the same store.
async fn move_registry(client: &Client, machine: &Machine, change: &AddressChange) -> Result<()> {
    let Machine { shell, facts } = machine;
    let address = format_address(&change.address.to_string(), first::REGISTRY_PORT);
    let registries = Registries::fetch(client).await?;
    // Only a registry with a primary can be served from another address than its name.
    let port = format!(":{}", first::REGISTRY_PORT);
    let named =
        registries.list().find(|found| change.has_replaced(&found.host) && found.host.ends_with(&port));
    let kept_name = match named {
        Some(registry) if !registry.primary.is_empty() => registry.host.as_str(),
        _ => "",
    };
    let token = fetch_token(client, REGISTRY, &prove_node(client, shell, facts).await?).await?;
    eprintln!("{}: moving the registry to {address}", shell.name);
    call_with_addresses(shell, &["move_registry", &token, kept_name], change).await?;
    if let Some(registry) = named.filter(|registry| registry.primary.is_empty()) {
        eprintln!(
            "warning: registry {} cannot keep its name; to use the new one, run: {}",
            registry.host,
            advise_wharf(["registry", "replace", &registry.host, "--with", &address])
        );
    }
    for registry in
        Registries::fetch(client).await?.list().filter(|found| change.has_replaced(&found.primary))
    {
        // A standby that has all images takes over by itself.
        if registry.standbys.is_empty() {
            promote(client, &registry.host, &address).await?;
        }
        wait_for_answer(client, &registry.host).await?;
    }
    Ok(())
}
