//! Simulated clients. Each client performs one operation after another. For an operation, it sends requests
//! with the same request id to random controllers, until it receives a result or the operation times out.

use super::{
    checks::Check,
    net::{Call, Machine, Packet, Response},
    time::{MILLI, Micros, SECOND},
    workload::Operation,
    world::{Event, World, trace},
};
use std::collections::VecDeque;
use wharf_codec::encode_command;
use wharf_model::{
    ids::{RequestId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::Reply,
};

/// Longest time for one response.
const RESPONSE_TIMEOUT: Micros = 8 * SECOND;
/// Time after which a client gives up an operation.
const OPERATION_TIMEOUT: Micros = 60 * SECOND;
/// Delay before the first retry. It doubles with each retry.
const FIRST_RETRY_DELAY: Micros = 100 * MILLI;
const MAX_RETRY_DELAY: Micros = 2 * SECOND;
/// Index of the client that operates the cluster.
const OPERATOR: usize = 0;

/// Timer of a client.
#[derive(Clone, Copy, Debug)]
pub enum ClientEvent {
    /// Start the next operation.
    Start,
    /// The time limit for the response to the attempt with this number has passed.
    Timeout(u64),
    /// Retry the current operation.
    Retry,
}

/// Operation in progress.
#[derive(Debug)]
struct PendingOperation {
    operation: Operation,
    request_id: RequestId,
    call: Call,
    /// Number of the attempt that waits for a response, or `None` before the next attempt.
    attempt: Option<u64>,
    started: Micros,
    /// Smallest log index that a read may return: the last one that any client had seen when the operation
    /// started.
    min_read_index: u64,
    retry_delay: Micros,
}

/// Simulated client.
#[derive(Debug, Default)]
pub struct Client {
    /// True if the client operates the cluster. It only performs queued operations, and retries them forever,
    /// except leadership transfers.
    pub is_operator: bool,
    /// Operations to perform next.
    pub queued_operations: VecDeque<Operation>,
    /// Index of the controller that receives the next request.
    target: usize,
    pending: Option<PendingOperation>,
}

impl Client {
    /// Creates the client that operates the cluster.
    #[must_use]
    pub fn new_operator() -> Self {
        Client { is_operator: true, ..Client::default() }
    }

    /// Returns whether the client has no operation in progress or queued.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.pending.is_none() && self.queued_operations.is_empty()
    }
}

impl World {
    /// Queues an operation for the client that operates the cluster.
    pub fn queue_operation(&mut self, operation: Operation) {
        self.clients[OPERATOR].queued_operations.push_back(operation);
        self.schedule(0, Event::Client { client: OPERATOR, event: ClientEvent::Start });
    }

    /// Handles a timer of a client.
    pub fn handle_client_event(&mut self, client: usize, event: ClientEvent) {
        match event {
            ClientEvent::Start => self.start_operation(client),
            ClientEvent::Timeout(attempt) => {
                let pending = self.clients[client].pending.as_ref();
                if pending.is_some_and(|pending| pending.attempt == Some(attempt)) {
                    self.schedule_attempt(client);
                }
            }
            ClientEvent::Retry => self.send_operation(client),
        }
    }

    /// Starts the next queued operation, or a random one if none is queued.
    fn start_operation(&mut self, client: usize) {
        if self.clients[client].pending.is_some() {
            return;
        }
        let operation = match self.clients[client].queued_operations.pop_front() {
            Some(operation) => operation,
            // At the end of a run, no more random operations start, so that the cluster can converge.
            None if self.clients[client].is_operator || self.is_settling => return,
            None => self.choose_operation(),
        };
        let join_key = match &operation {
            // A node that crashes while it joins repeats the request with the key on its disk, and gets the
            // same id.
            Operation::JoinNode(node) => self.nodes.get(*node).map(|node| node.join_key),
            _ => None,
        };
        let request_id = join_key.unwrap_or_else(|| RequestId(self.rng.unique_id()));
        let call = match &operation {
            Operation::Read(stack) => Call::Read(stack.clone()),
            Operation::TransferLeadership(id) => Call::TransferLeadership(*id),
            other => {
                let Some(command) = self.create_command(other) else {
                    return self.schedule_operation(client);
                };
                // The leader sets the time.
                let envelope = Envelope { at: Timestamp(0), request: Some(request_id), command, audit: None };
                Call::Write(encode_command(&envelope).into())
            }
        };
        let min_read_index = self.checks.responses.min_read_index();
        self.clients[client].pending = Some(PendingOperation {
            operation,
            request_id,
            call,
            attempt: None,
            started: self.now,
            min_read_index,
            retry_delay: FIRST_RETRY_DELAY,
        });
        self.send_operation(client);
    }

    /// Simulates a crash of a joining node, which starts to join again with the key on its disk. Returns
    /// whether a node was joining.
    pub fn crash_joining_node(&mut self) -> bool {
        let operator = &mut self.clients[OPERATOR];
        let Some(PendingOperation { operation: Operation::JoinNode(node), .. }) = operator.pending else {
            return false;
        };
        operator.pending = None;
        operator.queued_operations.push_front(Operation::JoinNode(node));
        let delay = self.rng.exponential(2 * SECOND);
        self.schedule(delay, Event::Client { client: OPERATOR, event: ClientEvent::Start });
        true
    }

    /// Schedules the next operation after a random pause.
    fn schedule_operation(&mut self, client: usize) {
        let delay = self.rng.exponential(self.options.think_time);
        self.schedule(delay, Event::Client { client, event: ClientEvent::Start });
    }

    /// Sends the request of the current operation.
    fn send_operation(&mut self, client: usize) {
        let attempt = self.next_number();
        let target = self.clients[client].target;
        let Some(pending) = self.clients[client].pending.as_mut() else { return };
        pending.attempt = Some(attempt);
        let packet = Packet::Call { number: attempt, forwarded: false, call: pending.call.clone() };
        self.schedule(RESPONSE_TIMEOUT, Event::Client { client, event: ClientEvent::Timeout(attempt) });
        if self.controllers[target].process.is_some() {
            self.send(Machine::Client(client), Machine::Controller(target), packet);
        } else {
            // The connection is refused, which the client notices at once.
            self.schedule_attempt(client);
        }
    }

    /// Schedules another attempt at a random controller, or gives up the operation after its time limit.
    fn schedule_attempt(&mut self, client: usize) {
        self.clients[client].target = self.rng.index(self.controllers.len());
        let is_operator = self.clients[client].is_operator;
        let Some(pending) = self.clients[client].pending.as_mut() else { return };
        // A late response to the previous attempt is ignored.
        pending.attempt = None;
        let retry_delay = pending.retry_delay;
        pending.retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
        if !is_operator && self.now >= pending.started + OPERATION_TIMEOUT {
            trace!(self, "client {client} gives up {:?}", pending.request_id);
            self.clients[client].pending = None;
            return self.schedule_operation(client);
        }
        self.schedule(retry_delay, Event::Client { client, event: ClientEvent::Retry });
    }

    /// Handles a response from a controller.
    pub fn handle_client_packet(&mut self, client: usize, packet: Packet) {
        let Packet::Response { number, response } = packet else { return };
        let Some(pending) = self.clients[client].pending.as_ref() else { return };
        if pending.attempt != Some(number) {
            return;
        }
        let request_id = pending.request_id;
        match response {
            // A failed leadership transfer is not repeated. It would fail forever if its target was removed.
            Response::Unavailable | Response::Overloaded
                if matches!(pending.call, Call::TransferLeadership(_)) => {}
            Response::Unavailable | Response::Overloaded => return self.schedule_attempt(client),
            Response::Value { index, version } => {
                if let Call::Read(stack) = &pending.call {
                    let history = &self.checks.history;
                    let responses = &mut self.checks.responses;
                    let checked =
                        responses.check_read(history, pending.min_read_index, stack, index, version);
                    self.record_check(checked);
                }
            }
            Response::Committed { index, reply } => {
                let history = &mut self.checks.history;
                let responses = &mut self.checks.responses;
                let checked = responses.check_committed(history, request_id, index, reply);
                self.record_check(checked);
                self.complete_join(client, reply);
            }
            Response::Rejected(rejection) => {
                let checked =
                    self.checks.responses.check_rejected(&self.checks.history, request_id, &rejection);
                self.record_check(checked);
            }
        }
        self.clients[client].pending = None;
        self.schedule_operation(client);
    }

    /// Starts the controller or agent whose join has succeeded.
    fn complete_join(&mut self, client: usize, reply: Reply) {
        let Some(pending) = self.clients[client].pending.as_ref() else { return };
        match (&pending.operation, reply) {
            (Operation::JoinController(controller), Reply::Controller(id)) => {
                let controller = *controller;
                self.initialize_controller(controller, id.0);
            }
            (Operation::JoinNode(node), Reply::Node(id)) => {
                let node = *node;
                self.nodes[node].id = Some(id);
                self.start_agent(node);
            }
            _ => {}
        }
    }

    /// Prepares the disk of a new controller with its Raft id, and starts the controller.
    fn initialize_controller(&mut self, controller: usize, id: u64) {
        self.controllers[controller].id = id;
        if let Err(error) = wharf_controller::raft::join(&*self.controllers[controller].disk, id) {
            return self.record_violation(
                Check::ReplicaStopped,
                format!("controller {controller} cannot join: {error}"),
            );
        }
        self.start_controller(controller);
    }

    /// Returns the command for an operation, or `None` if the operation is no longer possible.
    fn create_command(&self, operation: &Operation) -> Option<Command> {
        Some(match operation {
            Operation::Command(command) => (**command).clone(),
            Operation::RemoveController(controller) => {
                let controllers = self.checks.history.latest_state()?.controllers();
                // At least two controllers must remain.
                if controllers.count() < 3 {
                    return None;
                }
                Command::RemoveController { controller: *controller }
            }
            Operation::JoinController(controller) => {
                let machine = self.controllers.get(*controller)?;
                Command::AddController {
                    name: machine.address.clone(),
                    address: machine.address.clone(),
                    level: Level::NEWEST,
                }
            }
            Operation::JoinNode(node) => {
                let node = self.nodes.get(*node).filter(|node| node.id.is_none())?;
                Command::RegisterNode { description: node.description.clone() }
            }
            Operation::Read(_) | Operation::TransferLeadership(_) => return None,
        })
    }
}
