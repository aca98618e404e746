//! Runs the program `git` on the leader, for a source (a repository from which a stack is deployed).
//!
//! The repository and its address come from users, so `git` is confined. It gets no configuration, keys or
//! variables of the controller, never prompts, and has limits on memory, time and output. `Git::connect`
//! checks the user's permission for a server, and returns the settings that pin `git` to that server's
//! checked addresses, so that a second DNS lookup cannot lead elsewhere. `Git::run` runs one command with
//! these settings.

use std::{
    fs::{File, Permissions},
    io::{self, Write},
    net::{IpAddr, SocketAddr},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use wharf_replicated::access::Rights;

use base64::{Engine, prelude::BASE64_STANDARD};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Resource, Rlimit, Signal, kill_process_group, prlimit},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
};

use super::{AttemptError, SourceWork, propose, shorten_text};
use crate::{access::outgoing, core::Core};
use wharf_leader::sources::{Remote, Scheme};
use wharf_model::{Source, SourceSecret};
use wharf_replicated::command::SourceChange;

/// Settings of all commands. A redirect would lead to a server that nobody has checked.
const SETTINGS: [&str; 8] = [
    "core.hooksPath=/dev/null",
    "core.fsync=none",
    "fetch.recurseSubmodules=no",
    "gc.auto=0",
    "maintenance.auto=false",
    "http.followRedirects=false",
    "http.lowSpeedLimit=1000",
    "http.lowSpeedTime=30",
];
/// Options of `ssh` for all servers.
const SSH_OPTIONS: &str = "-F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o IdentityAgent=none \
    -o PreferredAuthentications=publickey -o GlobalKnownHostsFile=/dev/null -o HashKnownHosts=no -o CheckHostIP=no \
    -o UpdateHostKeys=no -o ConnectTimeout=20 -o ServerAliveInterval=10 -o LogLevel=ERROR";
/// Variables with which the controller's machine reaches the internet.
const PROXY_VARIABLES: [&str; 6] =
    ["http_proxy", "https_proxy", "HTTPS_PROXY", "all_proxy", "no_proxy", "NO_PROXY"];
/// First version that connects to given addresses instead of resolving a name.
const PINNING_VERSION: [u32; 2] = [2, 37];
/// User name for a token, unless the source has another user name. GitHub, GitLab and Gitea accept it.
const TOKEN_USER: &str = "x-access-token";
/// Largest output of a command, and of its errors, in bytes.
const MAX_OUTPUT: u64 = 32 << 20;
const MAX_ERRORS: u64 = 64 << 10;
/// Largest memory of a process. A small repository can describe a tree with billions of files.
const MAX_MEMORY: u64 = 2 << 30;

/// Temporary directory that another thread deletes, because a checkout can have many files.
pub(super) struct Scratch {
    /// `None` only during the drop.
    directory: Option<TempDir>,
    path: PathBuf,
}

impl Scratch {
    fn create(parent: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(parent)?;
        let directory = tempfile::tempdir_in(parent)?;
        let path = directory.path().canonicalize()?;
        Ok(Scratch { directory: Some(directory), path })
    }

    /// Returns its path, which has no links.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let directory = self.directory.take();
        // Without a thread, the closure is dropped here, which deletes the directory, too.
        let _ = std::thread::Builder::new().name("checkouts".to_owned()).spawn(move || drop(directory));
    }
}

/// Guard that kills a command together with its child processes. It holds `None` once the command has ended.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // This fails if the processes have ended just now.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// Server that a source may contact, with the settings that lead `git` there. The repository is the remote
/// `origin`.
pub(super) struct Server {
    remote: Remote,
    settings: Vec<String>,
    variables: Vec<(&'static str, String)>,
}

/// Directories of a downloaded repository.
pub(super) struct Repository {
    /// Its objects. They are outside of the files, so nothing in the repository can name them.
    pub(super) data: PathBuf,
    pub(super) files: PathBuf,
}

/// Runner of `git` commands, with the credentials of one source and a temporary home directory.
pub(super) struct Git {
    core: Arc<Core>,
    pub(super) source: Arc<Source>,
    /// Stack whose commit is downloaded.
    stack: String,
    /// Address of the source's repository.
    pub(super) remote: Remote,
    pub(super) home: Scratch,
    /// File in memory with the private key, so that the key is never written to a disk.
    deploy_key: File,
}

impl Git {
    pub(super) fn new(core: &Arc<Core>, source: &Arc<Source>, stack: &str) -> Result<Self, AttemptError> {
        let key = read_secret(core, source, SourceSecret::DeployKey)?.unwrap_or_default();
        let prepare = || -> io::Result<(Scratch, File)> {
            let home = Scratch::create(&core.extension::<SourceWork>().directory)?;
            let known_hosts: String =
                source.host_keys.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
            std::fs::write(home.path().join("known_hosts"), known_hosts)?;
            std::fs::write(home.path().join("ca.pem"), &source.ca_pem)?;
            let mut file = File::from(memfd_create("deploy-key", MemfdFlags::CLOEXEC)?);
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(&key)?;
            Ok((home, file))
        };
        let (home, deploy_key) = prepare().map_err(|error| {
            AttemptError::Transient(format!("the leader cannot create its temporary files: {error}"))
        })?;
        let remote = Remote::parse(&source.spec.url).map_err(AttemptError::permanent)?;
        Ok(Git {
            core: core.clone(),
            source: source.clone(),
            stack: stack.to_owned(),
            remote,
            home,
            deploy_key,
        })
    }

    fn read_known_hosts(&self) -> Result<String, AttemptError> {
        std::fs::read_to_string(self.home.path().join("known_hosts")).map_err(AttemptError::transient)
    }

    /// Checks that the source may make this controller contact the server of a repository, and returns the
    /// settings for that server. It opens no connection yet.
    pub(super) async fn connect(&self, remote: &Remote) -> Result<Server, AttemptError> {
        let state = self.core.published.state();
        let Remote { host, port, .. } = remote;
        // Whoever pushes a branch chooses the hosts of its submodules. So other hosts are checked with the
        // permits of the stack that is deployed, which may be a preview.
        let is_own_host = *host == self.remote.host;
        let stack = if is_own_host { &*self.source.name } else { self.stack.as_str() };
        let rights = Rights::of_source(&state, &self.source, stack);
        let admitted = outgoing::admit(&state, &rights, Some(stack), host, *port).await;
        // `pinned` are the only addresses that may be used. It is empty if the user may connect to any
        // address.
        let mut pinned = admitted.map_err(AttemptError::transient)?.pinned;
        // Prefer IPv4, because more machines have a route for it.
        pinned.sort_by_key(|address| !address.is_ipv4());
        let mut server = Server {
            remote: remote.clone(),
            settings: vec![format!("remote.origin.url={remote}")],
            variables: Vec::new(),
        };
        if remote.scheme == Scheme::Ssh {
            let command = self.create_ssh_command(remote, pinned.first())?;
            server.variables.extend([("GIT_SSH_COMMAND", command), ("GIT_SSH_VARIANT", "ssh".to_owned())]);
        } else {
            self.add_http_settings(&mut server, &pinned).await?;
        }
        Ok(server)
    }

    /// Returns the command with which `git` runs `ssh`. The key of an unknown server is accepted, and
    /// `store_host_keys` stores it afterwards.
    fn create_ssh_command(
        &self,
        remote: &Remote,
        pinned: Option<&SocketAddr>,
    ) -> Result<String, AttemptError> {
        let alias = remote.format_known_host();
        let is_known =
            self.read_known_hosts()?.lines().any(|line| line.split(' ').next() == Some(alias.as_str()));
        // `ssh` reads the deploy key from this process, as `/proc/PID/fd/NUMBER`.
        let process = Path::new("/proc/self").canonicalize().map_err(AttemptError::transient)?;
        // `git` runs the command with a shell, in the home directory or in a checkout, so its paths are
        // absolute.
        Ok(format!(
            "ssh {SSH_OPTIONS} -i {}/fd/{} -o \"UserKnownHostsFile=\\\"$HOME/known_hosts\\\"\" -o 'HostKeyAlias={alias}' \
             -o StrictHostKeyChecking={} -o HostName={}",
            process.display(),
            self.deploy_key.as_raw_fd(),
            if is_known { "yes" } else { "accept-new" },
            pinned.map_or_else(|| remote.host.clone(), |address| address.ip().to_string()),
        ))
    }

    /// Adds the CA file, the pinned addresses and the token for a server with HTTP or HTTPS.
    async fn add_http_settings(
        &self,
        server: &mut Server,
        pinned: &[SocketAddr],
    ) -> Result<(), AttemptError> {
        let is_own_host = server.remote.host == self.remote.host;
        if is_own_host && !self.source.ca_pem.is_empty() {
            server.settings.push(format!("http.sslCAInfo={}", self.home.path().join("ca.pem").display()));
        }
        if pinned.is_empty() {
            // An HTTP proxy resolves the name itself, so it can only be used if all addresses are allowed.
            let proxies = PROXY_VARIABLES.iter().filter_map(|name| Some((*name, std::env::var(name).ok()?)));
            server.variables.extend(proxies);
        } else if server.remote.host.parse::<IpAddr>().is_err() {
            self.check_pinning(server).await?;
            let addresses = pinned.iter().map(|address| match address.ip() {
                IpAddr::V4(address) => address.to_string(),
                IpAddr::V6(address) => format!("[{address}]"),
            });
            let Remote { host, port, .. } = &server.remote;
            server
                .settings
                .push(format!("http.curloptResolve={host}:{port}:{}", Vec::from_iter(addresses).join(",")));
        }
        // The token is sent only to the source's own server. It is passed in the environment, because all
        // users of the machine can read arguments.
        let token = read_secret(&self.core, &self.source, SourceSecret::Token)?;
        if let Some(token) = token
            && server.remote.has_same_server(&self.remote)
        {
            let user = if self.source.spec.user.is_empty() { TOKEN_USER } else { &self.source.spec.user };
            let login = BASE64_STANDARD.encode([user.as_bytes(), b":", &token].concat());
            server.variables.extend([
                ("GIT_CONFIG_COUNT", "1".to_owned()),
                ("GIT_CONFIG_KEY_0", "http.extraHeader".to_owned()),
                ("GIT_CONFIG_VALUE_0", format!("Authorization: Basic {login}")),
            ]);
        }
        Ok(())
    }

    /// Fails if `git` is too old to connect to given addresses. It would then resolve the server's name
    /// again, and could get an address that was not checked.
    async fn check_pinning(&self, server: &Server) -> Result<(), AttemptError> {
        let version = self.run(server, /* repository */ None, &["version"], Duration::from_secs(60)).await?;
        // `git version 2.39.5` becomes `[2, 39]`.
        let numbers: Vec<u32> =
            version.split([' ', '.']).filter_map(|part| part.parse().ok()).take(2).collect();
        if numbers.as_slice() >= PINNING_VERSION.as_slice() {
            return Ok(());
        }
        Err(AttemptError::Transient(format!(
            "a permit with a star needs git {}.{} on the controllers; upgrade it, or use SSH or the permit connect:{}",
            PINNING_VERSION[0], PINNING_VERSION[1], server.remote.host
        )))
    }

    /// Runs a command, and returns its output.
    pub(super) async fn run(
        &self,
        server: &Server,
        repository: Option<&Repository>,
        arguments: &[&str],
        limit: Duration,
    ) -> Result<String, AttemptError> {
        let mut command = Command::new("git");
        for setting in SETTINGS.into_iter().chain(server.settings.iter().map(String::as_str)) {
            command.args(["-c", setting]);
        }
        let home = self.home.path();
        command.args(arguments).env_clear().envs(server.variables.iter().cloned()).env("HOME", home);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.envs([
            ("LC_ALL", "C"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_ATTR_NOSYSTEM", "1"),
        ]);
        command.env(
            "GIT_ALLOW_PROTOCOL",
            if server.remote.scheme == Scheme::Ssh { "ssh" } else { "http:https" },
        );
        match repository {
            Some(Repository { data, files }) => {
                command.env("GIT_DIR", data).env("GIT_WORK_TREE", files).current_dir(files)
            }
            // The controller's data directory may be within a Git repository. The ceiling keeps `git` from
            // using its settings.
            None => command.env("GIT_CEILING_DIRECTORIES", home.parent().unwrap_or(home)).current_dir(home),
        };
        let finished = tokio::time::timeout(limit, read_output(command)).await;
        if server.remote.scheme == Scheme::Ssh {
            self.store_host_keys().await?;
        }
        let remote = &server.remote;
        match finished {
            Ok(Ok(Exit::Success { output })) => Ok(output),
Ok(Ok(Exit::Failure { errors })) => Err(AttemptError::Transient(self.explain(remote, &errors))),
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err(AttemptError::Transient(
                "the leader lacks the program git; install it on all controllers: apt-get install git openssh-client".to_owned(),
            )),
            Ok(Err(error)) => Err(AttemptError::Transient(format!("cannot read {remote}: {error}"))),
            Err(_) => Err(AttemptError::Transient(format!("cannot read {remote} within {}s", limit.as_secs()))),
        }
    }

    /// Stores the keys that `ssh` has accepted, so that all later leaders insist on them.
    async fn store_host_keys(&self) -> Result<(), AttemptError> {
        let state = self.core.published.state();
        let Some(current) = state.source(&self.source.name) else { return Ok(()) };
        let is_new =
            |line: &&str| !self.source.host_keys.iter().chain(&current.host_keys).any(|known| known == line);
        let keys: Vec<String> = self.read_known_hosts()?.lines().filter(is_new).map(str::to_owned).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let change = SourceChange::TrustHosts { name: current.name.to_string(), keys };
        propose(&self.core, current, change, /* audited */ None).await.map_err(AttemptError::transient)
    }

    /// Turns the errors of `git` into one line with the next step. They exist only as text.
    fn explain(&self, remote: &Remote, errors: &str) -> String {
        let name = &self.source.name;
        let has = |text: &str| errors.contains(text);
        let reason = if has("Host key verification failed") {
            format!(
                "the server has another key than before; if that is right: wharf source set {name} --forget-host-keys"
            )
        } else if has("Permission denied (") {
            format!(
                "the server refuses the deploy key; add it to the repository (see: wharf source show {name})"
            )
        } else if has("could not read Username") || has("Authentication failed") || has("returned error: 403")
        {
            // All clients show this stored text, so it names the setting and not an option.
            "the server needs a valid token, or has no such repository; enter it as \"Token\" in the source's \
             settings (see also: wharf source set --help)"
                .to_owned()
        } else if has("SSL certificate") || has("verification failed") {
            // The texts are the messages of curl with OpenSSL and with GnuTLS.
            "the server's certificate is not trusted, or has expired; for an authority of your own, enter its \
             certificate under \"More settings\" of the source (see also: wharf source set --help)"
                .to_owned()
        } else if has("returned error: 30") {
            "the server redirects; use the address that it shows for cloning, usually with .git".to_owned()
        } else {
            let is_filler = |line: &str| {
                [
                    "fatal: Could not read from remote",
                    "Please make sure",
                    "and the repository exists",
                    "warning:",
                ]
                .iter()
                .any(|start| line.starts_with(start))
            };
            let lines = errors.lines().map(str::trim).filter(|line| !line.is_empty() && !is_filler(line));
            let lines: Vec<&str> = lines.map(|line| line.trim_start_matches("fatal: ")).take(3).collect();
            shorten_text(&lines.join("; ").replace(&*self.home.path().to_string_lossy(), ""), 400)
        };
        format!("cannot read {remote}: {reason}")
    }
}

fn read_secret(core: &Core, source: &Source, secret: SourceSecret) -> Result<Option<Vec<u8>>, AttemptError> {
    let read = core.vault.read_source_secret(&core.published.state(), source, secret);
    read.map_err(|status| AttemptError::transient(status.message()))
}

/// End of a command, with its standard output or its standard error.
enum Exit {
    Success { output: String },
    Failure { errors: String },
}

/// Runs a command with limited memory and output.
async fn read_output(mut command: Command) -> io::Result<Exit> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
    let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    if let Some(process) = group.0 {
        // This fails only if the process has ended.
        let _ = prlimit(
            Some(process),
            Resource::Data,
            Rlimit { current: Some(MAX_MEMORY), maximum: Some(MAX_MEMORY) },
        );
    }
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (output, errors) =
        tokio::try_join!(read_limited(stdout, MAX_OUTPUT), read_limited(stderr, MAX_ERRORS))?;
    let status = child.wait().await?;
    group.0 = None;
    Ok(if status.success() { Exit::Success { output } } else { Exit::Failure { errors } })
}

/// Reads a pipe to its end. Fails at the limit, so that a truncated list of branches is never taken as
/// complete.
async fn read_limited(pipe: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe
        && pipe.take(limit).read_to_end(&mut bytes).await? as u64 == limit
    {
        return Err(io::Error::other(format!("git has printed more than {} KiB", limit >> 10)));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
