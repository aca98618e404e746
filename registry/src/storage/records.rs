//! Small records that all replicas of a registry share, such as accounts.

use bytes::Bytes;
use futures::TryStreamExt;

use super::{Storage, StorageError, layout};

impl Storage {
    /// Reads a record. `kind` and `name` consist of lower-case letters, digits and the characters `.`, `_`
    /// and `-`.
    pub async fn record(&self, kind: &str, name: &str) -> Result<Option<Bytes>, StorageError> {
        self.objects.get(&layout::record(kind, name)?).await
    }

    /// Creates or replaces a record.
    pub async fn put_record(&self, kind: &str, name: &str, content: Bytes) -> Result<(), StorageError> {
        self.objects.put(&layout::record(kind, name)?, content).await
    }

    /// Creates a record unless it exists. Returns whether it was created. If several replicas try at the same
    /// time, one of them succeeds.
    pub async fn create_record(&self, kind: &str, name: &str, content: Bytes) -> Result<bool, StorageError> {
        self.objects.create(&layout::record(kind, name)?, content).await
    }

    /// Deletes a record. Returns whether it existed.
    pub async fn remove_record(&self, kind: &str, name: &str) -> Result<bool, StorageError> {
        let path = layout::record(kind, name)?;
        let existed = self.objects.head(&path).await?.is_some();
        self.objects.delete(&path).await?;
        Ok(existed)
    }

    /// Returns the names and contents of all records of a kind, sorted by name.
    pub async fn records(&self, kind: &str) -> Result<Vec<(String, Bytes)>, StorageError> {
        let mut records = Vec::new();
        let mut listed = self.objects.list(&layout::records(kind)?);
        while let Some(object) = listed.try_next().await? {
            let Some(name) = object.location.filename() else { continue };
            // The record may have been deleted in the meantime.
            if let Some(content) = self.objects.get(&object.location).await? {
                records.push((name.to_owned(), content));
            }
        }
        records.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(records)
    }
}
