//! State that the calls for one build share. A client such as `buildx` uses several concurrent gRPC calls,
//! which find their `Job` by the id of the build:
//!
//! * `Control.Solve` registers the job (`ActiveJob`), runs the build and returns its result.
//! * `Control.Status` streams the progress.
//! * Optionally, the client calls the frontend (the part of BuildKit that reads Dockerfiles) with the build's
//!   options, and then selects one of these calls. `Solve` waits for the selection, and executes only the
//!   selected call.
//!
//! A build can use the image of another build as a build context. It then waits for that job with
//! `wait_for_image`.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{options::Attributes, progress::Progress, rendezvous::Rendezvous};
use crate::{
    engine::Engine,
    error::{ApiError, reject_if},
};

/// Time for which the progress of a finished build stays available.
const PROGRESS_LIFETIME: Duration = Duration::from_secs(30);

/// Builds by the id that the client has chosen.
pub(super) type Jobs = Rendezvous<Arc<Job>>;

/// Build of a client.
#[derive(Default)]
pub(super) struct Job {
    pub(super) progress: Progress,
    /// Set when the client cancels the build with a separate request.
    pub(super) cancelled: CancellationToken,
    /// Calls of the frontend by the id in their response.
    calls: Mutex<BTreeMap<String, FrontendCall>>,
    /// Call whose result the client has selected for the build. `None` until the client has decided.
    selected: watch::Sender<Option<CallSelection>>,
    /// Set if other builds use the image as a build context.
    is_context: AtomicBool,
    /// Id of the image for builds that use it as a build context, or the reason why there is none. `None`
    /// until that is known.
    image: watch::Sender<Option<Result<String, ApiError>>>,
}

/// Call of the frontend.
#[derive(Clone, Default)]
pub(super) struct FrontendCall {
    pub(super) attributes: Attributes,
    /// Builds whose images this build uses as build contexts, by the name of the input.
    pub(super) inputs: BTreeMap<String, Arc<Job>>,
}

/// The selected call, `None` if the client needs no result, or the error with which the client has ended the
/// build.
type CallSelection = Result<Option<FrontendCall>, ApiError>;

impl Job {
    /// Stores a call of the frontend, and returns its id. Marks the builds that the call uses as build
    /// contexts.
    pub(super) fn add_call(&self, call: FrontendCall) -> String {
        for input in call.inputs.values() {
            input.is_context.store(true, Ordering::Release);
        }
        let mut calls = self.calls.lock();
        let id = format!("result-{}", calls.len() + 1);
        calls.insert(id.clone(), call);
        id
    }

    /// Selects a call by its id. An empty id means that the client needs no result.
    pub(super) fn select(&self, id: &str) -> Result<(), ApiError> {
        let call = self.calls.lock().get(id).cloned();
        reject_if(call.is_none() && !id.is_empty(), format_args!("this build has no result {id:?}"))?;
        self.selected.send_replace(Some(Ok(call)));
        Ok(())
    }

    /// Ends the build with an error of the client.
    pub(super) fn fail(&self, error: ApiError) {
        self.selected.send_replace(Some(Err(error)));
    }

    /// Waits until the client has selected a call of the frontend, or has failed.
    pub(super) async fn wait_for_selection(&self) -> CallSelection {
        let mut changes = self.selected.subscribe();
        let selected = changes.wait_for(Option::is_some).await;
        let selected = selected.ok().and_then(|selected| selected.clone());
        selected.unwrap_or_else(|| Err(ApiError::internal("the build was dropped")))
    }

    /// Returns whether other builds use the image as a build context. The answer is final after
    /// `wait_for_selection`, because clients select the result only after these other builds have called the
    /// frontend.
    pub(super) fn is_context(&self) -> bool {
        self.is_context.load(Ordering::Acquire)
    }

    /// Provides the image for the builds that use it. Only the first result counts.
    pub(super) fn set_image(&self, result: Result<String, ApiError>) {
        self.image.send_if_modified(|image| {
            let is_first = image.is_none();
            if is_first {
                *image = Some(result);
            }
            is_first
        });
    }

    /// Waits for the end of the build, and returns the id of its image.
    pub(super) async fn wait_for_image(&self) -> Result<String, ApiError> {
        let mut changes = self.image.subscribe();
        let image = changes.wait_for(Option::is_some).await;
        let image = image.ok().and_then(|image| image.clone());
        image.unwrap_or_else(|| Err(ApiError::internal("the build was dropped")))
    }
}

/// Registration of a running build. It ends when this value is dropped, also if the client disconnects.
pub(super) struct ActiveJob {
    engine: Arc<Engine>,
    id: String,
    job: Arc<Job>,
}

impl ActiveJob {
    /// Registers a build.
    pub(super) fn start(engine: &Arc<Engine>, id: &str) -> Result<Self, ApiError> {
        let job = Arc::new(Job::default());
        if !engine.buildkit.jobs.insert(id, job.clone()) {
            return Err(ApiError::conflict(format!("build {id} already exists")));
        }
        Ok(ActiveJob { engine: engine.clone(), id: id.to_owned(), job })
    }
}

impl Deref for ActiveJob {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.job
    }
}

impl Drop for ActiveJob {
    fn drop(&mut self) {
        self.job.progress.end();
        self.job.set_image(Err(ApiError::invalid("the build has no image")));
        // Calls refer to other builds, whose calls may refer to this build. Such a cycle would keep all of
        // them in memory.
        self.job.calls.lock().clear();
        let engine = self.engine.clone();
        let id = std::mem::take(&mut self.id);
        // Without a runtime, the process is exiting.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(PROGRESS_LIFETIME).await;
                engine.buildkit.jobs.remove(&id);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_client_selects_the_result_of_a_call() {
        let job = Job::default();
        let attributes = Attributes::from([("target".to_owned(), "web".to_owned())]);
        let id = job.add_call(FrontendCall { attributes, ..FrontendCall::default() });
        let other = job.add_call(FrontendCall::default());
        assert_ne!(id, other);
        assert!(job.select("unknown").is_err());
        let (selected, ()) = tokio::join!(job.wait_for_selection(), async { job.select(&id).unwrap() });
        assert_eq!(selected.unwrap().unwrap().attributes["target"], "web");
        job.select("").unwrap();
        assert!(job.wait_for_selection().await.unwrap().is_none());
        job.fail(ApiError::invalid("no"));
        assert_eq!(job.wait_for_selection().await.err(), Some(ApiError::invalid("no")));
    }

    #[tokio::test]
    async fn builds_wait_for_the_images_that_they_use() {
        let base = Arc::new(Job::default());
        let app = Job::default();
        assert!(!base.is_context());
        let inputs = BTreeMap::from([("base".to_owned(), base.clone())]);
        app.add_call(FrontendCall { inputs, ..FrontendCall::default() });
        assert!(base.is_context());
        let (image, ()) = tokio::join!(base.wait_for_image(), async {
            base.set_image(Ok("sha256:ab".to_owned()));
        });
        assert_eq!(image, Ok("sha256:ab".to_owned()));
        base.set_image(Err(ApiError::invalid("the build has ended")));
        assert!(base.wait_for_image().await.is_ok());
    }
}
