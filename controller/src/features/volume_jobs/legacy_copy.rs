//! Moves the data of a volume as one archive, while no task uses the volume. This is the fallback for older
//! agents, which cannot copy in rounds. The leader relays the messages from the source agent to the target
//! agent.

use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};

use super::{
    agent_job::{next_message, open_stream},
    moves::VolumeMover,
    transfer::PROGRESS_INTERVAL,
};
use wharf_cluster::model::VolumeMove;
use wharf_proto::v1::{StreamData, VolumeContent, VolumeIn, VolumeOut, open_stream::What, stream_data::Data};

impl VolumeMover {
    /// Copies the data from the old node to the new one.
    pub(super) async fn copy_whole_volume(&self, moving: VolumeMove) -> Result<()> {
        let from = self.find_node_name(moving.from);
        let to = self.find_node_name(moving.to);
        let read_request = What::VolumeOut(VolumeOut { name: self.name.clone() });
        let mut source = open_stream(&self.sessions, moving.from, &from, read_request).await?;
        let write_request = What::VolumeIn(VolumeIn { name: self.name.clone(), number: moving.number });
        let mut target = open_stream(&self.sessions, moving.to, &to, write_request).await?;
        self.client.send_note(format!("copying it from {from} to {to}"));
        let mut copied = 0;
        let mut total = 0;
        let mut last_progress = Instant::now();
        // Protocol: the source sends the size, then the data, and at last the size with the digest.
        loop {
            let data = tokio::select! {
                biased;
                // The target sends a message before the end of the copy only if the copy has failed.
                message = next_message(&mut target.inbound) => match message {
                    Ok(_) => bail!("node {to}: its agent ended the copy"),
                    Err(reason) => bail!("node {to}: {reason:#}"),
                },
                data = next_message(&mut source.inbound) => data.with_context(|| format!("node {from}"))?,
            };
            let is_final = match &data {
                // Only the last message contains the digest.
                Data::Volume(VolumeContent { digest, bytes, .. }) => {
                    total = *bytes;
                    !digest.is_empty()
                }
                Data::Bytes(bytes) => {
                    copied += bytes.len() as u64;
                    false
                }
                _ => continue,
            };
            // If the target has disconnected, reading from it returns the reason.
            let _ = target.outbound.send(Ok(StreamData { data: Some(data) })).await;
            if is_final {
                break;
            }
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                self.client.send_progress(copied, total);
            }
        }
        self.client.send_progress(total, total);
        self.client.send_note(format!("checking the copy on {to}"));
        match next_message(&mut target.inbound).await {
            // The target confirms the copy after it has checked the digest.
            Ok(Data::Volume(_)) => Ok(()),
            Ok(_) => Err(anyhow!("node {to}: its agent did not confirm that the copy is complete")),
            Err(reason) => Err(anyhow!("node {to}: {reason:#}")),
        }
    }
}
