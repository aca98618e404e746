//! Concurrent clients that read and write registers until they are stopped. They run on the cluster's client
//! host. A register is a stack with one volume, whose label is the register's value.

use super::{
    client::{Client, Consistency, Route},
    history::{Call, History, Operation, Outcome, RunClock},
};
use crate::Cluster;
use std::{
    collections::BTreeSet,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};
use wharf_identity::ClientContext;

/// Number of clients that use only one controller, for each controller.
const PINNED_CLIENTS: usize = 1;
/// Number of clients that change the controller with each request.
const ROTATING_CLIENTS: usize = 4;
/// Number of operations on a register before the clients change to the next register. The history of one
/// register then lasts longer than a fault, but can still be checked quickly.
const OPERATIONS_PER_KEY: u64 = 150;
/// Longest pause between two operations of a client.
const MAX_PAUSE: Duration = Duration::from_millis(80);

/// State shared by the clients of a run.
#[derive(Debug)]
struct Shared {
    /// Start of the names of all registers.
    name: String,
    clock: RunClock,
    stop: AtomicBool,
    /// Number of started operations. It determines the current register.
    operation_count: AtomicU64,
    /// Next value to write. No value is written twice.
    next_value: AtomicU64,
    next_client: AtomicU64,
    operations: Mutex<Vec<Operation>>,
}

impl Shared {
    fn record(&self, operation: Operation) {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    fn key(&self, number: u64) -> String {
        format!("{}-{number}", self.name)
    }

    /// Performs and records an operation of the client with this number.
    async fn operate(&self, client: &mut Client, number: u64, key: String, call: Call) -> Outcome {
        let start = self.clock.now();
        let (outcome, controller) = client.call(&key, call, Consistency::Linearizable).await;
        let end = self.clock.now();
        self.record(Operation { client: number, key, call, start, end, outcome, controller });
        outcome
    }
}

/// Running clients.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

impl Workload {
    /// Starts clients of `cluster`. Some use only one controller, others change between all. The names of
    /// registers start with `name`.
    ///
    /// # Panics
    /// If the admin context cannot be read.
    #[must_use]
    pub fn start(cluster: &Cluster, name: &str) -> Self {
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            clock: RunClock::start(),
            stop: AtomicBool::new(false),
            operation_count: AtomicU64::new(0),
            next_value: AtomicU64::new(1),
            next_client: AtomicU64::new(1),
            operations: Mutex::default(),
        });
        let context = admin_context(cluster);
        let controllers = context.addresses.len();
        let routes: Vec<Route> = (0..controllers * PINNED_CLIENTS)
            .map(|index| Route::Pinned(index % controllers))
            .chain((0..ROTATING_CLIENTS).map(|_| Route::Rotating))
            .collect();
        let client_shared = Arc::clone(&shared);
        let thread = cluster.client_host().spawn(async move {
            let clients =
                routes.into_iter().map(|route| run_client(&client_shared, Client::new(&context, route)));
            futures::future::join_all(clients).await;
            read_all_registers(&client_shared, &context).await;
        });
        Workload { shared, thread }
    }

    /// Returns the clock of the run.
    #[must_use]
    pub fn clock(&self) -> RunClock {
        self.shared.clock
    }

    /// Returns the controllers that have acknowledged a write that was requested after `moment`.
    #[must_use]
    pub fn writing_controllers_since(&self, moment: u64) -> BTreeSet<usize> {
        let operations = self.shared.operations.lock().unwrap_or_else(PoisonError::into_inner);
        operations
            .iter()
            .filter(|operation| {
                operation.start >= moment && matches!(operation.outcome, Outcome::Done { .. })
            })
            .map(|operation| operation.controller)
            .collect()
    }

    /// Lets every client finish its operation, reads every register once more, and returns the history.
    ///
    /// # Panics
    /// If a client panicked.
    #[must_use]
    pub fn finish(self) -> History {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("no client panics");
        let operations =
            std::mem::take(&mut *self.shared.operations.lock().unwrap_or_else(PoisonError::into_inner));
        History::new(operations)
    }
}

/// Returns the admin context with the addresses of all controllers.
///
/// # Panics
/// If it cannot be read.
#[must_use]
pub fn admin_context(cluster: &Cluster) -> ClientContext {
    let path = cluster.path("admin.json");
    let mut context = ClientContext::load(Path::new(&path)).expect("the admin context can be read");
    context.addresses = cluster.controller_addresses();
    context
}

/// Runs one client. About half of its operations are reads. The others are writes, and compare-and-sets with
/// the version that it last read.
async fn run_client(shared: &Shared, mut client: Client) {
    let mut number = shared.next_client.fetch_add(1, Ordering::Relaxed);
    // Number of the current register. No register has this first number.
    let mut key = u64::MAX;
    // Version that this client last read or wrote. A register that was never set has version 0.
    let mut last_version = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let now = shared.operation_count.fetch_add(1, Ordering::Relaxed) / OPERATIONS_PER_KEY;
        if now != key {
            key = now;
            last_version = 0;
        }
        let value = || shared.next_value.fetch_add(1, Ordering::Relaxed);
        let call = match fastrand::u8(..100) {
            0..45 => Call::Read,
            45..65 => Call::Write { value: value() },
            _ => Call::Cas { expected: last_version, value: value() },
        };
        let outcome = shared.operate(&mut client, number, shared.key(key), call).await;
        match outcome {
            Outcome::Read { version, .. } | Outcome::Done { version } => last_version = version,
            // The cluster may still execute the operation. A client must not have two operations in progress,
            // so this one continues under another number.
            Outcome::Unknown => number = shared.next_client.fetch_add(1, Ordering::Relaxed),
            Outcome::Conflict | Outcome::Failed => {}
        }
        // A pause after a failure prevents a client without a connection from using up registers.
        if outcome == Outcome::Failed || fastrand::bool() {
            tokio::time::sleep(MAX_PAUSE.mul_f32(fastrand::f32())).await;
        }
    }
}

/// Reads every register through every controller, to find writes that were acknowledged and lost later.
async fn read_all_registers(shared: &Shared, context: &ClientContext) {
    let last = shared.operation_count.load(Ordering::Relaxed) / OPERATIONS_PER_KEY;
    for controller in 0..context.addresses.len() {
        let mut client = Client::new(context, Route::Pinned(controller));
        let number = shared.next_client.fetch_add(1, Ordering::Relaxed);
        for key in 0..=last {
            shared.operate(&mut client, number, shared.key(key), Call::Read).await;
        }
    }
}
