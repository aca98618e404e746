//! Adds what only the cluster knows about the volumes of an adoption. A delivered volume is assigned to its
//! node, so that it never starts empty elsewhere. And no data returns to Docker from another node.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::relay::Relay;
use wharf_proto::attach_advice;
use wharf_proto::v1::{AdoptedProjects, AdoptionPhase, AdoptionRecord};
use wharf_replicated::command::Command;
use wharf_units::CommandLine;

/// Longest wait for a node's report of the volumes that it has got.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Relay {
    /// Fails unless the node has the newest data of each volume that would return to Docker.
    pub(super) async fn check_return(&self, projects: &AdoptedProjects) -> Result<(), Status> {
        let mut records = self.list(projects).await?;
        records.retain(|record| {
            projects.names.contains(&record.name) && record.phase() >= AdoptionPhase::Delivered
        });
        if let Some(record) = records.iter().find(|record| record.is_lost) {
            let command = CommandLine::wharf(["adopt", "--finish", &record.name]);
            let message = format!(
                "node {} has lost its record of {}, so there is no way back; to end the adoption: {command}",
                self.name, record.name
            );
            return Err(attach_advice(Status::failed_precondition(message), &[command]));
        }
        let state = self.call.published.state();
        for adopted in records.iter().flat_map(|record| &record.volumes).filter(|volume| !volume.is_returned)
        {
            let (name, node) = (&adopted.target, &self.name);
            let Some(volume) = state.volume(name).filter(|volume| volume.data.has_home()) else { continue };
            let has_data = state.node(self.node).is_some_and(|node| node.volumes.has_data_of(name));
            if !volume.data.is_on(self.node) || volume.moving.is_some() || !has_data {
                return Err(Status::failed_precondition(format!(
                    "the data of volume {name} is not on node {node}, where Docker needs it; first run: \
                     wharf volume move {name} --to {node}"
                )));
            }
        }
        Ok(())
    }

    /// Assigns the volumes of the records that are delivered to the node.
    pub(super) async fn assign_volumes(&self, records: &[AdoptionRecord]) -> Result<(), Status> {
        for record in records {
            if !self.can_act_on(record) {
                return Err(Status::failed_precondition(format!(
                    "only node {node} has this adoption, and it is not trusted; to take it over: wharf adopt --node {node}",
                    node = self.name
                )));
            }
            if record.phase() == AdoptionPhase::Delivered {
                for volume in &record.volumes {
                    self.assign_volume(volume.target.clone()).await?;
                }
            }
        }
        Ok(())
    }

    /// Assigns a volume to the node, if the cluster knows it only from the report of this node.
    async fn assign_volume(&self, name: String) -> Result<(), Status> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let is_reported = || {
            self.call.published.state().node(self.node).is_some_and(|node| node.volumes.has_data_of(&name))
        };
        while !is_reported() {
            if Instant::now() > deadline {
                return Err(Status::unavailable(format!(
                    "node {} has not reported volume {name}",
                    self.name
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (is_assigned, is_new) = {
            let state = self.call.published.state();
            let volume = state.volume(&name);
            let is_only_here = state.nodes_with_volume_data(&name).all(|node| node.id == self.node);
            (
                volume.is_some_and(|volume| volume.data.is_on(self.node)),
                is_only_here && volume.is_none_or(|volume| volume.found && !volume.data.has_home()),
            )
        };
        if is_assigned {
            return Ok(());
        }
        if !is_new {
            let command = CommandLine::wharf(["volume", "use", &name, "--node", &self.name]);
            let message = format!(
                "the cluster already has a volume {name}; to take the data from Docker, run: {command}"
            );
            return Err(attach_advice(Status::failed_precondition(message), &[command]));
        }
        self.propose(Command::UseVolume { name, node: self.node }).await
    }
}
