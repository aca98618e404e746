//! Flow control: how much a client can send to a server that does not read.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use tokio::net::TcpListener;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::codegen::{Bytes, http};
use tonic::transport::Channel;
use tonic::{Code, Status};
use wharf_identity::{
    Authority, CredentialsCell, Dialer, MAX_TRANSFERS, Protocols, Role, channel, server_config, tls_incoming,
};
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::identity_api_client::IdentityApiClient;
use wharf_proto::v1::{RenewRequest, StreamData, stream_data::Data};

use crate::support::{HOUR, issue, wait_for};

static CHUNK: [u8; 64 << 10] = [0; 64 << 10];

/// Starts a server for one connection, and returns its address. It reads no stream, and refuses other calls.
async fn start_server(authority: &Authority) -> String {
    let cell = CredentialsCell::new(issue(authority, Role::Controller, "k1", HOUR));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut incoming = tls_incoming(listener, server_config(&cell, Protocols::All).unwrap());
    let service = tower::service_fn(|request: http::Request<Body>| async move {
        let is_stream = request.uri().path().ends_with("/Answer");
        if is_stream {
            pending::<()>().await;
        }
        drop(request);
        Ok::<http::Response<Body>, Infallible>(Status::not_found("no such call").into_http())
    });
    tokio::spawn(async move {
        let connection = incoming.next().await.unwrap().unwrap();
        let server = connection.kind().create_server();
        let connections = tokio_stream::once(Ok::<_, std::io::Error>(connection)).chain(incoming);
        server.serve_with_incoming(service, connections).await.unwrap();
    });
    address
}

/// Checks that each of `count` endless streams sends about one window, and that another call passes them.
async fn check_stalled_streams(channel: Channel, count: u32, window: usize) {
    let counters: Vec<Arc<AtomicUsize>> = (0..count).map(|_| Arc::default()).collect();
    for counter in counters.iter().map(Arc::clone) {
        let messages = std::iter::repeat_with(move || {
            counter.fetch_add(CHUNK.len(), Ordering::Relaxed);
            StreamData { data: Some(Data::Bytes(Bytes::from_static(&CHUNK))) }
        });
        let mut client = AgentApiClient::new(channel.clone());
        tokio::spawn(async move { drop(client.answer(tokio_stream::iter(messages)).await) });
    }
    let read_counters = || counters.iter().map(|counter| counter.load(Ordering::Relaxed));
    wait_for("full windows", || std::future::ready(read_counters().all(|sent| sent >= window).then_some(())))
        .await;
    let refusal = IdentityApiClient::new(channel).renew(RenewRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::NotFound);
    let largest = read_counters().max().unwrap();
    assert!(largest <= window + 4 * CHUNK.len(), "{largest} bytes for a window of {window}");
}

#[tokio::test]
async fn stalled_streams_hold_one_window_each_and_block_no_other_call() {
    let authority = Authority::create("c1", SystemTime::now()).unwrap();
    let agent = CredentialsCell::new(issue(&authority, Role::Agent, "n1", HOUR));
    let admin = CredentialsCell::new(issue(&authority, Role::Admin, "a1", HOUR));

    let shared = channel(&start_server(&authority).await, &agent).unwrap();
    check_stalled_streams(shared, 20, 512 << 10).await;
    let of_user = channel(&start_server(&authority).await, &admin).unwrap();
    check_stalled_streams(of_user, 2, 8 << 20).await;
    let address = start_server(&authority).await;
    let transfers = Dialer::new(Vec::new(), agent).create_transfer_channel(&address).unwrap();
    check_stalled_streams(transfers, MAX_TRANSFERS, 8 << 20).await;
}
