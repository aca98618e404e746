//! Connections between nodes, without a leader.

use std::io;
use std::time::SystemTime;

use futures::TryStreamExt;
use tokio::net::TcpListener;
use wharf_identity::{
    Authority, Credentials, Identity, KeyAndRequest, Protocols, Role, server_config, tls_incoming,
};
use wharf_image::formats::manifest::Descriptor;
use wharf_image::storage::store::ImageStore;
use wharf_image::{ImageConfig, ImageRecord, ImagesOptions, Platform};
use wharf_proto::neighbours::sign_ticket;
use wharf_proto::v1::{BlobRequest, ImageBlob};

use super::timeouts::MinThroughput;
use super::*;

const CONTENT: &[u8] = b"a blob";

/// Returns a node that offers the image `app`, which consists of one blob.
fn start_node(
    authority: &Authority,
    role: Role,
    id: &str,
    directory: &tempfile::TempDir,
) -> Arc<NodeNeighbours> {
    let root = directory.path().join(format!("{role}-{id}"));
    let digest = Digest::of(CONTENT);
    let record = ImageRecord {
        name: "app".parse().unwrap(),
        target: digest,
        manifest: Descriptor::new("any", digest, CONTENT.len() as u64),
        config_digest: digest,
        platform: Platform::host(),
        layers: Vec::new(),
        chain_ids: Vec::new(),
        unpacked: false,
        created: None,
        stored_at: 0,
        config: ImageConfig::default(),
        is_offered: true,
    };
    ImageStore::open(&root.join("images")).unwrap().insert(record).unwrap();
    let images = Images::open(ImagesOptions::for_client(root)).unwrap();
    images.content().insert(CONTENT).unwrap();
    let key = KeyAndRequest::generate().unwrap();
    let identity = Identity::new("c1", role, id).unwrap();
    let lifetime = Duration::from_secs(3600);
    let certificate = authority.issue(&key.csr_pem, &identity, &[], SystemTime::now(), lifetime).unwrap();
    let credentials = Credentials::from_pem(authority.certificate_pem(), &certificate, &key.key_pem).unwrap();
    NodeNeighbours::start(images, CredentialsCell::new(credentials), 0).unwrap()
}

#[tokio::test]
async fn only_the_node_in_a_ticket_gets_the_blob_and_only_from_the_expected_node() {
    let directory = tempfile::tempdir().unwrap();
    let [authority, other_authority] = [(); 2].map(|()| Authority::create("c1", SystemTime::now()).unwrap());
    let [holder, reader, third] =
        ["1", "2", "3"].map(|id| start_node(&authority, Role::Agent, id, &directory));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = server_config(&holder.credentials, Protocols::Http1).unwrap();
    tokio::spawn(holder.clone().serve(tls_incoming(listener, config)));

    let digest = Digest::of(CONTENT).to_string();
    let blob = ImageBlob { image: "app".to_owned(), target: digest.clone(), digest };
    let ticket = sign_ticket(&holder.ticket_key, "2", &blob);
    let read = async |from: &Arc<NodeNeighbours>, expected: &str, ticket: &[u8]| -> io::Result<Vec<u8>> {
        let request = BlobRequest {
            blob: Some(blob.clone()),
            offset: 2,
            ticket: ticket.to_vec().into(),
            ..BlobRequest::default()
        };
        let min_throughput = MinThroughput::LAST_RESORT;
        let chunks = transfer::read_directly(
            from.clone(),
            expected.to_owned(),
            address.clone(),
            request,
            min_throughput,
        );
        Ok(chunks.try_collect::<Vec<_>>().await?.concat())
    };
    assert_eq!(read(&reader, "1", &ticket).await.unwrap(), b"blob");
    let user = start_node(&authority, Role::User, "2", &directory);
    let stranger = start_node(&other_authority, Role::Agent, "2", &directory);
    for (from, expected, ticket) in [
        (&reader, "1", &[][..]),
        (&reader, "3", &ticket[..]),
        (&third, "1", &ticket[..]),
        (&user, "1", &ticket[..]),
        (&stranger, "1", &ticket[..]),
    ] {
        assert!(read(from, expected, ticket).await.unwrap_or_default().is_empty());
    }
}
