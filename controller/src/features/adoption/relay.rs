//! Takes one step of an adoption on one node, and keeps the replicated adoptions in line with it.
//!
//! A stage is stored before the node hears of it, so the node is never further than the state allows.

use std::{collections::BTreeMap, sync::Arc};

use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::progress::{confine_record, find_stage};
use crate::{
    access::{Call, write},
    leader::dispatcher::Sessions,
};
use wharf_model::{Adoption, AdoptionStage, ids::NodeId};
use wharf_proto::{
    adoption::{MAX_PLAN_BYTES, remove_spec},
    v1::{
        AdoptedProjects, AdoptionPhase, AdoptionRecord, AdoptionRecords, AdoptionReply, AdoptionRequest,
        adoption_reply::Reply, adoption_request::Step, open_stream::What, stream_data::Data,
    },
};
use wharf_replicated::command::{AdoptionChange, Command};

/// Largest number of records that a node can report in one step.
const MAX_RECORDS: usize = 1000;

pub(super) type Replies = mpsc::Sender<Result<AdoptionReply, Status>>;

pub(super) struct Relay {
    pub(super) call: Call,
    pub(super) sessions: Arc<Sessions>,
    pub(super) node: NodeId,
    /// Name of the node.
    pub(super) name: String,
    pub(super) replies: Replies,
}

impl Relay {
    pub(super) async fn run(&self, step: Step) -> Result<(), Status> {
        match &step {
            Step::List(projects) => self.send_records(self.list(projects).await?).await,
            Step::Begin(new) => self.begin(&new.records).await?,
            Step::TakeOver(former) => self.take_over(&former.records).await?,
            Step::Stop(projects) => {
                self.advance(projects, AdoptionStage::Stopping).await?;
                self.pass_on(&step).await?;
            }
            Step::Deliver(projects) => {
                self.advance(projects, AdoptionStage::Delivering).await?;
                let mut records = self.pass_on(&step).await?;
                records.retain(|record| projects.names.contains(&record.name));
                self.assign_volumes(&records).await?;
            }
            Step::Confirm(projects) => {
                self.advance(projects, AdoptionStage::Adopted).await?;
                self.pass_on(&step).await?;
            }
            // The node may refuse this step, and the stacks then stay. So its stage is stored afterwards.
            Step::CopyBack(projects) => {
                self.check_return(projects).await?;
                self.pass_on(&step).await?;
                self.advance(projects, AdoptionStage::Returning).await?;
            }
            Step::GiveBack(projects) => {
                self.check_return(projects).await?;
                self.advance(projects, AdoptionStage::Returning).await?;
                self.pass_on(&step).await?;
            }
            Step::Resume(projects) => {
                self.pass_on(&step).await?;
                self.end(&projects.names).await?;
            }
            Step::Finish(finish) if !finish.is_dry_run => {
                self.pass_on(&step).await?;
                self.end(&finish.names).await?;
            }
            _ => drop(self.pass_on(&step).await?),
        }
        Ok(())
    }

    /// Waits until no stop is under way. A stop outlives its client, and until the node has recorded it, a
    /// repeated command would take the project for untouched, and plan anew.
    pub(super) async fn wait_for_stops(&self, stops: &watch::Sender<()>) {
        if stops.receiver_count() > 0 {
            self.send(Reply::Progress("waiting for the stop that an earlier command has begun".to_owned()))
                .await;
            stops.closed().await;
        }
    }

    fn is_trusted(&self) -> bool {
        let state = self.call.published.state();
        state.node(self.node).is_some_and(|node| state.is_trusted(node))
    }

    /// Returns whether the leader may act on a record. One that only a node has could name anything.
    pub(super) fn can_act_on(&self, record: &AdoptionRecord) -> bool {
        record.is_replicated || self.is_trusted()
    }

    /// Stores the intents, and gives the node its records without the stacks.
    async fn begin(&self, requested: &[AdoptionRecord]) -> Result<(), Status> {
        let mut records = requested.to_vec();
        let names = records.iter().map(|record| record.name.clone()).collect();
        let known = self.list(&AdoptedProjects { names }).await?;
        // Another command has stopped these projects, and their intents must stay.
        records.retain(|new| {
            !known.iter().any(|old| old.name == new.name && old.phase() > AdoptionPhase::Copying)
        });
        for record in &mut records {
            self.store(record, AdoptionStage::Copying, /* is_delivered */ false).await?;
            remove_spec(record);
        }
        self.pass_on(&Step::Begin(AdoptionRecords { records })).await.map(drop)
    }

    /// Stores records that only the node has had. They come from the admin who has seen them, because the
    /// node could answer a second question differently.
    async fn take_over(&self, records: &[AdoptionRecord]) -> Result<(), Status> {
        for record in records {
            if self.call.published.state().adoption(self.node, &record.name).is_none() {
                let (stage, is_delivered) = find_stage(record);
                self.store(record, stage, is_delivered).await?;
            }
        }
        if let Err(status) =
            self.clear_specs(records.iter().map(|record| record.name.clone()).collect()).await
        {
            let text = format!("warning: its records still contain the secrets: {}", status.message());
            self.send(Reply::Progress(text)).await;
        }
        Ok(())
    }

    /// Has the node remove the stacks from its records of these projects.
    async fn clear_specs(&self, names: Vec<String>) -> Result<(), Status> {
        let records = names.into_iter().map(|name| AdoptionRecord { name, ..AdoptionRecord::default() });
        self.ask(Step::TakeOver(AdoptionRecords { records: records.collect() })).await.map(drop)
    }

    async fn store(
        &self,
        record: &AdoptionRecord,
        stage: AdoptionStage,
        is_delivered: bool,
    ) -> Result<(), Status> {
        let project = record.name.clone();
        if record.plan.len() > MAX_PLAN_BYTES {
            return Err(Status::failed_precondition(format!(
                "the files of {project:.80} are larger than 2 MiB"
            )));
        }
        let intent = self.call.vault.encrypt_intent(&self.call.published.state(), self.node, record)?;
        let adoption = Adoption { node: self.node, project, stage, is_delivered, intent };
        self.propose(Command::ChangeAdoptions { change: AdoptionChange::Record(adoption) }).await
    }

    async fn advance(&self, projects: &AdoptedProjects, stage: AdoptionStage) -> Result<(), Status> {
        let state = self.call.published.state();
        let is_changed =
            |name: &String| state.adoption(self.node, name).is_some_and(|known| known.stage != stage);
        let projects = Vec::from_iter(projects.names.iter().filter(|name| is_changed(name)).cloned());
        if projects.is_empty() {
            return Ok(());
        }
        self.propose(Command::ChangeAdoptions {
            change: AdoptionChange::Advance { node: self.node, projects, stage },
        })
        .await
    }

    async fn end(&self, names: &[String]) -> Result<(), Status> {
        let state = self.call.published.state();
        let projects =
            Vec::from_iter(names.iter().filter(|name| state.adoption(self.node, name).is_some()).cloned());
        if projects.is_empty() {
            return Ok(());
        }
        self.propose(Command::ChangeAdoptions { change: AdoptionChange::End { node: self.node, projects } })
            .await
    }

    /// Proposes a command in the name of the admin. Each can be repeated, so it needs no id of the client.
    pub(super) async fn propose(&self, command: Command) -> Result<(), Status> {
        let mut request = [0_u8; 16];
        let filled = SystemRandom::new().fill(&mut request);
        filled.map_err(|_| Status::internal("this controller cannot generate random numbers"))?;
        write(&self.call, &request, command).await.map(drop)
    }

    /// Returns the records of these projects, or of all. A stored adoption is among them also if the node
    /// denies it.
    pub(super) async fn list(&self, projects: &AdoptedProjects) -> Result<Vec<AdoptionRecord>, Status> {
        let is_wanted = |name: &String| projects.names.is_empty() || projects.names.contains(name);
        let mut reported = self.ask(Step::List(projects.clone())).await?;
        reported.retain(|name, _| is_wanted(name));
        let state = self.call.published.state();
        let mut records = Vec::new();
        let mut with_specs = Vec::new();
        for adoption in state.adoptions_on(self.node).filter(|adoption| is_wanted(&adoption.project)) {
            let mut own = reported.remove(&adoption.project);
            if own.as_mut().is_some_and(remove_spec) {
                with_specs.push(adoption.project.clone());
            }
            records.push(confine_record(adoption, &self.call.vault.decrypt_intent(&state, adoption)?, own));
        }
        if !with_specs.is_empty() {
            // The agent was too old for this when its records were taken over. The next list tries again.
            let _ = self.clear_specs(with_specs).await;
        }
        records.extend(self.confine(reported)?);
        Ok(records)
    }

    /// Has the agent take a step, and sends the client its answers. Returns the records among them.
    async fn pass_on(&self, step: &Step) -> Result<Vec<AdoptionRecord>, Status> {
        let records = self.confine(self.ask(step.clone()).await?)?;
        self.send_records(records.clone()).await;
        Ok(records)
    }

    /// Returns the node's records as the client may see them.
    fn confine(&self, reported: BTreeMap<String, AdoptionRecord>) -> Result<Vec<AdoptionRecord>, Status> {
        let state = self.call.published.state();
        let mut records = Vec::new();
        for (name, record) in reported {
            if let Some(adoption) = state.adoption(self.node, &name) {
                let intent = self.call.vault.decrypt_intent(&state, adoption)?;
                records.push(confine_record(adoption, &intent, Some(record)));
            } else {
                records.push(AdoptionRecord { is_replicated: false, is_lost: false, ..record });
            }
        }
        Ok(records)
    }

    /// Has the agent take a step. Returns its records by name, unchecked, and passes its other replies on.
    async fn ask(&self, step: Step) -> Result<BTreeMap<String, AdoptionRecord>, Status> {
        let name = &self.name;
        let request = What::Adoption(AdoptionRequest { step: Some(step), ..AdoptionRequest::default() });
        let opened = self.sessions.open_stream(self.node, request).await;
        let mut stream = opened.map_err(|error| Status::unavailable(format!("node {name}: {error}")))?;
        let mut records = BTreeMap::new();
        while let Ok(Some(message)) = stream.inbound.message().await {
            match message.data {
                Some(Data::Adoption(AdoptionReply { reply: Some(Reply::Record(found)) })) => {
                    records.extend(found.records.into_iter().map(|record| (record.name.clone(), record)));
                    if records.len() > MAX_RECORDS {
                        return Err(Status::failed_precondition(format!(
                            "node {name} reports more than {MAX_RECORDS} adoptions"
                        )));
                    }
                }
                Some(Data::Adoption(AdoptionReply { reply: Some(reply) })) => self.send(reply).await,
                Some(Data::AdoptionDone(_)) => return Ok(records),
                Some(Data::Error(error)) => {
                    return Err(Status::failed_precondition(format!("node {name}: {error}")));
                }
                _ => {}
            }
        }
        Err(Status::unavailable(format!("the connection to the agent of node {name} was lost")))
    }

    async fn send_records(&self, records: Vec<AdoptionRecord>) {
        for record in records {
            self.send(Reply::Record(AdoptionRecords { records: vec![record] })).await;
        }
    }

    async fn send(&self, reply: Reply) {
        // The client may have gone.
        let _ = self.replies.send(Ok(AdoptionReply { reply: Some(reply) })).await;
    }
}
