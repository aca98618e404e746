//! Delivers a message over HTTP, through a client of the caller. A target can have several recipients, which
//! fail independently.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    Failure, FailureKind,
    hook::{Format, Hook, Request},
    matrix,
    response::{Response, check_response},
};
use wharf_cluster::{
    ids::Timestamp,
    model::{Message, MessageKind},
};

/// Code with which ntfy refuses a whole message because its limit of mails is reached.
const NTFY_MAIL_LIMIT: u64 = 42902;

/// Sender of HTTP requests.
pub trait HttpClient: Sync {
    /// Sends a request without following redirects. Fails only if there is no response.
    fn send(&self, request: Request) -> impl Future<Output = Result<Response, Failure>> + Send;
}

/// Result of a delivery that needs no repetition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// All recipients have the message.
    Completely,
    /// Some recipients have it, and the others refuse it for this reason.
    Partly(String),
}

/// State that is kept between the attempts to reach one target. It can contain a secret.
#[derive(Default)]
pub struct DeliveryState {
    pub(crate) accepted: AcceptedBy,
    pub(crate) matrix: matrix::Session,
}

/// Recipients that have a message while others still lack it.
#[derive(Default)]
pub(crate) struct AcceptedBy {
    message: u64,
    recipients: BTreeSet<String>,
}

impl AcceptedBy {
    pub(crate) fn contains(&self, message: &Message, recipient: &str) -> bool {
        self.message == message.number && self.recipients.contains(recipient)
    }

    pub(crate) fn add(&mut self, message: &Message, recipient: &str) {
        if self.message != message.number {
            *self = AcceptedBy { message: message.number, recipients: BTreeSet::new() };
        }
        self.recipients.insert(recipient.to_owned());
    }

    /// Decides whether a message is done, from the failures of its last attempt.
    pub(crate) fn conclude(
        &mut self,
        message: &Message,
        failures: Vec<Failure>,
    ) -> Result<Delivered, Failure> {
        let has_reader = self.message == message.number && !self.recipients.is_empty();
        // The failure that another attempt is most likely to end decides.
        let failure =
            failures.into_iter().min_by_key(|failure| (failure.kind, failure.retry_after.is_none()));
        let delivered = match failure {
            None => Delivered::Completely,
            // A chat that was deleted must not keep all later messages from the others.
            Some(failure)
                if failure.kind != FailureKind::Temporary
                    && has_reader
                    && message.kind != MessageKind::Test =>
            {
                Delivered::Partly(format!("{}; the others get their messages", failure.reason))
            }
            Some(failure) => return Err(failure),
        };
        self.recipients.clear();
        Ok(delivered)
    }
}

/// Adds the position of a recipient to a failure, if there are several. Its name is part of the URL, and so a
/// secret.
pub(crate) fn name_recipient(failure: Failure, noun: &str, index: usize, count: usize) -> Failure {
    match count {
        1 => failure,
        _ => Failure { reason: format!("{noun} {} of {count}: {}", index + 1, failure.reason), ..failure },
    }
}

impl Hook {
    /// Sends a message to the recipients that lack it. `cluster` is the id of the cluster.
    ///
    /// # Errors
    /// When the message has to be sent again. Except in a test, recipients that refuse it do not count if
    /// another recipient has it.
    pub async fn deliver(
        &self,
        client: &impl HttpClient,
        state: &mut DeliveryState,
        message: &Message,
        cluster: &str,
        now: Timestamp,
    ) -> Result<Delivered, Failure> {
        let requests = self.create_requests(message, cluster, now);
        let count = requests.len();
        let mut failures = Vec::new();
        for (index, request) in requests.into_iter().enumerate() {
            let recipient = index.to_string();
            if state.accepted.contains(message, &recipient) {
                continue;
            }
            match self.send(client, request, now).await {
                Ok(()) => state.accepted.add(message, &recipient),
                Err(failure) => failures.push(name_recipient(failure, "chat", index, count)),
            }
        }
        state.accepted.conclude(message, failures)
    }

    async fn send(&self, client: &impl HttpClient, request: Request, now: Timestamp) -> Result<(), Failure> {
        let mut response = client.send(request.clone()).await?;
        if let Some(body) = self.correct_body(&request.body, &response) {
            response = client.send(Request { body, ..request }).await?;
        }
        check_response(self, &response, now)
    }

    /// Returns another body, if the response says that the service would accept it.
    fn correct_body(&self, sent: &str, response: &Response) -> Option<String> {
        let mut body = serde_json::from_str::<Value>(sent).ok()?;
        let answer = response.parse_json();
        let fields = body.as_object_mut()?;
        let replaced = match self.format {
            // A group gets a new id when it becomes a supergroup.
            Format::Telegram { .. } => fields
                .insert("chat_id".to_owned(), answer["parameters"]["migrate_to_chat_id"].as_i64()?.into()),
            Format::Ntfy if answer["code"] == NTFY_MAIL_LIMIT => fields.remove("email"),
            _ => None,
        };
        replaced.map(|_| body.to_string())
    }
}
