//! Starts a replica of the cluster's image registry on the machine of a node, through SSH. `wharf machine
//! add` uses it for standbys, and `wharf registry replace` for a lost registry.

use crate::{
    checks::{self, reject_problems},
    client::Client,
    facts::{Machine, REGISTRY},
    failure::{Failure, Result},
    firewall::{
        self, Gaps,
        needs::{Host, REGISTRY_PORT},
    },
    members::{Members, fetch_token},
    output::advise_wharf,
    proof::{ProvenNode, prove_node},
};
use wharf_replicated::trust::TRUST_LABEL;

/// Machine that can run the cluster's registry.
pub struct RegistryMachine {
    machine: Machine,
    proven: ProvenNode,
    host: Host,
    members: Members,
}

impl RegistryMachine {
    /// Logs in to the machine of a trusted node, and checks it. `word` is the node's name, or a destination
    /// of `ssh`.
    pub async fn inspect(client: &Client, word: &str) -> Result<Self> {
        let members = Members::fetch(client).await?;
        let machine = Machine::inspect(members.find_destination(word), &members.list_addresses()).await?;
        let Machine { shell, facts } = &machine;
        let Some((node, host)) =
            members.find_node(facts).zip(firewall::find_host(facts, &members, /* proxy */ None))
        else {
            return Err(Failure::failed(format!(
                "{} is not a node of this cluster; first run: {}",
                shell.name,
                advise_wharf(["machine", "add", &shell.name])
            )));
        };
        if node.untrusted {
            return Err(Failure::failed(format!(
                "{}: its node is not trusted; to change that, run: {}",
                shell.name,
                advise_wharf(["node", "label", &node.name, &format!("{TRUST_LABEL}=true")])
            )));
        }
        // The machine will get a join token for the registry, so it must first prove that it has this node's
        // private key.
        let proven = prove_node(client, shell, facts).await?;
        reject_problems(&checks::check_system(&shell.name, facts, &[REGISTRY]))?;
        Ok(RegistryMachine { host: Host { roles: vec![REGISTRY], ..host }, machine, proven, members })
    }

    /// Returns `HOST:PORT` of the registry.
    pub fn format_registry_address(&self) -> String {
        format!("{}:{}", self.host.address, REGISTRY_PORT.number)
    }

    /// Returns the lines of the plan for this machine.
    pub fn describe_plan(&self) -> Vec<String> {
        let start =
            format!("{}: start a registry at {}", self.machine.shell.name, self.format_registry_address());
        [start].into_iter().chain(self.find_gaps().describe_plan()).collect()
    }

    /// Opens the registry's port in the firewall, and starts the registry unless it runs. With `primary`, it
    /// becomes a standby that copies that registry.
    pub async fn start_registry(&self, client: &Client, primary: Option<&str>) -> Result<()> {
        let Machine { shell, facts } = &self.machine;
        reject_problems(&self.find_gaps().close(&self.machine).await?)?;
        // A registry that has joined in an earlier attempt needs no join token.
        let token = if facts.find_id(REGISTRY).is_some() {
            String::new()
        } else {
            fetch_token(client, REGISTRY, &self.proven).await?
        };
        let controllers = self.members.list_addresses().join(",");
        let address = self.host.address.to_string();
        shell
            .call(&["join_cluster", REGISTRY, &token, &controllers, &address, primary.unwrap_or_default()])
            .await
            .map(drop)
    }

    /// Returns the rules that the machine's firewall lacks, so that the members and this computer reach the
    /// registry.
    fn find_gaps(&self) -> Gaps<'_> {
        let Machine { shell, facts } = &self.machine;
        let needs = [
            firewall::list_needs(facts, &self.host, &Host::list_members(&self.members)),
            firewall::list_client_needs(facts, &self.host),
        ];
        Gaps::find(&shell.name, facts, self.host.address, needs.concat())
    }
}
