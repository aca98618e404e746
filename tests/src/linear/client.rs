//! Client of the linearizability tests. It uses each stack as a register: a variable that clients read,
//! write, or replace if it still has an expected version.

use super::history::{Call, Outcome};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;
use tonic::{Code, Request, Status, transport::Channel};
use wharf_identity::{ClientContext, CredentialsCell, channel, explain};
use wharf_proto::v1::{
    ApplyStackRequest, GetRequest, Kind, StackSpec, VolumeSpec, control_api_client::ControlApiClient, object,
};

/// Volume whose label contains a register's value.
const VOLUME: &str = "register";
/// Label with the value.
const LABEL: &str = "value";
/// Default timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Number of attempts for a write. All use the same request id.
const ATTEMPTS: usize = 3;

/// Consistency of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Linearizable reads, the default of the API.
    Linearizable,
    /// Reads from the controller's own state, which may be stale.
    Stale,
}

/// Controllers that a client connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Always the controller with this index.
    Pinned(usize),
    /// A random controller for each attempt.
    Rotating,
}

/// Client of a cluster.
#[derive(Clone, Debug)]
pub struct Client {
    /// Connections to the controllers, in the order of their indexes.
    channels: Vec<ControlApiClient<Channel>>,
    route: Route,
    attempt_timeout: Duration,
}

impl Client {
    /// Creates a client with the credentials and controller addresses of `context`. It connects at the first
    /// call.
    ///
    /// # Panics
    /// If the context is invalid.
    #[must_use]
    pub fn new(context: &ClientContext, route: Route) -> Self {
        let credentials = context.credentials().expect("the admin's context holds credentials");
        let cell = CredentialsCell::new(credentials);
        let create_client = |address: &String| {
            ControlApiClient::new(channel(address, &cell).expect("a context's addresses are addresses"))
        };
        Client {
            channels: context.addresses.iter().map(create_client).collect(),
            route,
            attempt_timeout: ATTEMPT_TIMEOUT,
        }
    }

    /// Returns the client with another timeout of each attempt.
    #[must_use]
    pub fn with_timeout(self, attempt_timeout: Duration) -> Self {
        Client { attempt_timeout, ..self }
    }

    fn choose_controller(&self) -> usize {
        match self.route {
            Route::Pinned(index) => index,
            Route::Rotating => fastrand::usize(..self.channels.len()),
        }
    }

    /// Performs `call` on the register `key` and returns the result and the index of the last controller that
    /// was called.
    pub async fn call(&mut self, key: &str, call: Call, consistency: Consistency) -> (Outcome, usize) {
        match call {
            Call::Read => self.read(key, consistency).await,
            Call::Write { value } => self.write(key, value, None).await,
            Call::Cas { expected, value } => self.write(key, value, Some(expected)).await,
        }
    }

    async fn read(&mut self, key: &str, consistency: Consistency) -> (Outcome, usize) {
        let controller = self.choose_controller();
        let request = GetRequest {
            kind: Kind::Stack.into(),
            names: vec![key.to_owned()],
            stale: consistency == Consistency::Stale,
            level: wharf_client::CLIENT_LEVEL,
            ..GetRequest::default()
        };
        let response =
            timeout(self.attempt_timeout, self.channels[controller].get(Request::new(request))).await;
        let outcome = match response {
            Ok(Ok(response)) => match response.into_inner().objects.pop().and_then(|object| object.object) {
                Some(object::Object::Stack(stack)) => {
                    let label = stack.volumes.get(VOLUME).and_then(|volume| volume.labels.get(LABEL));
                    let value = label.and_then(|text| text.parse().ok());
                    Outcome::Read { value, version: stack.version }
                }
                other => panic!("expected a stack, but received {other:?}"),
            },
            Ok(Err(status)) if status.code() == Code::NotFound => Outcome::Read { value: None, version: 0 },
            Ok(Err(_)) | Err(_) => Outcome::Failed,
        };
        (outcome, controller)
    }

    /// Writes a value. Like every client of the API, it retries with the same request id, so that the write
    /// happens only once.
    async fn write(&mut self, key: &str, value: u64, expected_version: Option<u64>) -> (Outcome, usize) {
        let volume = VolumeSpec {
            labels: BTreeMap::from([(LABEL.to_owned(), value.to_string())]),
            ..VolumeSpec::default()
        };
        let spec = StackSpec {
            name: key.to_owned(),
            volumes: BTreeMap::from([(VOLUME.to_owned(), volume)]),
            ..StackSpec::default()
        };
        let request = ApplyStackRequest {
            request_id: fastrand::u128(..).to_be_bytes().to_vec().into(),
            spec: Some(spec),
            expected_version,
            changes: None,
            accepts_loss: false,
            compose: None,
        };
        // Some clients give up after one attempt, which leaves operations with an unknown result. The others
        // retry.
        let attempts = if fastrand::bool() { ATTEMPTS } else { 1 };
        let mut may_have_happened = false;
        let mut controller = 0;
        for _ in 0..attempts {
            controller = self.choose_controller();
            let response = timeout(
                self.attempt_timeout,
                self.channels[controller].apply_stack(Request::new(request.clone())),
            )
            .await;
            match response {
                Ok(Ok(response)) => {
                    return (Outcome::Done { version: response.into_inner().version }, controller);
                }
                // The stack has another version than the expected one.
                Ok(Err(status)) if status.code() == Code::Aborted => return (Outcome::Conflict, controller),
                Ok(Err(status)) if has_changed_nothing(&status) => {}
                Ok(Err(_)) | Err(_) => may_have_happened = true,
            }
        }
        (if may_have_happened { Outcome::Unknown } else { Outcome::Failed }, controller)
    }
}

/// Returns whether an attempt certainly changed nothing: it was rejected before anything was proposed, or it
/// was never sent, because no connection could be opened or a certificate was rejected.
fn has_changed_nothing(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted || explain(status).is_some()
}
