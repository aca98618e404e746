//! Takes one machine through its turn: drain, run the user's command, reboot, wait, activate.

use super::{
    order::{self, Pair},
    record::{Progress, Record, Stage, Workload, find_former_availability},
    workload,
};
use crate::{
    client::{Client, request_id},
    cluster_steps::{ClusterSteps, Drain},
    facts::{AGENT, CONTROLLER, Facts, Machine},
    failure::{Failure, Result},
    members::{Members, fetch_proxy, label_node, remove_label},
    options::RebootMachines,
    output::print_sentence,
    proof::ProvenNode,
    stability::{CHECK_INTERVAL, Controllers, find_trouble, wait_until_stable},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};
use wharf_model::{Availability, NodeState, REBOOT_LABEL, keywords::Keyword};
use wharf_proto::v1::{Node, TransferLeadershipRequest};

/// Time from the drain of a node with a proxy to its reboot, in which load balancers notice the drain.
const BALANCER_TIME: Duration = Duration::from_secs(10);
/// Time after which a wait names its reason.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// Machine that the user has selected.
pub(super) struct Target {
    pub(super) machine: Machine,
    /// Name of its node, or else its destination for `ssh`.
    pub(super) name: String,
    pub(super) node: Option<ProvenNode>,
    pub(super) progress: Progress,
}

impl Target {
    pub(super) fn is_unfinished(&self) -> bool {
        matches!(self.progress, Progress::Begun | Progress::Rebooted)
    }
}

/// Turn of a machine.
pub(super) struct Visit<'a> {
    pub(super) client: &'a Client,
    pub(super) cluster: &'a dyn ClusterSteps,
    pub(super) args: &'a RebootMachines,
    /// Identifies the command in records.
    pub(super) command: &'a str,
    pub(super) target: &'a Target,
    /// Handovers that the plan has promised.
    pub(super) handovers: &'a [Pair],
    /// Ids of the controllers whose turns come later.
    pub(super) waiting: BTreeSet<String>,
}

/// Result of a turn.
pub(super) struct Outcome {
    pub(super) has_rebooted: bool,
    pub(super) workload: Workload,
}

pub(super) fn accepts_tasks(node: &Node) -> bool {
    node.state() == Some(NodeState::Ready) && node.availability() == Some(Availability::Active)
}

/// Returns whether another node could take the tasks of this one. Otherwise a drain would only stop them
/// earlier, and keep them down if the command is interrupted.
pub(super) fn is_drain_useful(members: &Members, node: &Node) -> bool {
    // Nodes are `unknown` for a moment after a change of the leader.
    members.nodes.iter().any(|other| {
        other.id != node.id
            && other.state() != Some(NodeState::Down)
            && find_former_availability(other).or(other.availability()) == Some(Availability::Active)
    })
}

impl Visit<'_> {
    pub(super) async fn run(&self) -> Result<Outcome> {
        let Machine { shell, facts } = &self.target.machine;
        // The node may be drained by now, so only the first attempt has seen its workload.
        let earlier = Record::read(facts).filter(|record| record.stage != Stage::Done);
        let earlier = earlier.map(|record| record.workload);
        let outcome = if self.target.progress == Progress::Rebooted {
            Outcome { has_rebooted: false, workload: earlier.unwrap_or_default() }
        } else {
            self.drain_and_reboot(earlier).await?
        };
        self.wait_for_programs().await?;
        self.end_drain().await?;
        self.wait_for_workload(&outcome.workload).await?;
        let workload = outcome.workload.clone();
        Record { command: self.command.to_owned(), stage: Stage::Done, workload }.write(shell).await?;
        print_sentence(&format!("{} is done", self.target.name))?;
        Ok(outcome)
    }

    async fn drain_and_reboot(&self, earlier: Option<Workload>) -> Result<Outcome> {
        let Target { machine: Machine { shell, facts }, name, .. } = self.target;
        self.spare_controller().await?;
        let members = Members::fetch(self.client).await?;
        let node = members.find_node(facts);
        let drained = node.filter(|node| is_drain_useful(&members, node));
        if let Some(node) = drained {
            self.wait_for_standbys(&members, node).await?;
        }
        let workload = match (earlier, node) {
            (Some(workload), _) => workload,
            (None, Some(node)) => workload::read(self.client, node).await?,
            (None, None) => Workload::default(),
        };
        let mut record = Record { command: self.command.to_owned(), stage: Stage::Begun, workload };
        record.write(shell).await?;
        let unused_from = match drained {
            Some(node) => self.drain(node).await?,
            None => Instant::now(),
        };
        if let Some(command) = &self.args.run {
            eprintln!("{name}: running the command");
            shell.call(&["run_user_command", command]).await?;
        }
        let present = Facts::read(shell, &[]).await?;
        if self.args.if_needed && !present.has("needs", "reboot") {
            print_sentence(&format!("{name} needs no reboot"))?;
            return Ok(Outcome { has_rebooted: false, workload: record.workload });
        }
        sleep_until(unused_from).await;
        // The drain and the command may have taken long.
        self.spare_controller().await?;
        record.stage = Stage::Rebooting(present.get("boot").to_owned());
        record.write(shell).await?;
        eprintln!("{name}: rebooting");
        shell.call(&["start_reboot"]).await?;
        self.wait_for_boot(present.get("boot")).await?;
        Ok(Outcome { has_rebooted: true, workload: record.workload })
    }

    /// Waits until the other controllers have a majority without that of this machine, and lets one of them
    /// lead.
    async fn spare_controller(&self) -> Result<()> {
        let Target { machine: Machine { facts, .. }, name, .. } = self.target;
        self.wait(async || {
            let members = Members::fetch(self.client).await?;
            Ok(members.find_controller(facts).and_then(|own| order::find_quorum_risk(&members, own)))
        })
        .await?;
        let members = Members::fetch(self.client).await?;
        let own = members.find_controller(facts);
        let Some(next) = own.and_then(|own| order::choose_leader(&members, own, &self.waiting)) else {
            return Ok(());
        };
        eprintln!("{name}: handing the leadership over to {}", next.name);
        let request = TransferLeadershipRequest { request_id: request_id(), controller: next.id.clone() };
        self.client.write(request, async |mut api, request| api.transfer_leadership(request).await).await?;
        // The new leader moves no task to a node whose agent has not connected to it yet.
        let ready = Vec::from_iter(members.nodes.iter().filter(|node| accepts_tasks(node)));
        sleep(CHECK_INTERVAL).await;
        self.wait(async || {
            let nodes = Members::fetch(self.client).await?.nodes;
            let mut unknown = nodes.iter().filter(|node| node.state() == Some(NodeState::Unknown));
            let late = unknown.find(|node| ready.iter().any(|known| known.id == node.id));
            Ok(late.map(|node| format!("node {} has not connected to the new leader", node.name)))
        })
        .await
    }

    /// Waits until the volumes of a node can change to their standbys. Otherwise the drain would leave their
    /// services down.
    async fn wait_for_standbys(&self, members: &Members, node: &Node) -> Result<()> {
        // Such a node sends no copies.
        if node.state() == Some(NodeState::Down) {
            return Ok(());
        }
        let is_usable =
            |name: &str| members.nodes.iter().any(|other| other.name == name && accepts_tasks(other));
        let present = workload::list_pairs(self.client, is_usable).await?;
        let own = present.iter().chain(self.handovers).filter(|pair| pair.writer == node.name);
        let volumes = own.map(|pair| pair.volume.clone()).collect();
        self.wait_for_workload(&Workload { volumes, ..Workload::default() }).await
    }

    /// Drains the node, and returns the time from which load balancers no longer use it.
    async fn drain(&self, node: &Node) -> Result<Instant> {
        // The label also makes the leader keep the node as a standby. A user's own drain gets none.
        let availability = node.availability().filter(|availability| *availability != Availability::Drained);
        if let (Some(proven), Some(availability)) = (&self.target.node, availability) {
            label_node(self.client, proven, REBOOT_LABEL, availability.keyword().to_owned()).await?;
        }
        let proxies = fetch_proxy(self.client).await.map(|proxy| proxy.nodes);
        let may_serve =
            proxies.is_none_or(|all| all.iter().any(|proxy| proxy.id == node.id && !proxy.ports.is_empty()));
        let unused_from = Instant::now() + if may_serve { BALANCER_TIME } else { Duration::ZERO };
        eprintln!("{}: draining", node.name);
        let drain = Drain { client: self.client, node: &node.name, volumes: false, at_once: false };
        self.cluster.evacuate(&drain, /* prints_impact */ true).await?;
        Ok(unused_from)
    }

    async fn end_drain(&self) -> Result<()> {
        let members = Members::fetch(self.client).await?;
        let node = members.find_node(&self.target.machine.facts);
        let (Some(node), Some(proven)) = (node, &self.target.node) else { return Ok(()) };
        if let Some(availability) = find_former_availability(node) {
            self.cluster.set_availability(self.client, &node.id, availability).await?;
        }
        if node.labels.contains_key(REBOOT_LABEL) {
            remove_label(self.client, proven, REBOOT_LABEL).await?;
        }
        Ok(())
    }

    async fn wait_for_boot(&self, old_boot: &str) -> Result<()> {
        let shell = &self.target.machine.shell;
        self.wait(async || {
            let reason = match Facts::read(shell, &[]).await {
                Ok(facts) if ![old_boot, ""].contains(&facts.get("boot")) => return Ok(None),
                Ok(_) => "it has not shut down yet".to_owned(),
                Err(_) => format!("it is not back yet; to try it: ssh {}", shell.name),
            };
            Ok(Some(reason))
        })
        .await
    }

    async fn wait_for_programs(&self) -> Result<()> {
        let shell = &self.target.machine.shell;
        // sshd can start long before Wharf's programs, which wait for the network.
        self.wait(async || {
            let facts = Facts::read(shell, &[]).await?;
            let is_absent = |role: &&str| facts.find_id(role).is_some() && !facts.is_wanted(role);
            let trouble = match [CONTROLLER, AGENT].into_iter().find(is_absent) {
                Some(role) => Some((role, format!("its {role} has not started"))),
                None => find_trouble(self.client, &facts, Controllers::Own).await,
            };
            Ok(trouble
                .map(|(role, text)| format!("{text}; for the log, run there: journalctl -u wharf-{role}")))
        })
        .await?;
        wait_until_stable(self.client, shell, Controllers::Own).await
    }

    async fn wait_for_workload(&self, workload: &Workload) -> Result<()> {
        let since = Instant::now();
        self.wait(async || workload::find_gap(self.client, workload, since).await).await
    }

    /// Waits until `find_obstacle` finds none. Its failures are obstacles too, because the cluster may have
    /// no leader for a while.
    async fn wait(&self, find_obstacle: impl AsyncFn() -> Result<Option<String>>) -> Result<()> {
        let (name, limit) = (&self.target.name, self.cluster.wait_timeout());
        let started = Instant::now();
        let mut shown = String::new();
        while let Some(obstacle) = find_obstacle().await.unwrap_or_else(|failure| Some(failure.message)) {
            if started.elapsed() >= limit {
                let time = humantime::format_duration(limit);
                return Err(Failure::failed(format!("{name}: after {time} (--timeout), {obstacle}")));
            }
            if started.elapsed() >= QUIET_TIME && obstacle != shown {
                eprintln!("{name}: waiting: {obstacle}");
                shown = obstacle;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }
}
