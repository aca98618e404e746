//! Explains the result of a connection attempt. The attempt decides whether the connection works; the other
//! facts only choose the cause.

use super::{find_container, join, published::PublishedPort};
use crate::output::advise_wharf;
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};
use wharf_model::{NodeState, TaskState};
use wharf_proto::v1::{Network, ProbedConnection, Service, Task, probed_connection::Outcome};

/// Everything that is known about a connection.
pub(super) struct Facts<'a> {
    /// Task that has tried it, and its service.
    pub(super) task: &'a Task,
    pub(super) service: Option<&'a Service>,
    pub(super) host: &'a str,
    pub(super) port: u16,
    /// Networks that the user may read.
    pub(super) networks: &'a [Network],
    pub(super) attempt: &'a ProbedConnection,
    /// Present if the host is the name of a service that the user may read.
    pub(super) destination: Option<Destination<'a>>,
    /// Present if the address is a node's, and a service that the user may read publishes the port there.
    pub(super) published: Option<PublishedPort>,
}

/// Service that a connection is meant for.
pub(super) struct Destination<'a> {
    pub(super) service: &'a Service,
    /// Tasks that start or run.
    pub(super) tasks: Vec<Task>,
    /// A task whose node no longer reports.
    pub(super) lost: Option<Task>,
    /// Listeners of some of the running tasks, by the names of the tasks.
    pub(super) listeners: Vec<(String, Listeners)>,
}

/// Addresses at which a task accepts TCP connections.
pub(super) enum Listeners {
    Known(Vec<SocketAddr>),
    /// Reason why they could not be read.
    Unknown(String),
}

/// Returns the networks that a service declares, and those to which its tasks were connected later.
fn list_networks<'a>(service: Option<&'a Service>, tasks: &'a [Task]) -> BTreeSet<&'a str> {
    let declared =
        service.and_then(find_container).into_iter().flat_map(|container| container.networks.keys());
    let connected = tasks.iter().flat_map(|task| &task.addresses).map(|address| &address.network);
    declared.chain(connected).map(String::as_str).collect()
}

/// Returns the service that `task` means by a host name. One in a network of the task is preferred, and then
/// one of its stack.
pub(super) fn find_destination<'a>(services: &'a [Service], task: &Task, host: &str) -> Option<&'a Service> {
    let host = host.strip_prefix("tasks.").unwrap_or(host);
    let without_slot = host.rsplit_once('.').filter(|(_, slot)| slot.parse::<u32>().is_ok());
    let host = without_slot.map_or(host, |(name, _)| name);
    let is_named = |service: &&Service| {
        let Some((stack, name)) = service.name.split_once('/') else { return false };
        let uses = find_container(service).into_iter().flat_map(|container| container.networks.values());
        let aliases = uses.flat_map(|network| network.aliases.iter().cloned());
        let mut names = [name.to_owned(), format!("{name}.{stack}"), format!("{stack}_{name}")]
            .into_iter()
            .chain(aliases);
        names.any(|name| name.eq_ignore_ascii_case(host))
    };
    let own_networks = list_networks(/* service */ None, std::slice::from_ref(task));
    services.iter().filter(is_named).max_by_key(|service| {
        let is_near = list_networks(Some(*service), &[]).iter().any(|name| own_networks.contains(name));
        (is_near, service.stack == task.stack)
    })
}

impl Facts<'_> {
    fn list_own_networks(&self) -> BTreeSet<&str> {
        list_networks(self.service, std::slice::from_ref(self.task))
    }

    fn list_shared_networks<'a>(&'a self, destination: &'a Destination<'_>) -> BTreeSet<&'a str> {
        &self.list_own_networks() & &list_networks(Some(destination.service), &destination.tasks)
    }

    /// Returns the task's `network_mode`, unless that gives it networks of its own.
    fn find_special_mode(&self) -> Option<&str> {
        let mode = find_container(self.service?)?.network_mode.as_str();
        (!matches!(mode, "" | "bridge")).then_some(mode)
    }

    /// Returns whether all networks of the task are known to be `internal`.
    fn is_confined(&self) -> bool {
        let is_internal = |name: &&str| {
            let mut named = self.networks.iter().filter(|network| network.name == *name);
            named.any(|network| network.spec.as_ref().is_some_and(|spec| spec.internal))
        };
        let own = self.list_own_networks();
        !own.is_empty() && own.iter().all(is_internal)
    }

    /// Returns the name and the result of each check.
    pub(super) fn list_checks(&self) -> Vec<(&'static str, String)> {
        let Facts { task, host, port, attempt, .. } = self;
        let name = match attempt.address.as_str() {
            "" => format!("{host} has no address"),
            address => format!("{host} is {address}"),
        };
        let mut checks = vec![("from", format!("{} on {}", task.name, task.node)), ("name", name)];
        let networks = match &self.destination {
            Some(to) => format!("shared with {}: {}", to.service.name, join(self.list_shared_networks(to))),
            None => join(self.list_own_networks()),
        };
        checks.push(("networks", networks));
        if self.is_confined() {
            checks.push(("rule", "all of the task's networks are internal".to_owned()));
        }
        checks.extend(self.published.iter().map(|published| ("rule", published.describe_rule())));
        if let Some(destination) = &self.destination {
            for (task, listeners) in &destination.listeners {
                let result = match listeners {
                    Listeners::Known(addresses) => format!("{task}: {}", join(addresses)),
                    Listeners::Unknown(reason) => format!("{task}: not checked: {reason}"),
                };
                checks.push(("listeners", result));
            }
            let unchecked = destination.tasks.len() - destination.listeners.len();
            if unchecked > 0 {
                checks.push(("listeners", format!("not checked in {unchecked} of the tasks")));
            }
        }
        let outcome = match attempt.outcome() {
            Outcome::Connected => "connected",
            Outcome::Refused => "refused",
            Outcome::TimedOut => "no response",
            Outcome::Unreachable => "unreachable",
            Outcome::UnknownName | Outcome::LookupFailed | Outcome::Unspecified => "not tried",
        };
        checks.push(("attempt", format!("port {port}/tcp: {outcome}")));
        checks
    }

    /// Returns the cause of a failure with the next step, or `None` if the connection works.
    pub(super) fn find_problem(&self) -> Option<String> {
        let destination = self.destination.as_ref();
        if self.attempt.outcome() == Outcome::Connected {
            // The next connection may go to another replica, but not to one that is still starting.
            let to = destination?;
            let are_ready = to.tasks.iter().all(|task| task.state() == Some(TaskState::Running));
            let has_choice = to.tasks.len() > 1 && !self.list_shared_networks(to).is_empty();
            return if are_ready && has_choice { self.explain_listeners(to) } else { None };
        }
        let cause = self.explain_source().or_else(|| self.explain_destination(destination?));
        Some(cause.unwrap_or_else(|| self.explain_outcome()))
    }

    fn explain_source(&self) -> Option<String> {
        let name = &self.task.name;
        if self.attempt.address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
            return Some(format!(
                "{} is {name} itself, which listens at: {}; call another service by its name",
                self.host,
                join(&self.attempt.listeners)
            ));
        }
        if self.task.lacks_networks {
            let advice = advise_wharf(["describe", "task", name]);
            return Some(format!("its node cannot connect {name} to its networks; to see why: {advice}"));
        }
        let mode = self.find_special_mode()?;
        (mode == "none" || (mode == "host" && self.destination.is_some())).then(|| {
            format!("{name} has network_mode: {mode}, so it is in no network of the cluster; remove that key")
        })
    }

    fn explain_destination(&self, destination: &Destination<'_>) -> Option<String> {
        let name = &destination.service.name;
        let theirs = list_networks(Some(destination.service), &destination.tasks);
        // A task with another mode has the networks of another service.
        if self.find_special_mode().is_none() && self.list_shared_networks(destination).is_empty() {
            return Some(format!(
                "{} (networks: {}) and {name} (networks: {}) share no network; list one network under \
                 networks: of both services, and apply the file",
                self.task.service,
                join(self.list_own_networks()),
                join(theirs)
            ));
        }
        let advice = advise_wharf(["describe", "service", name]);
        if destination.tasks.is_empty() {
            if let Some(lost) = &destination.lost {
                let is_down = lost.node_state() == Some(NodeState::Down);
                return Some(format!(
                    "{name} has no running task, because node {} {}; see: {}",
                    lost.node,
                    if is_down { "is down" } else { "does not answer" },
                    advise_wharf(["status"])
                ));
            }
            return Some(format!("{name} has no running task; to see why: {advice}"));
        }
        self.explain_listeners(destination).or_else(|| {
            let is_ready = destination.tasks.iter().any(|task| task.state() == Some(TaskState::Running));
            (!is_ready).then(|| {
                format!("{name} gets no connections until a task has passed its health check; see: {advice}")
            })
        })
    }

    /// Names the first task that does not accept connections of other tasks at the port.
    fn explain_listeners(&self, destination: &Destination<'_>) -> Option<String> {
        let port = self.port;
        destination.listeners.iter().find_map(|(task, listeners)| {
            let Listeners::Known(addresses) = listeners else { return None };
            let at_port: Vec<&SocketAddr> =
                addresses.iter().filter(|address| address.port() == port).collect();
            if at_port.is_empty() {
                return Some(format!(
                    "no program of {task} listens on port {port}; use the port inside the container, not a \
                     published one, or see: {}",
                    advise_wharf(["logs", task])
                ));
            }
            at_port.iter().all(|address| address.ip().is_loopback()).then(|| {
                format!("{task} listens only at {}; let its program listen at 0.0.0.0:{port}", join(&at_port))
            })
        })
    }

    fn explain_outcome(&self) -> String {
        let Facts { task, host, port, .. } = self;
        let (name, address) = (&task.name, &self.attempt.address);
        let outcome = self.attempt.outcome();
        if self.destination.is_none() && self.is_confined() && outcome != Outcome::Refused {
            return format!(
                "{name} has only networks with internal: true, so it reaches only the services in them; check \
                 the name, or add another network to the service"
            );
        }
        // A node drops the packets that a rule does not admit.
        if outcome == Outcome::TimedOut
            && let Some(cause) = self.published.as_ref().and_then(PublishedPort::explain_silence)
        {
            return cause;
        }
        let list_services = advise_wharf(["get", "services"]);
        match outcome {
            Outcome::UnknownName => format!(
                "{name} finds no address for {host}; check the name, and that its service shares a network \
                 with the task: {list_services}"
            ),
            Outcome::LookupFailed => format!(
                "{host} is no service in the networks of {name}, and its name servers give no answer; check \
                 the name ({list_services}), then the service's dns: and the name servers of {}",
                task.node
            ),
            Outcome::Refused => format!(
                "{address} refuses port {port}: no program listens there, or a firewall rejects it; check the \
                 port and the server"
            ),
            _ if self.destination.is_some() => format!(
                "packets from {} do not reach {host}; the usual cause is a lost node ({}), or a firewall between \
                 the nodes, which an admin finds with: {}",
                task.node,
                advise_wharf(["status"]),
                advise_wharf(["doctor"])
            ),
            _ => format!(
                "{address} does not answer on port {port}; a task reaches other tasks only in its own networks, \
                 and a published port only if x-wharf-allow and the firewalls admit it; check these, and the \
                 routes of {}",
                task.node
            ),
        }
    }
}
