//! Cluster of three controllers on the loopback interface, each in its own process.

use crate::{
    clusters::{Target, free_port},
    connection::{Connection, node_name},
};
use anyhow::{Context, bail};
use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tonic::transport::Channel;
use wharf_identity::{
    ClientContext, CredentialsCell, IdentityDirectory, JoinDetails, JoinToken, Role, channel, connect, join,
};
use wharf_proto::v1::{
    self, GetRequest, Kind, ShowTokenRequest, control_api_client::ControlApiClient, object::Object,
};
use wharf_tests::{Process, program_directory};

/// Longest time for the cluster to start or to recover.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Client of a controller.
pub type Client = ControlApiClient<Channel>;

/// Three controllers. Dropping them stops the processes and deletes their data.
pub struct Controllers {
    /// Processes of the controllers. `None` while one is killed.
    members: Vec<Option<Process>>,
    addresses: Vec<String>,
    /// Credentials of an admin.
    cell: CredentialsCell,
    directory: TempDir,
}

impl Controllers {
    /// Starts three voters with their data in a new directory in `dir`.
    pub async fn start(dir: &Path) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir_in(dir).context("cannot create a directory for the controllers")?;
        let addresses: Vec<String> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let admin = directory.path().join("admin.json");
        let first = start_process(directory.path(), &addresses, 0, None);
        let context = retry_until_ok("the admin context", async || {
            ClientContext::load(&admin).context("cannot read the admin context")
        })
        .await?;
        let cell = CredentialsCell::new(context.credentials()?);
        let mut cluster = Controllers { members: vec![Some(first)], addresses, cell, directory };
        let token =
            retry_until_ok("the first controller", async || cluster.token("controller").await).await?;
        for index in 1..cluster.addresses.len() {
            let process = start_process(cluster.directory.path(), &cluster.addresses, index, Some(&token));
            cluster.members.push(Some(process));
        }
        cluster.wait_until_healthy().await?;
        Ok(cluster)
    }

    /// Returns the token with which a program of this role joins the cluster.
    pub async fn token(&self, role: &str) -> anyhow::Result<String> {
        let request = ShowTokenRequest { role: role.to_owned() };
        Ok(self.client(0).await?.show_token(request).await?.into_inner().token)
    }

    /// Returns a client with its own connection to a controller.
    pub async fn client(&self, index: usize) -> anyhow::Result<Client> {
        Ok(ControlApiClient::new(connect(&self.addresses[index], &self.cell).await?))
    }

    /// Returns a client that connects at its first request and reconnects when necessary.
    pub fn lazy_client(&self, index: usize) -> anyhow::Result<Client> {
        Ok(ControlApiClient::new(channel(&self.addresses[index], &self.cell)?))
    }

    /// Opens this number of connections.
    pub async fn connections(&self, target: Target, number: usize) -> anyhow::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for index in target.members(self.leader().await?, number) {
            connections.push(Connection::Wharf(self.client(index).await?));
        }
        Ok(connections)
    }

    /// Returns `host:port` of every controller.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the directory with the controllers' data, and with the admin's context in `admin.json`.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the last lines that each running controller has logged.
    pub fn read_log_ends(&self) -> String {
        let read_end =
            |log: String| Vec::from_iter(log.lines().skip(log.lines().count().saturating_sub(20))).join("\n");
        Vec::from_iter(self.members.iter().flatten().map(Process::output).map(read_end)).join("\n\n")
    }

    /// Returns the ids of the running processes.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().flatten().map(Process::pid).collect()
    }

    /// Registers nodes whose agents never connect, one for each client.
    pub async fn add_nodes(&self, count: usize) -> anyhow::Result<()> {
        let token: JoinToken = self.token("agent").await?.parse()?;
        let leader = self.leader().await?;
        let address = [self.addresses[leader].clone()];
        let directory = IdentityDirectory::new(self.directory.path().join("agent"));
        for number in 0..count {
            let details = JoinDetails {
                role: Role::Agent,
                name: node_name(number),
                advertise_address: String::new(),
                names: Vec::new(),
                description: None,
                level: wharf_model::level::Level::NEWEST.0.into(),
            };
            join(&address, &token, details, &directory).await.context("a node cannot join")?;
        }
        Ok(())
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> anyhow::Result<usize> {
        retry_until_ok("a leader", async || {
            let leader = self.list().await?.into_iter().find(|controller| controller.role == "leader");
            let leader = leader.context("there is no leader")?;
            let index = self.addresses.iter().position(|address| *address == leader.address);
            index.context("the leader is not one of these controllers")
        })
        .await
    }

    /// Waits until all three controllers are reachable voters. A controller that has just joined is a
    /// learner, which does not vote yet.
    pub async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        retry_until_ok("three voters", async || {
            let all = self.list().await?;
            let healthy =
                all.iter().filter(|controller| controller.role != "learner" && controller.reachable).count();
            if healthy == self.addresses.len() {
                Ok(())
            } else {
                bail!("{healthy} controllers are reachable voters")
            }
        })
        .await
    }

    /// Lists the controllers as the first running one sees them.
    async fn list(&self) -> anyhow::Result<Vec<v1::Controller>> {
        let controllers = self.get(Kind::Controller).await?.into_iter().filter_map(|object| match object {
            Object::Controller(controller) => Some(controller),
            _ => None,
        });
        Ok(controllers.collect())
    }

    /// Reads all objects of a kind from the first running controller.
    pub async fn get(&self, kind: Kind) -> anyhow::Result<Vec<Object>> {
        let running = self.members.iter().position(Option::is_some).context("no controller runs")?;
        let mut client = self.client(running).await?.max_decoding_message_size(usize::MAX);
        let objects = client
            .get(GetRequest {
                kind: kind.into(),
                level: wharf_model::level::Level::NEWEST.0.into(),
                ..GetRequest::default()
            })
            .await?
            .into_inner()
            .objects;
        Ok(objects.into_iter().filter_map(|object| object.object).collect())
    }

    /// Kills a controller with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].take() {
            process.kill();
        }
    }

    /// Starts the killed controllers again.
    pub fn restart_killed(&mut self) {
        for (index, member) in self.members.iter_mut().enumerate() {
            member.get_or_insert_with(|| start_process(self.directory.path(), &self.addresses, index, None));
        }
    }
}

/// Starts a controller. The first one creates the cluster, and the others join it with a token. Controllers
/// with data continue from there and need no token.
fn start_process(directory: &Path, addresses: &[String], index: usize, token: Option<&str>) -> Process {
    let name = format!("c{}", index + 1);
    let data_dir: PathBuf = directory.join(&name);
    let mut command = Command::new(program_directory().join("wharf-controller"));
    command.args(["--name", &name, "--listen", &addresses[index], "--log", "warn"]);
    command.arg("--data-dir").arg(data_dir);
    if index == 0 {
        command.arg("--bootstrap").arg("--admin-context").arg(directory.join("admin.json"));
    } else {
        command.args(["--join", &addresses[0]]).envs(token.map(|token| ("WHARF_TOKEN", token)));
    }
    Process::spawn(command, &directory.join(format!("{name}.log")))
}

/// Repeats `attempt` until it succeeds or the timeout has passed. `what` describes the result.
pub async fn retry_until_ok<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= deadline => {
                return Err(error.context(format!("not within {} s: {what}", STARTUP_TIMEOUT.as_secs())));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
