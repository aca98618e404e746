//! Reads the facts that a machine reports about itself.
//!
//! The function `print_facts` of `actions.sh` runs on the machine, and prints lines of the form `NAME=VALUE`.
//! A name can occur several times:
//!
//! ```text
//! kernel=6.1.0-18-amd64
//! feature=systemd
//! feature=overlay
//! agent.state=active
//! ```

use crate::{
    failure::{Failure, Result},
    output::time::now_millis,
    shell::Shell,
    steps::{PARALLEL_MACHINES, run_all},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{StreamExt, stream};
use std::{
    io::{IsTerminal, stdin},
    net::Ipv4Addr,
    ops::RangeInclusive,
};
use wharf_identity::{Identity, Leaf};
use wharf_units::text::escape_value;

pub(super) const CONTROLLER: &str = "controller";
pub(super) const AGENT: &str = "agent";
pub(super) const REGISTRY: &str = "registry";

/// Machine with the facts from its last inspection.
pub(super) struct Machine {
    pub(super) shell: Shell,
    pub(super) facts: Facts,
}

/// Output of `print_facts`. It has no secrets.
#[derive(Debug, Default)]
pub(super) struct Facts {
    values: Vec<(String, String)>,
    /// Controller, agent and registry.
    pub(super) programs: Vec<Program>,
    /// Lower bound of the difference between the machine's clock and the clock of this computer, in seconds.
    pub(super) clock_error: u64,
}

/// State of one of Wharf's programs on a machine.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) role: &'static str,
    /// Cluster and id from its certificate, if it has joined a cluster. This is only the machine's claim;
    /// `proof::verify` checks it.
    pub(super) identity: Option<Identity>,
    /// `ActiveState` of its systemd unit.
    pub(super) state: String,
    /// Id of its running process, so that a restart can be noticed.
    pub(super) process: String,
    /// Path of the program that its unit starts.
    pub(super) path: String,
    /// True if its file was replaced after its start.
    pub(super) is_outdated: bool,
}

impl Program {
    /// Returns whether systemd runs it or tries to.
    pub(super) fn is_wanted(&self) -> bool {
        !matches!(self.state.as_str(), "" | "inactive")
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_wanted() && self.state != "active"
    }
}

impl Facts {
    /// Reads the facts of a machine. The machine also tries to connect to `controllers`, and reports each
    /// failure as the fact `unreachable`.
    pub(super) async fn read(shell: &Shell, controllers: &[String]) -> Result<Self> {
        Self::call("print_facts", shell, controllers).await
    }

    /// As `read`, but also reads the kernel's features, the addresses and the firewall, which takes longer.
    pub(super) async fn read_all(shell: &Shell, controllers: &[String]) -> Result<Self> {
        Self::call("print_all_facts", shell, controllers).await
    }

    async fn call(function: &str, shell: &Shell, controllers: &[String]) -> Result<Self> {
        let words: Vec<&str> = [function].into_iter().chain(controllers.iter().map(String::as_str)).collect();
        let start = now_millis() / 1000;
        let text = shell.call(&words).await?;
        Facts::parse(&text, &(start..=now_millis() / 1000))
            .map_err(|problem| Failure::failed(format!("{}: {problem}", shell.name)))
    }

    /// Parses the output of `print_facts`. `period` is the time from the request to the answer by this
    /// computer's clock, in seconds since the epoch.
    pub(super) fn parse(text: &str, period: &RangeInclusive<u64>) -> anyhow::Result<Self> {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let values = pairs.map(|(name, value)| (escape_value(name), escape_value(value))).collect();
        let mut facts = Facts { values, ..Facts::default() };
        // The machine has read its clock within `period`, so only the distance from that period is surely an
        // error.
        facts.clock_error = facts.get("time").parse().map_or(0, |time: u64| {
            let behind = period.start().saturating_sub(time);
            let ahead = time.saturating_sub(*period.end());
            behind.max(ahead)
        });
        for role in [CONTROLLER, AGENT, REGISTRY] {
            let get = |name: &str| facts.get(&format!("{role}.{name}")).to_owned();
            let certificate = facts.find(&format!("{role}.certificate"));
            let identity = certificate.map(|text| {
                parse_identity(text).ok_or_else(|| {
                    anyhow::anyhow!("/var/lib/wharf/{role}/identity/cert.pem is missing or damaged; restore it, or move its directory away")
                })
            });
            let state = get("state");
            let process = get("process");
            let path = get("program");
            let program = Program {
                role,
                identity: identity.transpose()?,
                state,
                process,
                path,
                is_outdated: facts.has("outdated", role),
            };
            facts.programs.push(program);
        }
        Ok(facts)
    }

    pub(super) fn find(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns a value, which is empty if the machine could not find it.
    pub(super) fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    /// Returns whether a fact that can have several values has this one.
    pub(super) fn has(&self, name: &str, value: &str) -> bool {
        self.values.iter().any(|pair| pair.0 == name && pair.1 == value)
    }

    /// Returns all values of a fact.
    pub(super) fn list<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |pair| pair.0 == name).map(|pair| pair.1.as_str())
    }

    /// Returns the machine's IPv4 addresses, each with its link (network interface). The links that Wharf,
    /// Docker and libvirt create for containers and virtual machines are left out.
    pub(super) fn list_addresses(&self) -> impl Iterator<Item = (&str, Ipv4Addr)> {
        let is_inner =
            |link: &str| ["wh", "vx", "docker", "br-", "virbr"].iter().any(|name| link.starts_with(name));
        let links = self.list("link").filter_map(|line| line.split_once(' '));
        links
            .filter(move |(link, _)| !is_inner(link))
            .filter_map(|(link, address)| Some((link, address.parse().ok()?)))
    }

    /// Returns whether Docker runs containers on the machine.
    pub(super) fn has_docker_containers(&self) -> bool {
        self.find("docker_container").is_some()
    }

    /// Returns whether a container of Docker publishes a TCP port at all addresses.
    pub(super) fn is_published_by_docker(&self, port: u16) -> bool {
        let start = format!("0.0.0.0:{port}->");
        let mut published = self.list("docker_container").flat_map(|ports| ports.split(", "));
        published.any(|text| text.starts_with(&start) && text.ends_with("/tcp"))
    }

    /// Returns the id that a program of this machine has in its cluster, or `None` if the program has not
    /// joined one.
    pub(super) fn find_id(&self, role: &str) -> Option<&str> {
        let program = self.programs.iter().find(|program| program.role == role)?;
        Some(&program.identity.as_ref()?.id)
    }

    /// Returns the cluster of each program that has joined one.
    pub(super) fn list_clusters(&self) -> impl Iterator<Item = &str> {
        self.programs.iter().filter_map(|program| Some(program.identity.as_ref()?.cluster.as_str()))
    }

    /// Returns the roles of the programs that have joined a cluster.
    pub(super) fn list_roles(&self) -> Vec<&'static str> {
        self.programs
            .iter()
            .filter(|program| program.identity.is_some())
            .map(|program| program.role)
            .collect()
    }

    /// Returns whether any program of the machine has joined a cluster.
    pub(super) fn is_member(&self) -> bool {
        self.list_clusters().next().is_some()
    }

    /// Returns whether systemd runs the program of `role`, or tries to.
    pub(super) fn is_wanted(&self, role: &str) -> bool {
        self.programs.iter().any(|program| program.role == role && program.is_wanted())
    }

    /// Returns whether a controller was only ever started by hand. Its unit would start it without
    /// `--advertise`, and so change its address to the machine's host name.
    pub(super) fn lacks_controller_settings(&self) -> bool {
        self.find_id(CONTROLLER).is_some()
            && !self.is_wanted(CONTROLLER)
            && self.has("unconfigured", CONTROLLER)
    }

    pub(super) fn to_text(&self) -> String {
        self.values.iter().flat_map(|(name, value)| [name, "=", value, "\n"]).collect()
    }
}

fn parse_identity(certificate: &str) -> Option<Identity> {
    Some(Leaf::from_der(&STANDARD.decode(certificate).ok()?).ok()?.identity)
}

impl Machine {
    pub(super) async fn inspect(destination: &str, controllers: &[String]) -> Result<Self> {
        let shell = Shell::remote(destination)?;
        let facts = Facts::read_all(&shell, controllers).await?;
        Ok(Machine { shell, facts })
    }

    /// Logs in to several machines, and fails unless that works for all.
    pub(super) async fn inspect_all(destinations: &[String], controllers: &[String]) -> Result<Vec<Self>> {
        // The logins are done already. `run_all` only combines their failures into one.
        run_all(Self::inspect_each(destinations, controllers).await.into_iter().map(std::future::ready)).await
    }

    /// Logs in to several machines. On a terminal, that is one after the other, because `ssh` and `sudo` may
    /// ask questions.
    pub(super) async fn inspect_each(destinations: &[String], controllers: &[String]) -> Vec<Result<Self>> {
        let logins = stream::iter(destinations).map(|destination| Machine::inspect(destination, controllers));
        logins.buffered(if stdin().is_terminal() { 1 } else { PARALLEL_MACHINES }).collect().await
    }

    pub(super) async fn refresh(&mut self) -> Result<()> {
        self.facts = Facts::read(&self.shell, &[]).await?;
        Ok(())
    }

    /// Returns whether both are the same computer, perhaps with different names. It compares the kernel's
    /// random boot ids.
    pub(super) fn is_same(&self, other: &Machine) -> bool {
        self.facts.get("boot") == other.facts.get("boot")
    }
}

#[cfg(test)]
impl Facts {
    /// Returns the facts of a suitable machine. Lines of `changes` come first, and so replace single values.
    /// Each of `members` is a role and its id in the cluster `home`.
    pub(super) fn example(changes: &str, members: &[(&str, &str)]) -> Self {
        let usual = "time=1000\nsystem=Linux\nkernel=6.1.0-18-amd64\nbits=64\nfree_kib=20000000\nfeature=systemd\n\
                     feature=overlay\nfeature=cgroups\nfeature=memory";
        let mut facts = Facts::parse(&format!("{changes}\n{usual}"), &(1000..=1002)).unwrap();
        for (role, id) in members {
            let program = facts.programs.iter_mut().find(|program| program.role == *role).unwrap();
            program.identity = Some(Identity::new("home", role.parse().unwrap(), id).unwrap());
        }
        facts
    }
}
