//! Tests downloads of blobs as streams, also of their last part only.

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use wharf_image::Digest;
use wharf_image::registry::{BlobStream, RegistryError};

use crate::support::faults::Fault;
use crate::support::{Registry, new_client};

async fn read(blob: BlobStream) -> Result<Bytes, RegistryError> {
    let collected = blob.bytes.try_fold(BytesMut::new(), |mut all: BytesMut, data: Bytes| async move {
        all.extend_from_slice(&data);
        Ok(all)
    });
    collected.await.map(BytesMut::freeze)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_can_be_received_from_any_offset() {
    let registry = Registry::start().await;
    let content = Bytes::from((0..300_000u32).flat_map(u32::to_le_bytes).collect::<Vec<u8>>());
    let digest = Digest::of(&content);
    registry.state.blobs.lock().insert(digest, content.clone());
    let client = new_client();
    // `None`: without credentials.
    let open = async |offset| client.open_blob(&registry.name("app"), &digest, offset, None).await.unwrap();
    for offset in [0, 1, 123_456, content.len() as u64 - 1] {
        let blob = open(offset).await;
        assert_eq!(blob.size, content.len() as u64);
        assert_eq!(read(blob).await.unwrap(), content.slice(offset as usize..));
    }

    // Some registries ignore the requested range and send the whole blob. The 0 matters only for requests
    // without an offset.
    registry.fault(digest, Fault::BreakOnceWithoutRanges(0));
    assert_eq!(read(open(123_456).await).await.unwrap(), content.slice(123_456..));

    let missing = client.open_blob(&registry.name("app"), &Digest::of(b"missing"), 0, None).await;
    assert!(matches!(missing.err().unwrap(), RegistryError::NotFound { .. }));
}
