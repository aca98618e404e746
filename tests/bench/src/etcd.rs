//! Cluster of three etcd 3.5 members on the loopback interface. Its TLS is equivalent to Wharf's:
//! certificates from the same authority code, the same type of keys, and client certificates for clients and
//! peers.

use crate::{
    clusters::{Target, free_port},
    connection::Connection,
    controllers::retry_until_ok,
    tools,
};
use anyhow::{Context, bail};
use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};
use v3::{StatusRequest, kv_client::KvClient, maintenance_client::MaintenanceClient};
use wharf_identity::{
    Authority, Credentials, CredentialsCell, Identity, KeyAndRequest, Role, SubjectName, connect,
};
use wharf_tests::Process;

/// Client of etcd's API.
#[allow(missing_docs, clippy::all, clippy::pedantic, reason = "generated")]
pub mod v3 {
    tonic::include_proto!("etcdserverpb");
}

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Three members. Dropping them stops the processes and deletes their data.
pub struct Etcd {
    members: Vec<Process>,
    addresses: Vec<String>,
    /// `None` without TLS.
    cell: Option<CredentialsCell>,
    _directory: TempDir,
}

impl Etcd {
    /// Starts three members with their data in a new directory in `dir`, and waits for a leader.
    pub async fn start(dir: &Path, tls: bool) -> anyhow::Result<Self> {
        let program = tools::find(tools::ETCD)?;
        let directory = tempfile::tempdir_in(dir).context("cannot create a directory for etcd")?;
        let cell = if tls { Some(create_certificates(directory.path())?) } else { None };
        let scheme = if tls { "https" } else { "http" };
        let address = || format!("127.0.0.1:{}", free_port());
        let addresses: Vec<String> = (0..3).map(|_| address()).collect();
        let peers: Vec<String> = (0..3).map(|_| format!("{scheme}://{}", address())).collect();
        let all: Vec<String> =
            peers.iter().enumerate().map(|(index, url)| format!("e{}={url}", index + 1)).collect();
        let mut members = Vec::new();
        for (index, peer) in peers.iter().enumerate() {
            let name = format!("e{}", index + 1);
            let client = format!("{scheme}://{}", addresses[index]);
            let mut command = Command::new(&program);
            command.args(["--name", &name, "--initial-cluster", &all.join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            // If HTTP shares the port, etcd serves gRPC with TLS through Go's HTTP server, which is much
            // slower.
            command.args(["--listen-client-http-urls", &format!("{scheme}://{}", address())]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--logger", "zap", "--log-level", "error", "--data-dir"]);
            command.arg(directory.path().join(&name));
            if tls {
                for prefix in ["--", "--peer-"] {
                    command.arg(format!("{prefix}client-cert-auth"));
                    for (flag, file) in
                        [("trusted-ca-file", "ca.pem"), ("cert-file", "cert.pem"), ("key-file", "key.pem")]
                    {
                        command.arg(format!("{prefix}{flag}")).arg(directory.path().join(file));
                    }
                }
            }
            members.push(Process::spawn(command, &directory.path().join(format!("{name}.log"))));
        }
        let etcd = Etcd { members, addresses, cell, _directory: directory };
        etcd.leader().await?;
        Ok(etcd)
    }

    async fn channel(&self, index: usize) -> anyhow::Result<Channel> {
        let address = &self.addresses[index];
        match &self.cell {
            Some(cell) => Ok(connect(address, cell).await?),
            None => Ok(Endpoint::from_shared(format!("http://{address}"))?.connect().await?),
        }
    }

    /// Opens this number of connections.
    pub async fn connections(&self, target: Target, number: usize) -> anyhow::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for index in target.members(self.leader().await?, number) {
            connections.push(Connection::Etcd(KvClient::new(self.channel(index).await?)));
        }
        Ok(connections)
    }

    /// Returns the ids of the processes.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Process::pid).collect()
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        retry_until_ok("etcd's leader", async || {
            for index in 0..self.addresses.len() {
                let mut client = MaintenanceClient::new(self.channel(index).await?);
                let status = client.status(StatusRequest {}).await?.into_inner();
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(index);
                }
            }
            bail!("there is no leader")
        })
        .await
    }
}

/// Writes the certificate and key of the members and returns the credentials of an admin.
fn create_certificates(directory: &Path) -> anyhow::Result<CredentialsCell> {
    let now = SystemTime::now();
    let authority = Authority::create("etcd", now)?;
    let issue = |role, names: &[SubjectName]| {
        let key = KeyAndRequest::generate()?;
        let identity = Identity::new(authority.cluster(), role, "bench")?;
        let certificate = authority.issue(&key.csr_pem, &identity, names, now, DAY)?;
        anyhow::Ok((certificate, key.key_pem))
    };
    // Wharf's client verifies the name of a controller, etcd's members verify the address.
    let (certificate, key) = issue(Role::Controller, &["127.0.0.1".parse()?])?;
    let texts = [("ca.pem", authority.certificate_pem()), ("cert.pem", &*certificate), ("key.pem", &*key)];
    for (name, text) in texts {
        fs::write(directory.join(name), text).with_context(|| format!("cannot write {name}"))?;
    }
    let (certificate, key) = issue(Role::Admin, &[])?;
    Ok(CredentialsCell::new(Credentials::from_pem(authority.certificate_pem(), &certificate, &key)?))
}
