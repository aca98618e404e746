//! Client side of `RUN --mount=type=ssh`: connects the commands of a build to SSH agents on this machine.
//!
//! All connections are multiplexed over the build's stream. The node gives each connection a number, and
//! sends `SshOpen`. Then both sides send `SshData` until one of them sends `SshClose`. Only requests that
//! list keys or sign data reach the SSH agent.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::protocol::{FAILURE, is_allowed, read_message, take_message};
use super::{DEFAULT_ID, MAX_CONNECTIONS, MAX_WAITING};
use crate::wire::Message;

/// SSH agents that builds can use, by ID.
#[derive(Default)]
pub struct LocalSshAgents(BTreeMap<String, SshAgent>);

/// SSH agent on this machine.
struct SshAgent {
    socket: PathBuf,
    /// The `ssh-agent` process that was started because the `--ssh` option lists key files. It ends when this
    /// value is dropped. `None` if the option refers to an SSH agent that was already running.
    _process: Option<KeySshAgent>,
}

/// Running `ssh-agent`, and the directory of its socket.
struct KeySshAgent {
    _child: Child,
    _directory: tempfile::TempDir,
}

impl LocalSshAgents {
    /// Opens the agents of `--ssh` options. Each option has the form `ID[=SOCKET|KEY[,KEY...]]`.
    /// `default_socket` is used for options that name neither a socket nor a key.
    ///
    /// # Errors
    /// If an option is invalid, or an agent cannot be started for its keys.
    pub async fn open(options: &[String], default_socket: Option<&Path>) -> Result<Self> {
        let mut agents = BTreeMap::new();
        for option in options {
            let (id, paths) = parse_option(option);
            let prefix_with_option = |error: anyhow::Error| anyhow!("--ssh {option}: {error:#}");
            let agent = match (paths.as_slice(), default_socket) {
                ([], Some(socket)) => SshAgent { socket: socket.to_owned(), _process: None },
                ([], None) => {
                    let message = "no SSH agent is running, because SSH_AUTH_SOCK is not set; start ssh-agent, or add \
                                   a key, such as --ssh default=$HOME/.ssh/id_ed25519";
                    return Err(prefix_with_option(anyhow!(message)));
                }
                ([path], _) if is_socket(path).map_err(&prefix_with_option)? => {
                    SshAgent { socket: path.clone(), _process: None }
                }
                (keys, _) => start_ssh_agent(keys).await.map_err(&prefix_with_option)?,
            };
            if agents.insert(id.to_owned(), agent).is_some() {
                return Err(prefix_with_option(anyhow!("the ID {id} is used twice")));
            }
        }
        Ok(LocalSshAgents(agents))
    }

    /// Returns the IDs of the agents.
    pub fn ids(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Starts to serve a build. The caller sends the messages of the receiver to the node, and passes the
    /// messages of the node to [`SshAgentConnections::receive`].
    pub fn serve(self) -> (SshAgentConnections, mpsc::Receiver<Message>) {
        let (outgoing, messages) = mpsc::channel(MAX_WAITING);
        (SshAgentConnections { agents: self, outgoing, open: BTreeMap::new() }, messages)
    }
}

/// Returns the ID and the paths in an `--ssh` option: `github=a,b` has the ID `github` and the paths `a` and
/// `b`.
fn parse_option(option: &str) -> (&str, Vec<PathBuf>) {
    let (id, paths) = option.split_once('=').unwrap_or((option, ""));
    let paths = paths.split(',').filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    (if id.is_empty() { DEFAULT_ID } else { id }, paths)
}

fn is_socket(path: &Path) -> Result<bool> {
    let metadata = std::fs::metadata(path).map_err(|e| anyhow!("cannot use {}: {e}", path.display()))?;
    Ok(metadata.file_type().is_socket())
}

/// Starts an agent with these keys. `ssh-add` asks for their passphrases on the terminal.
async fn start_ssh_agent(keys: &[PathBuf]) -> Result<SshAgent> {
    let run_error = |program: &str, e: &io::Error| {
        anyhow!("cannot run {program}: {e}; install the OpenSSH client, or use the socket of a running agent")
    };
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let socket = directory.path().join("agent");
    // With -D, the agent stays a child of this process.
    let mut child = Command::new("ssh-agent")
        .arg("-D")
        .arg("-a")
        .arg(&socket)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| run_error("ssh-agent", &e))?;
    // The agent writes its address when the socket is ready.
    let output = child.stdout.take().map(BufReader::new);
    let line = match output {
        Some(output) => output.lines().next_line().await.ok().flatten(),
        None => None,
    };
    line.context("ssh-agent has ended before it created its socket")?;
    let added = Command::new("ssh-add")
        .arg("--")
        .args(keys)
        .env("SSH_AUTH_SOCK", &socket)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| run_error("ssh-add", &e))?
        .wait_with_output()
        .await
        .map_err(|e| run_error("ssh-add", &e))?;
    ensure!(added.status.success(), "ssh-add: {}", String::from_utf8_lossy(&added.stderr).trim());
    Ok(SshAgent { socket, _process: Some(KeySshAgent { _child: child, _directory: directory }) })
}

/// Connections of a build to SSH agents. Dropping this value closes them.
pub struct SshAgentConnections {
    agents: LocalSshAgents,
    /// Messages for the node.
    outgoing: mpsc::Sender<Message>,
    /// Open connections by number.
    open: BTreeMap<u32, Connection>,
}

struct Connection {
    requests: mpsc::Sender<Vec<u8>>,
    _forwarding: AbortOnDropHandle<()>,
}

impl SshAgentConnections {
    /// Handles a message from the node. Messages of closed connections are ignored.
    pub fn receive(&mut self, message: Message) {
        match message {
            Message::SshOpen(number, id) => {
                let socket = self.agents.0.get(&id).map(|agent| agent.socket.clone());
                let Some(socket) = socket else { return self.close(number) };
                if self.open.len() >= MAX_CONNECTIONS {
                    return self.close(number);
                }
                let (requests, queue) = mpsc::channel(MAX_WAITING);
                let forwarding = tokio::spawn(forward(number, socket, queue, self.outgoing.clone()));
                let forwarding = AbortOnDropHandle::new(forwarding);
                self.open.insert(number, Connection { requests, _forwarding: forwarding });
            }
            Message::SshData(number, bytes) => {
                if let Some(connection) = self.open.get(&number)
                    && connection.requests.try_send(bytes).is_err()
                {
                    self.close(number);
                }
            }
            Message::SshClose(number) => drop(self.open.remove(&number)),
            _ => {}
        }
    }

    /// Closes a connection that does not follow the protocol, or that cannot be served.
    fn close(&mut self, number: u32) {
        self.open.remove(&number);
        // This function must not wait, so the message is dropped if the queue is full. The node is then not
        // receiving messages anyway, and the command waits until the build ends.
        let _ = self.outgoing.try_send(Message::SshClose(number));
    }
}

/// Forwards the requests of a connection to the agent, and its replies to the node.
async fn forward(
    number: u32,
    socket: PathBuf,
    requests: mpsc::Receiver<Vec<u8>>,
    outgoing: mpsc::Sender<Message>,
) {
    // The error is ignored: the command notices the failure because the next line closes its connection.
    let _ = forward_requests(number, &socket, requests, &outgoing).await;
    let _ = outgoing.send(Message::SshClose(number)).await;
}

async fn forward_requests(
    number: u32,
    socket: &Path,
    mut requests: mpsc::Receiver<Vec<u8>>,
    outgoing: &mpsc::Sender<Message>,
) -> io::Result<()> {
    let mut agent = UnixStream::connect(socket).await?;
    let mut received = Vec::new();
    while let Some(bytes) = requests.recv().await {
        received.extend(bytes);
        while let Some(request) = take_message(&mut received)? {
            // Commands can use the keys of the agent, but not change them.
            let reply = if is_allowed(&request) {
                agent.write_all(&request).await?;
                read_message(&mut agent).await?
            } else {
                FAILURE.to_vec()
            };
            if outgoing.send(Message::SshData(number, reply)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_have_an_id_and_paths() {
        let paths = |all: &[&str]| all.iter().map(PathBuf::from).collect::<Vec<_>>();
        assert_eq!(parse_option("default"), ("default", Vec::new()));
        assert_eq!(parse_option("git=/run/agent"), ("git", paths(&["/run/agent"])));
        assert_eq!(parse_option("=/a,/b"), ("default", paths(&["/a", "/b"])));
    }

    #[tokio::test]
    async fn unusable_options_are_rejected() {
        let open = async |options: &[&str]| {
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            LocalSshAgents::open(&options, None).await.map(|agents| agents.ids())
        };
        assert!(open(&["default"]).await.unwrap_err().to_string().contains("SSH_AUTH_SOCK"));
        assert!(
            open(&["default=/does/not/exist"]).await.unwrap_err().to_string().contains("/does/not/exist")
        );
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let first = format!("a={}", socket.display());
        let second = format!("b={}", socket.display());
        assert_eq!(open(&[&first, &second]).await.unwrap(), ["a", "b"]);
        assert!(open(&[&first, &first]).await.unwrap_err().to_string().contains("used twice"));
    }
}
