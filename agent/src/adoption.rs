//! Takes projects over from the Docker Engine of this machine, and gives them back. A client requests the
//! steps, which `adoption.proto` describes. The node keeps a record of each project, because it must rule out
//! a second writer also without the client and the controllers.
//!
//! * `way_in`, `way_back`, `finish`: the steps that change something; `survey`, `files`: those that only read
//! * `barriers`: keeps old containers from starting; `watch`: stops those that run all the same
//! * `containers`, `swarm`: stop Docker's side, and start it again; `pruned`: restores what Docker has lost
//! * `copies`: the rounds in which volumes are copied; `images`: moves images between the two stores
//! * `own_files`: moves the files outside of volumes, for which `roots` opens Docker's root filesystems
//! * `machine`: units, jobs of cron and processes that use Docker; `guests`: other users of adopted data
//! * `connections`: those that were open in Docker are tried again
//! * `records`: the stored records; `docker`: Docker's API; `replies`: the answers to the client

mod barriers;
mod connections;
mod containers;
mod copies;
mod docker;
mod files;
mod finish;
mod guests;
mod images;
mod machine;
mod own_files;
mod pruned;
mod records;
mod replies;
mod roots;
mod survey;
mod swarm;
mod watch;
mod way_back;
mod way_in;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Mutex, Notify, mpsc};
use wharf_image::Images;
use wharf_proto::adoption::remove_spec;
use wharf_proto::v1::adoption_request::Step;
use wharf_proto::v1::{AdoptionRecord, AdoptionRequest, StreamData};

use crate::worker::Worker;
use copies::Copies;
use records::Records;
use replies::Replies;

/// Directory of the records in the agent's data.
const DIRECTORY: &str = "adoptions";

/// Projects that this node takes over from Docker, or has taken over.
pub(crate) struct Adoptions {
    worker: Arc<Worker>,
    images: Images,
    records: Records,
    copies: Arc<Copies>,
    /// Held during each step that changes a record or a copy, so that a repeated request waits for the first.
    step: Mutex<()>,
    /// Held while placeholders are created again or removed, so that none outlives its adoption.
    placeholders: Mutex<()>,
    /// Each stop that is under way holds a receiver.
    stops: tokio::sync::watch::Sender<()>,
    /// A clause on each container of Docker that runs with adopted data.
    guests: parking_lot::Mutex<Vec<String>>,
    /// Wakes the watch of the guests when an adoption begins.
    new_record: Notify,
}

impl Adoptions {
    /// Reads the records, and starts to watch the containers in them.
    pub(crate) async fn start(worker: Arc<Worker>, images: Images, data_dir: &Path) -> Arc<Self> {
        let adoptions = Arc::new(Adoptions {
            records: Records::load(data_dir.join(DIRECTORY)),
            copies: Arc::new(Copies::new(worker.clone())),
            step: Mutex::new(()),
            placeholders: Mutex::new(()),
            stops: tokio::sync::watch::channel(()).0,
            guests: parking_lot::Mutex::default(),
            new_record: Notify::new(),
            worker,
            images,
        });
        adoptions.update_fence().await;
        tokio::spawn(adoptions.clone().watch_docker());
        tokio::spawn(adoptions.clone().watch_guests());
        adoptions
    }

    /// Takes a step, and sends its answers.
    pub(crate) fn serve<'a>(
        &'a self,
        request: AdoptionRequest,
        sender: &'a mpsc::Sender<StreamData>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let replies = Replies::new(sender.clone());
            let step = request.step.context("this version of the agent lacks the step: upgrade the node")?;
            // Steps answer with their records only after they have released the lock, so that a client which
            // does not read cannot hold it.
            for record in self.take_step(step, &replies).await? {
                replies.send_record(record).await;
            }
            replies.finish().await;
            Ok(())
        })
    }

    /// Returns the records with which the step answers.
    async fn take_step(&self, step: Step, replies: &Replies) -> Result<Vec<AdoptionRecord>> {
        let is_reading = matches!(
            step,
            Step::Survey(_) | Step::ReadFiles(_) | Step::List(_) | Step::Check(_) | Step::ListOwnFiles(_)
        );
        let _stop = matches!(step, Step::Stop(_)).then(|| self.stops.subscribe());
        if matches!(step, Step::List(_)) {
            // A stop outlives its client and its leader. The next client must see its outcome.
            self.stops.closed().await;
        }
        // The leader asks for this while it lists the records, which must not wait for a copy.
        let _step =
            if is_reading || matches!(step, Step::TakeOver(_)) { None } else { Some(self.step.lock().await) };
        let mut names = Vec::new();
        match step {
            Step::Survey(request) => {
                let adopted = containers::list_in_order(&self.list_watched().await)?.concat();
                let adopted = adopted.into_iter().map(|container| container.model).collect();
                survey::run(&self.worker, adopted, !request.skips_sizes, replies).boxed().await?;
                return Ok(self.records.list().await);
            }
            Step::List(projects) if projects.names.is_empty() => return Ok(self.records.list().await),
            Step::List(projects) => names = projects.names,
            Step::ReadFiles(request) => files::read(request, replies).boxed().await?,
            Step::Begin(new) => self.begin(new.records).boxed().await?,
            Step::TakeImages(new) => images::take(&self.images, &new.images, replies).boxed().await?,
            Step::Copy(projects) => self.copy(&projects.names, replies).boxed().await?,
            Step::Stop(projects) => self.stop(&projects.names, replies).boxed().await?,
            Step::Deliver(projects) => {
                self.deliver(&projects.names, replies).boxed().await?;
                // The leader assigns the volumes of these records to the node.
                names = projects.names;
            }
            Step::Check(projects) => self.check(&projects.names, replies).boxed().await?,
            Step::ListOwnFiles(projects) => self.list_own_files(&projects.names, replies).boxed().await?,
            Step::Confirm(projects) => self.confirm(&projects.names, replies).boxed().await?,
            Step::CopyBack(projects) => self.copy_back(&projects.names, replies).boxed().await?,
            Step::GiveBack(projects) => self.give_back(&projects.names, replies).boxed().await?,
            Step::TakeOver(stored) => {
                for record in &stored.records {
                    self.records.update(&record.name, |own| _ = remove_spec(own)).await?;
                }
            }
            Step::Finish(request) => self.finish(&request, replies).boxed().await?,
            Step::Resume(projects) => self.resume(&projects.names, replies).boxed().await?,
        }
        Ok(self.records.select(&names).await)
    }

    /// Tells the worker which stacks must not start.
    async fn update_fence(&self) {
        self.worker.fence_stacks(records::list_fenced_stacks(&self.records.list().await));
    }
}
