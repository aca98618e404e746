//! Read and write operations on Wharf and etcd through one type of client. Wharf stores a value as a label of
//! a node, etcd under a key. Each client has its own node or key.

use crate::etcd::v3::{PutRequest, RangeRequest, kv_client::KvClient};
use bytes::Bytes;
use tonic::{Status, transport::Channel};
use wharf_client::request_id;
use wharf_proto::v1::{GetRequest, Kind, SetNodeLabelsRequest, control_api_client::ControlApiClient};

/// Size of a written value in bytes, as in etcd's own benchmarks.
const VALUE_SIZE: usize = 100;

/// Type of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Write a small value.
    Write,
    /// Read the value with a linearizable read.
    Read,
}

/// Connection to a member, shared by several clients.
#[derive(Clone)]
pub enum Connection {
    /// Connection to a Wharf controller.
    Wharf(ControlApiClient<Channel>),
    /// Connection to an etcd member.
    Etcd(KvClient<Channel>),
}

impl Connection {
    /// Performs one operation on the node or key of the client with the number `client`. `count` makes each
    /// written value different.
    pub async fn call(&mut self, operation: Operation, client: usize, count: u64) -> Result<(), Status> {
        match operation {
            Operation::Write => self.write(client, count).await,
            Operation::Read => self.read(client).await,
        }
    }

    async fn write(&mut self, client: usize, count: u64) -> Result<(), Status> {
        let value = format!("{count:0>VALUE_SIZE$}");
        match self {
            Connection::Wharf(wharf) => {
                wharf.set_node_labels(label_request(&node_name(client), value)).await.map(drop)
            }
            Connection::Etcd(etcd) => {
                etcd.put(PutRequest { key: key(client), value: value.into() }).await.map(drop)
            }
        }
    }

    async fn read(&mut self, client: usize) -> Result<(), Status> {
        let found = match self {
            Connection::Wharf(wharf) => {
                let names = vec![node_name(client)];
                let request = GetRequest {
                    kind: Kind::Node.into(),
                    names,
                    level: wharf_model::level::Level::NEWEST.0.into(),
                    ..GetRequest::default()
                };
                wharf.get(request).await?.into_inner().objects.len()
            }
            Connection::Etcd(etcd) => {
                etcd.range(RangeRequest { key: key(client) }).await?.into_inner().kvs.len()
            }
        };
        if found == 1 { Ok(()) } else { Err(Status::internal(format!("expected one object, found {found}"))) }
    }
}

/// Returns a request that sets the label `bench` of a node.
pub fn label_request(node: &str, value: String) -> SetNodeLabelsRequest {
    SetNodeLabelsRequest {
        request_id: request_id(),
        node: node.to_owned(),
        set: [("bench".to_owned(), value)].into(),
        remove: Vec::new(),
    }
}

/// Returns the name of a client's node.
pub fn node_name(client: usize) -> String {
    format!("bench-{client}")
}

fn key(client: usize) -> Bytes {
    format!("/bench/{client}").into()
}
