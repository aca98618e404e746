//! Encrypts and decrypts the uploaded project files of one stack. A *chunk* is a piece of a file. A *listing*
//! is a tree of files with their chunks.
//!
//! Ids and encryption depend on the stack's name, so nobody can find out whether another stack has a file.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use wharf_identity::VaultKey;
use wharf_model::{Blob, ProjectContent};
use wharf_proto::{project::digest_chunk, v1::ProjectListing};
use wharf_replicated::state::State;

/// Takes the place of an id in the encryption of an outline.
const OUTLINE_ID: &str = "outline";
/// Largest size of an outline. It outlives its stack, so no quota limits it.
const MAX_OUTLINE_BYTES: usize = 4096;

/// Access to the encrypted chunks and listings of one stack.
pub struct Contents<'a> {
    key: VaultKey,
    pub(super) state: &'a State,
    pub(super) stack: &'a str,
}

impl<'a> Contents<'a> {
    /// Returns the contents that `state` has of a stack.
    pub fn new(key: VaultKey, state: &'a State, stack: &'a str) -> Self {
        Contents { key, state, stack }
    }

    /// Returns the id under which the chunk with this digest is stored. The id is a keyed hash, so it does
    /// not allow guessing the content, as the plain digest would.
    pub(super) fn compute_chunk_id(&self, digest: &str) -> Arc<str> {
        self.key.digest(&format!("project-chunk/{}", self.stack), digest.as_bytes()).into()
    }

    /// Returns the id of an encoded listing, which is the version of its files.
    pub(super) fn compute_listing_id(&self, encoded: &[u8]) -> Arc<str> {
        self.key.digest(&format!("project-listing/{}", self.stack), encoded).into()
    }

    /// Encrypts a chunk or a listing. `parts` are the sorted ids of a listing's chunks, and empty for a
    /// chunk.
    pub(super) fn seal(
        &self,
        id: &str,
        plain: &[u8],
        parts: Vec<Arc<str>>,
    ) -> Result<Arc<ProjectContent>, Status> {
        let data = self.key.encrypt(&self.create_additional_data(id), plain);
        let data =
            data.map_err(|error| Status::internal(format!("cannot encrypt a file of the project: {error}")))?;
        Ok(Arc::new(ProjectContent {
            data: data.into(),
            size: plain.len() as u64,
            parts,
            outline: Blob::default(),
        }))
    }

    /// Encrypts the outline of a project. The result is empty if it is too large.
    pub(super) fn seal_outline(&self, outline: &ProjectListing) -> Result<Blob, Status> {
        let encoded = outline.encode_to_vec();
        if encoded.len() > MAX_OUTLINE_BYTES {
            return Ok(Blob::default());
        }
        Ok(self.seal(OUTLINE_ID, &encoded, Vec::new())?.data.clone())
    }

    /// Returns the outline of the project that the stack had when it was removed, if it has left data.
    pub(super) fn read_left_outline(&self) -> Option<ProjectListing> {
        if self.state.stack(self.stack).is_some() {
            return None;
        }
        self.state.list_data_written_by(self.stack).find_map(|(_, record)| {
            // This fails for the outline of another stack that has shared the data.
            let plain =
                self.key.decrypt(&self.create_additional_data(OUTLINE_ID), record.find_project_outline()?);
            ProjectListing::decode(plain.ok()?.as_slice()).ok()
        })
    }

    /// Encrypts the chunks that the state lacks, and returns them by their ids.
    ///
    /// # Errors
    /// If the encryption fails.
    pub fn seal_missing_chunks(
        &self,
        chunks: &[Bytes],
    ) -> Result<BTreeMap<Arc<str>, Arc<ProjectContent>>, Status> {
        let mut missing = BTreeMap::new();
        for chunk in chunks {
            let id = self.compute_chunk_id(&digest_chunk(chunk));
            if self.state.project_content(self.stack, &id).is_none() {
                let content = self.seal(&id, chunk, Vec::new())?;
                missing.insert(id, content);
            }
        }
        Ok(missing)
    }

    /// Returns a chunk or a listing in its encrypted form.
    pub(super) fn find(&self, id: &str) -> Result<&'a Arc<ProjectContent>, Status> {
        let found = self.state.project_content(self.stack, id);
        found.ok_or_else(|| {
            Status::data_loss(format!("the cluster lacks a file of stack {}; apply it again", self.stack))
        })
    }

    /// Decrypts a chunk or a listing.
    pub(super) fn read(&self, id: &str) -> Result<Vec<u8>, Status> {
        let plain = self.key.decrypt(&self.create_additional_data(id), self.find(id)?.data.bytes());
        plain.map_err(|error| {
            Status::data_loss(format!("cannot read a file of stack {}: {error}", self.stack))
        })
    }

    /// Returns the files of a version.
    ///
    /// # Errors
    /// If the state lacks it, or it is damaged.
    pub fn read_listing(&self, version: &str) -> Result<ProjectListing, Status> {
        ProjectListing::decode(self.read(version)?.as_slice()).map_err(|error| {
            Status::data_loss(format!("cannot list the files of stack {}: {error}", self.stack))
        })
    }

    /// Returns the authenticated data of the encryption, which ties a ciphertext to its stack and id.
    fn create_additional_data(&self, id: &str) -> String {
        format!("project/{}/{id}", self.stack)
    }
}
