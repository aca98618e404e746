//! Client that writes continuously to any available controller, and counts the acknowledged writes.

use std::{
    collections::BTreeSet,
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::harness::{Client, Cluster, create_web_stack, get, new_request_id, request_kind, wait_for};
use wharf_identity::{CredentialsCell, connect};
use wharf_proto::v1::{ApplyStackRequest, Kind, StackSpec, control_api_client::ControlApiClient, object};

/// Running client.
pub struct BackgroundWriter {
    acknowledged: Arc<AtomicU64>,
    addresses: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl BackgroundWriter {
    /// Starts writing to the running controllers.
    pub fn start(cluster: &Cluster) -> Self {
        let cell = CredentialsCell::new(cluster.context().credentials().unwrap());
        let addresses = Arc::new(Mutex::new(cluster.addresses()));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(write(cell, addresses.clone(), acknowledged.clone(), stop.clone()));
        BackgroundWriter { acknowledged, addresses, stop, task }
    }

    /// Adds another controller to which the client may write.
    pub fn add_address(&self, address: String) {
        self.addresses.lock().push(address);
    }

    /// Waits until a few more writes were acknowledged.
    pub async fn wait_for_progress(&self) {
        let before = self.acknowledged.load(Ordering::SeqCst);
        wait_for("acknowledged writes", || async {
            assert!(!self.task.is_finished(), "the client has failed");
            (self.acknowledged.load(Ordering::SeqCst) >= before + 3).then_some(())
        })
        .await;
    }

    /// Stops the client, and checks that each acknowledged write was executed exactly once.
    pub async fn stop_and_verify(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.unwrap();
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        assert!(acknowledged > 0);
        for (member, _) in cluster.running() {
            let stacks = get(&mut cluster.client(member).await, request_kind(Kind::Stack)).await.unwrap();
            let mut written = BTreeSet::new();
            for object in stacks {
                let Some(object::Object::Stack(stack)) = object.object else { panic!("not a stack") };
                if stack.name.starts_with("load") {
                    assert_eq!(stack.version, 1, "{} was written twice", stack.name);
                    written.insert(stack.name);
                }
            }
            for number in 0..acknowledged {
                assert!(
                    written.contains(&format!("load{number}")),
                    "write {number} of {acknowledged} is lost"
                );
            }
        }
    }
}

/// Creates the stacks `load0`, `load1` and so on, the next one when the previous one was acknowledged.
async fn write(
    cell: CredentialsCell,
    addresses: Arc<Mutex<Vec<String>>>,
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    let mut client: Option<Client> = None;
    let mut attempt = 0;
    while !stop.load(Ordering::SeqCst) {
        let number = acknowledged.load(Ordering::SeqCst);
        let spec = StackSpec { name: format!("load{number}"), ..create_web_stack(0) };
        let request = ApplyStackRequest {
            request_id: new_request_id(),
            spec: Some(spec),
            // The stack must not exist yet, so executing the request twice would fail.
            expected_version: Some(0),
            changes: None,
            accepts_loss: false,
            compose: None,
        };
        // Repeats the same request on alternating controllers until it is acknowledged.
        loop {
            attempt += 1;
            let address = {
                let addresses = addresses.lock();
                addresses[attempt % addresses.len()].clone()
            };
            if client.is_none() {
                client = connect(&address, &cell).await.ok().map(ControlApiClient::new);
            }
            let result = match &mut client {
                Some(client) => client.apply_stack(request.clone()).await,
                None => Err(Status::unavailable("no connection")),
            };
            match result {
                Ok(_) => break,
                Err(status) => assert!(is_retryable(&status), "{address}: {status:?}"),
            }
            client = None;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        acknowledged.fetch_add(1, Ordering::SeqCst);
        // Leaves time for other writers.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns whether clients retry after this error: the connection was interrupted, or the controller is
/// temporarily unavailable.
fn is_retryable(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::ResourceExhausted => true,
        // Only errors of the connection have a source.
        Code::Cancelled | Code::Unknown | Code::Internal => status.source().is_some(),
        _ => false,
    }
}
