//! Keeps the addresses of users and tokens admitted in the firewalls of all controllers, through SSH.
//! Accounts store their addresses, so that later controllers admit them too. The controller's port is all
//! that they need, because it also leads to the registry.

use crate::{
    checks::Finding,
    client::Client,
    client_addresses::shares_machine,
    facts::{CONTROLLER, Facts, Machine},
    failure::{Failure, Result, UNREACHABLE},
    firewall::{
        self, Gaps,
        account_removal::remove_account_rules,
        needs::{CONTROLLER_PORT, Host, Need, Source},
    },
    members::{Members, SSH_LABEL},
};
use futures::future::join_all;
use std::collections::BTreeSet;
use wharf_model::{AccessKind, AddressRange};
use wharf_proto::v1::{Controller, ListAccessRequest, access_record::Value};

/// Change of the firewalls of the controllers.
struct Change {
    members: Members,
    /// Addresses of all accounts.
    wanted: BTreeSet<AddressRange>,
    /// Addresses that no account has any more.
    released: Vec<AddressRange>,
}

/// Changes the firewalls after an account has got the addresses in `added`, or lost those in `former`. A
/// machine on which that fails causes a warning.
///
/// # Errors
/// If a request fails, or the cluster has not stored the addresses.
pub async fn update_firewalls(
    client: &Client,
    added: &[AddressRange],
    former: &[AddressRange],
) -> Result<()> {
    let wanted = fetch_addresses(client).await?;
    if added.iter().any(|range| !wanted.contains(range)) {
        return Err(Failure::failed(
            "this cluster stores no addresses of accounts yet: upgrade all controllers first",
        ));
    }
    let released: Vec<AddressRange> =
        former.iter().copied().filter(|range| !wanted.contains(range)).collect();
    if !added.is_empty() || !released.is_empty() {
        Change { members: Members::fetch(client).await?, wanted, released }.apply().await;
    }
    if !added.is_empty() {
        eprintln!(
            "A cloud's security groups must allow {CONTROLLER_PORT} from {}, too.",
            format_ranges(added)
        );
    }
    Ok(())
}

/// Returns the line of a plan for [`admit_accounts`], if any account has addresses.
pub(super) async fn describe_plan(client: &Client) -> Option<String> {
    let wanted = fetch_addresses(client).await.ok().filter(|wanted| !wanted.is_empty())?;
    Some(format!(
        "then: on controllers that lack the rules for users and tokens, open {CONTROLLER_PORT} for {}",
        format_ranges(&wanted)
    ))
}

/// Adds the rules that the controllers lack for accounts, as new controllers do.
pub(super) async fn admit_accounts(client: &Client) -> Result<()> {
    let wanted = match fetch_addresses(client).await {
        Ok(wanted) => wanted,
        Err(failure) if failure.exit_code == UNREACHABLE => return Err(failure),
        // After a refusal, the rules stay as they are.
        Err(_) => BTreeSet::new(),
    };
    if !wanted.is_empty() {
        Change { members: Members::fetch(client).await?, wanted, released: Vec::new() }.apply().await;
    }
    Ok(())
}

async fn fetch_addresses(client: &Client) -> Result<BTreeSet<AddressRange>> {
    let request = &ListAccessRequest { kind: AccessKind::Account.to_string(), name: String::new() };
    let response = client.call(|mut api| async move { api.list_access(request.clone()).await }).await?;
    let mut addresses = BTreeSet::new();
    for record in response.records {
        if let Some(Value::Account(account)) = record.value {
            addresses.extend(account.addresses.iter().filter_map(|text| text.parse::<AddressRange>().ok()));
        }
    }
    Ok(addresses)
}

fn format_ranges<'a>(ranges: impl IntoIterator<Item = &'a AddressRange>) -> String {
    let format = |range: &AddressRange| {
        if range.prefix_length() == 0 { "everybody".to_owned() } else { range.to_string() }
    };
    ranges.into_iter().map(format).collect::<Vec<_>>().join(", ")
}

impl Change {
    async fn apply(&self) {
        let mut controllers = Vec::new();
        let mut destinations = Vec::new();
        for controller in &self.members.controllers {
            let nodes = self.members.nodes.iter();
            let mut own =
                nodes.filter(|node| shares_machine(node, controller) || node.name == controller.name);
            match own.find_map(|node| node.labels.get(SSH_LABEL)) {
                Some(destination) => {
                    controllers.push(controller);
                    destinations.push(destination.clone());
                }
                None => self.warn(controller, &format!("Its machine has no node with the label {SSH_LABEL}")),
            }
        }
        let machines = Machine::inspect_each(&destinations, &[]).await;
        let steps = controllers.into_iter().zip(machines).map(|(controller, machine)| async move {
            let result = match machine {
                Ok(machine) => self.apply_on(controller, machine).await,
                Err(failure) => Err(failure),
            };
            if let Err(failure) = result {
                self.warn(controller, &failure.message);
            }
        });
        join_all(steps).await;
    }

    async fn apply_on(&self, controller: &Controller, mut machine: Machine) -> Result<()> {
        let name = machine.shell.name.clone();
        let is_own =
            self.members.find_controller(&machine.facts).is_some_and(|found| found.id == controller.id);
        let host = firewall::find_host(&machine.facts, &self.members, /* proxy */ None).filter(|_| is_own);
        let host = host.ok_or_else(|| Failure::failed(format!("{name} is another machine")))?;
        let mut needs: Vec<Need> = self
            .wanted
            .iter()
            .map(|range| Need { source: Source::of_account(*range), port: CONTROLLER_PORT })
            .collect();
        // A member or this computer has no rule of its own if an account's rule already covered it.
        let admitted = self.list_admitted(&machine.facts, &host);
        if remove_account_rules(&machine, &self.released).await? {
            let ranges = format_ranges(&self.released);
            eprintln!("{name}: removed the rules for {CONTROLLER_PORT} from {ranges}");
            machine.facts = Facts::read_all(&machine.shell, &[]).await?;
            needs.extend(admitted);
        }
        let gaps = Gaps::find(&name, &machine.facts, host.address, needs);
        for line in gaps.describe_plan() {
            eprintln!("{line}");
        }
        for warning in gaps.close(&machine).await? {
            eprintln!("{warning}");
        }
        Ok(())
    }

    /// Returns the needs of the members and of this computer at the controller's port that a firewall meets.
    fn list_admitted(&self, facts: &Facts, host: &Host) -> Vec<Need> {
        let host = Host { roles: vec![CONTROLLER], ..host.clone() };
        let mut needs = firewall::list_needs(facts, &host, &Host::list_members(&self.members));
        needs.extend(firewall::list_client_needs(facts, &host));
        let unmet = Gaps::find(&host.name, facts, host.address, needs.clone()).needs;
        needs.retain(|need| need.port == CONTROLLER_PORT && !unmet.contains(need));
        needs
    }

    fn warn(&self, controller: &Controller, cause: &str) {
        let mut steps = Vec::new();
        if !self.wanted.is_empty() {
            steps.push(format!("allow {CONTROLLER_PORT} from {}", format_ranges(&self.wanted)));
        }
        if !self.released.is_empty() {
            steps.push(format!(
                "remove the rules for {}, and then run wharf doctor on it",
                format_ranges(&self.released)
            ));
        }
        let text = format!("if it has a firewall, change that yourself: {}. {cause}", steps.join("; "));
        eprintln!("{}", Finding::warning(&format!("controller {}", controller.name), &text));
    }
}
