//! Sends the contents of a project's files to the cluster, and gets them back.

use super::{StoredProject, scan::Chunks};
use crate::{Client, Error, MAX_MESSAGE_BYTES, Result};
use wharf_proto::{
    project::split_into_batches,
    v1::{ReadProjectRequest, UploadProjectRequest, project_api_client::ProjectApiClient},
};

impl Client {
    /// Returns the project of a stack as it was last applied, or `None` if the cluster has none.
    ///
    /// # Errors
    /// As [`Client::call`]. The caller needs the role `deploy`.
    pub async fn read_project(&self, stack: &str) -> Result<Option<StoredProject>> {
        let request = &ReadProjectRequest { stack: stack.to_owned() };
        let response = self.call_service(|transport| async move {
            let mut api = ProjectApiClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
            api.read_project(request.clone()).await
        });
        response.await?.project.map(StoredProject::try_from).transpose()
    }

    /// Uploads the chunks with the digests in `missing`.
    pub(crate) async fn upload_chunks(&self, stack: &str, chunks: &Chunks, missing: &[String]) -> Result<()> {
        let mut wanted = Vec::new();
        for digest in missing {
            let chunk = chunks.get(digest);
            let chunk =
                chunk.ok_or_else(|| Error::failed("the spec lacks the content of a file of its project"))?;
            wanted.push((chunk.clone(), chunk.len()));
        }
        for chunks in split_into_batches(wanted) {
            // A repeated upload changes nothing, so it needs no request id.
            let request = &UploadProjectRequest { stack: stack.to_owned(), chunks };
            self.call_service(|transport| async move {
                ProjectApiClient::new(transport).upload_project(request.clone()).await
            })
            .await?;
        }
        Ok(())
    }
}
