//! Shares the answers of registries among all services and callers, because public registries limit requests.
//!
//! A request runs in the background. So a slow registry delays no call for long, and a later call gets its
//! answer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout_at},
};

use super::shorten;
use crate::{
    core::{Core, Extension},
    features::registry_lookup::{NamedBy, find_named_by, probe},
    leader::dispatcher::Sessions,
};
use wharf_model::{Service, image_registry};
use wharf_proto::v1::{ProbeImage, node_images_reply::Reply};

/// Largest number of answers that are kept.
const MAX_ANSWERS: usize = 20_000;
/// Largest number of requests to one registry at the same time. Lists of tags have as many places of their
/// own, because they can take minutes.
const MAX_REQUESTS: usize = 4;
/// Longest time for which a failure is used again.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// A list of tags that takes longer than this has many pages, and is used for [`LIST_LIFETIME`].
const SLOW_LIST: Duration = Duration::from_secs(15);
const LIST_LIFETIME: Duration = Duration::from_secs(6 * 3600);

/// Reason why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    /// The registry is still being asked.
    Pending,
    Failed(String),
}

impl Lack {
    pub(super) fn into_reason(self) -> String {
        match self {
            Lack::Pending => "the registry has not answered yet".to_owned(),
            Lack::Failed(reason) => reason,
        }
    }
}

#[derive(Clone)]
struct Answer {
    reply: Result<Reply, Lack>,
    arrival: Instant,
    took: Duration,
}

impl Answer {
    fn is_usable(&self, max_age: Duration, now: Instant) -> bool {
        let lifetime = match &self.reply {
            // The contents of a digest never change, and each request for them counts as a pull.
            Ok(Reply::Variants(_)) => Duration::MAX,
            Ok(Reply::Tags(_)) if self.took > SLOW_LIST => LIST_LIFETIME,
            Ok(_) => max_age,
            Err(_) => max_age.min(FAILURE_LIFETIME),
        };
        self.arrival >= now || now.duration_since(self.arrival) < lifetime
    }
}

/// The fields of a request, and whether an admin has named its image, which decides who may ask the registry.
type Key = (String, String, Vec<String>, bool);

/// Answers and open requests of one leader.
#[derive(Default)]
struct Answers {
    by_request: Mutex<BTreeMap<Key, watch::Receiver<Option<Answer>>>>,
    /// By registry, and by whether they are for lists.
    limits: Mutex<BTreeMap<(String, bool), Arc<Semaphore>>>,
}

impl Extension<Sessions> for Answers {
    fn create(_: &Sessions) -> Self {
        Self::default()
    }
}

/// Asks about the image of one service, for one call.
pub(super) struct Inquiry<'a> {
    pub(super) core: &'a Arc<Core>,
    pub(super) sessions: &'a Arc<Sessions>,
    pub(super) service: &'a Arc<Service>,
    /// Start of the call, at which the age of an answer is measured.
    pub(super) began: Instant,
    pub(super) deadline: Instant,
}

impl Inquiry<'_> {
    /// Returns the registry's answer. `Reply::Error` means that it has no such image for the cluster.
    pub(super) async fn ask(&self, request: ProbeImage, max_age: Duration) -> Result<Reply, Lack> {
        let mut receiver = self.find_or_send(request, max_age);
        if receiver.borrow().is_none() {
            // Without an answer, the request is still pending.
            let _ = timeout_at(self.deadline, receiver.changed()).await;
        }
        let answer = receiver.borrow().clone();
        answer.map_or(Err(Lack::Pending), |answer| answer.reply)
    }

    fn find_or_send(&self, request: ProbeImage, max_age: Duration) -> watch::Receiver<Option<Answer>> {
        let answers = self.sessions.extension::<Answers>();
        let is_of_admin = find_named_by(self.service) == NamedBy::Admin;
        let key = (request.name.clone(), request.versions.clone(), request.platforms.clone(), is_of_admin);
        let mut by_request = answers.by_request.lock();
        if let Some(known) = by_request.get(&key)
            && known.borrow().as_ref().is_none_or(|answer| answer.is_usable(max_age, self.began))
        {
            return known.clone();
        }
        let mut limits = answers.limits.lock();
        if by_request.len() >= MAX_ANSWERS {
            by_request.retain(|_, known| known.borrow().is_none());
            limits.retain(|_, limit| Arc::strong_count(limit) > 1);
        }
        let queue = (image_registry(&request.name).to_owned(), !request.versions.is_empty());
        let limit = limits.entry(queue).or_insert_with(|| Arc::new(Semaphore::new(MAX_REQUESTS))).clone();
        let (sender, receiver) = watch::channel(None);
        let (core, sessions, service) = (self.core.clone(), self.sessions.clone(), self.service.clone());
        tokio::spawn(async move {
            let _permit = limit.acquire().await;
            let began = Instant::now();
            let reply = match Box::pin(probe(&core, &sessions, &service, request)).await {
                Ok(reply) => reply.reply.ok_or_else(report_unexpected),
                Err(error) => Err(Lack::Failed(shorten(&error))),
            };
            sender.send_replace(Some(Answer { reply, arrival: Instant::now(), took: began.elapsed() }));
        });
        by_request.insert(key, receiver.clone());
        receiver
    }
}

pub(super) fn report_unexpected() -> Lack {
    Lack::Failed(super::check::UNEXPECTED.to_owned())
}
