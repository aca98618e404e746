//! Passes the existing data of a relative mount of a Compose project, such as a database in `./data`, from a
//! client to a volume on a node. The node makes it the volume's data only after all of it has arrived.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::{
    RunningJob, RunningJobs,
    agent_job::{AgentJob, MAX_SILENCE},
};
use crate::{core::Core, leader::dispatcher::Sessions};
use wharf_model::{Node, ids::NodeId};
use wharf_proto::v1::{
    DirectoryIdentity, FileUpdates, NoArguments, OpenVolume, UploadDirectoryRequest, file_update::Update,
    open_stream::What, volume_step::Step,
};
use wharf_replicated::command::Command;

/// Types of the files that an upload can create, as in `st_mode`: directories, regular files and links.
const FILE_TYPES: [u32; 3] = [0o040_000, 0o100_000, 0o120_000];
/// Longest wait for the node's report of its new data, and the interval at which the state is read meanwhile.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// Upload to a volume that exists, and has no data.
pub(crate) struct Uploader {
    pub(crate) core: Arc<Core>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) name: String,
    pub(crate) node: NodeId,
    /// Size of all files.
    pub(crate) bytes: u64,
}

impl Uploader {
    /// Stores the updates of `requests`, and waits until the cluster knows that the node has the data.
    pub(crate) async fn run(self, mut requests: Streaming<UploadDirectoryRequest>) -> Result<()> {
        let state = self.core.published.state();
        let running: Arc<RunningJob> = self.core.extension::<RunningJobs>().add(
            &state,
            "upload",
            vec![self.name.clone()],
            /* stack */ None,
        );
        let mut agent = AgentJob::open(
            &self.sessions,
            &state,
            self.node,
            &state.node_name(self.node),
            &self.name,
            &running,
        )
        .await?;
        drop(state);
        running.begin_step("receiving the data");
        agent.run(Step::StartCopy(self.bytes)).await?;
        loop {
            running.check_not_cancelled()?;
            let request = timeout(MAX_SILENCE, requests.message())
                .await
                .context("the client has sent nothing for too long")?;
            let request = request?.context("the client has ended the upload")?;
            if request.is_complete {
                break;
            }
            agent.send(Step::Updates(decode_updates(&request)?)).await?;
            agent.note_activity();
        }
        // From here on, users cannot cancel the upload.
        running.commit()?;
        agent.run(Step::AcceptUpload(NoArguments {})).await?;
        let is_known = || {
            self.core
                .published
                .state()
                .node(self.node)
                .is_some_and(|node| node.volumes.has_data_of(&self.name))
        };
        let reported = async {
            while !is_known() {
                sleep(REPORT_INTERVAL).await;
            }
        };
        timeout(REPORT_TIMEOUT, reported).await.context("the node has not reported the data; try again")?;
        // The report of an untrusted node places no volume, but this leader has sent the data there itself.
        if self.core.published.state().volume(&self.name).is_some_and(|volume| !volume.data.has_home()) {
            let command = Command::AcceptVolumeData { name: self.name.clone(), node: self.node };
            self.core.proposer.propose(/* request */ None, command).await?;
        }
        Ok(())
    }
}

/// Fails unless a node sees the same directory as the client, which shows that both run on one machine. The
/// agent's job needs a volume name, so `name` is the name of any volume of the client's stack.
pub(crate) async fn check_directory(
    sessions: &Sessions,
    node: &Node,
    name: String,
    directory: DirectoryIdentity,
    earlier_path: String,
) -> Result<()> {
    let what = What::Volume(OpenVolume { name, ..OpenVolume::default() });
    let mut agent = AgentJob::open_job(sessions, node.id, &node.name, what).await?;
    let step = if earlier_path.is_empty() {
        Step::CheckDirectory(directory)
    } else {
        let directory = Some(directory);
        Step::CheckMovedDirectory(wharf_proto::v1::LocateDirectoryRequest {
            stack: String::new(),
            directory,
            earlier_path,
        })
    };
    agent.run(step).await.map(drop)
}

/// Returns the updates of a request. A client may create only what a container without privileges could.
fn decode_updates(request: &UploadDirectoryRequest) -> Result<FileUpdates> {
    let updates = FileUpdates::decode(request.updates.clone())?;
    for update in &updates.updates {
        match &update.update {
            // `same_as` would make the file a hard link.
            Some(Update::Create(file)) => {
                ensure!(
                    FILE_TYPES.contains(&file.mode) && file.same_as.is_empty(),
                    "a file has an unsupported type"
                );
            }
            Some(Update::Attributes(file)) => {
                ensure!(
                    file.extended.is_empty() && file.binary_extended.is_empty(),
                    "a file has extended attributes"
                );
            }
            Some(Update::Size(_) | Update::Block(_)) => {}
            Some(Update::Remove(_)) | None => bail!("an update is not supported"),
        }
    }
    Ok(updates)
}
