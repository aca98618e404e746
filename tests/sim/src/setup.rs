//! Creates the machines of a run and adds them to the cluster.

use super::{
    agent_disk::AgentDisk,
    checks::Check,
    client::{Client, ClientEvent},
    controller::ControllerMachine,
    node::NodeMachine,
    time::{Clock, SECOND},
    workload::Operation,
    world::{Event, World, trace},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_controller::raft::bootstrap;
use wharf_model::{NodeDescription, Platform, ids::RequestId};
use wharf_replicated::command::Command;
use wharf_testkit::MemStore;

/// Raft id of the first controller.
const FIRST_CONTROLLER_ID: u64 = 1;

impl World {
    /// Creates the machines and queues their join requests. The first client, the operator, sends these
    /// requests.
    pub fn set_up(&mut self) {
        self.clients.push(Client::new_operator());
        for client in 1..=self.options.clients {
            self.clients.push(Client::default());
            // The controllers get three seconds to start.
            let first_operation = 3 * SECOND + self.rng.exponential(self.options.think_time);
            self.schedule(first_operation, Event::Client { client, event: ClientEvent::Start });
        }
        for controller in 0..self.options.controllers {
            self.new_controller();
            if controller > 0 {
                self.queue_operation(Operation::JoinController(controller));
            }
        }
        for node in 0..self.options.nodes {
            self.new_node();
            self.queue_operation(Operation::JoinNode(node));
        }
        let first = &mut self.controllers[0];
        first.id = FIRST_CONTROLLER_ID;
        first.init_command = Some(Command::InitCluster {
            id: "simulated".to_owned(),
            ca_cert: "a certificate".to_owned(),
            ca_key: "a key".to_owned(),
            tokens: BTreeMap::new(),
        });
        if let Err(error) = bootstrap(&*first.disk, FIRST_CONTROLLER_ID, first.address.as_bytes()) {
            self.record_violation(Check::ReplicaStopped, error.to_string());
        }
        self.start_controller(0);
        let first_fault = 2 * SECOND + self.rng.exponential(6 * SECOND);
        self.schedule(first_fault, Event::StartFault);
    }

    fn draw_clock(&mut self) -> Clock {
        let max_offset = self.options.max_clock_offset_millis;
        Clock {
            offset_millis: self.rng.signed_range(-max_offset..=max_offset),
            // Clocks are up to 2 % fast or slow.
            drift_ppm: self.rng.signed_range(-20_000..=20_000),
        }
    }

    /// Creates a machine for a controller that will join. Returns its index.
    pub fn new_controller(&mut self) -> usize {
        let controller = self.controllers.len();
        let clock = self.draw_clock();
        self.controllers.push(ControllerMachine {
            id: 0,
            address: format!("controller-{controller}:7400"),
            disk: Arc::new(MemStore::default()),
            clock,
            incarnation: 0,
            process: None,
            paused_events: None,
            disk_delay: self.options.disk_delay,
            removed: false,
            init_command: None,
        });
        controller
    }

    /// Creates a machine for an agent that will join. Returns its index.
    pub fn new_node(&mut self) -> usize {
        let node = self.nodes.len();
        let clock = self.draw_clock();
        // The tasks of the simulation reserve up to 400 bytes, so some nodes have room for only one of these.
        let memory = self.rng.choose(&[500, 1_000, 2_000]).copied().unwrap_or(1_000);
        let description = NodeDescription {
            hostname: format!("node-{node}"),
            platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
            nano_cpus: 4_000_000_000,
            memory,
            runtimes: vec!["wharf".to_owned()],
            has_directories: true,
            ..NodeDescription::default()
        };
        self.checks.joins.start_join(&description.hostname);
        let join_key = RequestId(self.rng.unique_id());
        self.nodes.push(NodeMachine {
            id: None,
            join_key,
            description,
            clock,
            incarnation: 0,
            agent: None,
            disk: AgentDisk::default(),
            containers: BTreeMap::new(),
            prepared: BTreeSet::new(),
            volumes: BTreeMap::new(),
            awaits_assignment: false,
            paused_events: None,
        });
        node
    }

    /// Resets the machine of a removed node. It joins as a new node.
    pub fn reset_node(&mut self, node: usize) {
        trace!(self, "machine {node} leaves the cluster");
        self.reboot(node);
        self.reset_volumes(node);
        self.nodes[node].disk = AgentDisk::default();
        let machine = &mut self.nodes[node];
        machine.id = None;
        machine.join_key = RequestId(self.rng.unique_id());
        self.checks.joins.start_join(&machine.description.hostname);
        self.checks.agents.reset_machine(node);
        self.queue_operation(Operation::JoinNode(node));
    }
}
