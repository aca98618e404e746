//! Downloads Git repositories for `ADD`, with the program `git`. It reads no configuration of the node, never
//! prompts, and uses only network protocols.
//!
//! There are two phases, so that a cached step needs no download: [`Repository::open`] asks the server which
//! commit a branch or tag refers to, and [`Repository::check_out`] downloads that commit.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::process::Command;
use wharf_files::run_blocking;
use wharf_image::TempDirectory;

use super::download_network::DownloadNetwork;
use super::job::BuildState;
use crate::git::{GitSource, is_commit_id};
use crate::graph::PROXIES;
use crate::keys::CacheKey;
use crate::ssh::DEFAULT_ID;
use crate::ssh::node::SshAgentSocket;
use crate::tree::{FileTree, NodeKind};

/// Reference to the default branch, if the server does not report its name.
const HEAD: &str = "HEAD";
/// Git's name for the reference that was fetched last.
const FETCH_HEAD: &str = "FETCH_HEAD";
/// Settings for all repositories. Reference logs would contain the name of the node. A connection fails if it
/// transfers less than 1000 bytes per second for a minute.
const SETTINGS: &str = "[init]
defaultBranch = main
[core]
logAllRefUpdates = false
[http]
lowSpeedLimit = 1000
lowSpeedTime = 60
";

/// Repository with the commit that is copied.
pub(super) struct Repository {
    source: GitSource,
    git: Git,
    /// Full name of the reference, or the commit ID if the address contains it.
    reference: String,
    /// Commit ID.
    commit: String,
}

/// Files of a commit. They exist until this value is dropped.
pub(super) struct Checkout {
    /// Directory to copy.
    pub root: PathBuf,
    _directory: TempDirectory,
}

impl Repository {
    /// Finds the commit that a source refers to now.
    pub(super) async fn open(
        state: &BuildState,
        source: &GitSource,
        network: DownloadNetwork,
    ) -> Result<Self> {
        let git = Git::new(state, source, network)?;
        let resolved = match &source.reference {
            Some(commit) if is_commit_id(commit) => {
                ResolvedReference { name: commit.clone(), object: commit.clone(), commit: commit.clone() }
            }
            reference => {
                let name = reference.as_deref().unwrap_or(HEAD);
                // `NAME^{}` is Git's name for the commit that an annotated tag refers to, so both names are
                // requested.
                let tagged_commit = format!("{name}^{{}}");
                let arguments = ["ls-remote", "--symref", "--", &source.remote, name, &tagged_commit];
                let listed = git
                    .run(/* directory */ None, &arguments)
                    .await
                    .map_err(|e| git.describe_error(source, &e))?;
                let found = find_reference(&listed, reference.as_deref());
                found.with_context(|| format!("{} has no branch or tag {name}", source.public_remote()))?
            }
        };
        let repository =
            Repository { source: source.clone(), git, reference: resolved.name, commit: resolved.commit };
        repository.check_commit(&resolved.object)?;
        Ok(repository)
    }

    /// Adds everything that affects the copied files to a cache key.
    pub(super) fn add_to_key(&self, key: &mut CacheKey) {
        let source = &self.source;
        key.add_text(&self.commit).add_text(&source.directory).add_number(source.submodules.into());
        if source.keep_git_dir {
            // The directory `.git` contains the address and the name of the reference.
            key.add_text(&source.public_remote()).add_text(&self.reference);
        }
    }

    /// Checks the source's checksum, if it has one. It must be a prefix of the commit ID or of `object`, the
    /// ID that the reference points to directly. The two IDs differ for an annotated tag.
    fn check_commit(&self, object: &str) -> Result<()> {
        match &self.source.checksum {
            Some(checksum) if !self.commit.starts_with(checksum) && !object.starts_with(checksum) => {
                Err(anyhow!(
                    "{} refers to commit {} of {}, and not to {checksum}",
                    self.reference,
                    self.commit,
                    self.source.public_remote()
                ))
            }
            _ => Ok(()),
        }
    }

    /// Downloads the files of the commit into a temporary directory below `parent`. If the reference has
    /// changed since [`Repository::open`], the new commit is used.
    pub(super) async fn check_out(&mut self, parent: &Path) -> Result<Checkout> {
        let directory = new_directory(parent)?;
        let downloaded = self.download(directory.path()).await;
        let object = downloaded.map_err(|e| self.git.describe_error(&self.source, &e))?;
        self.check_commit(&object)?;
        let repository = directory.path().to_owned();
        let path = self.source.directory.clone();
        let remote = self.source.public_remote();
        let root = run_blocking(move || -> Result<_> {
            // The source can name a subdirectory. `FileTree` resolves it so that symbolic links cannot lead
            // out of the repository.
            let found = FileTree::Directory(repository.clone()).resolve(&path)?;
            match found {
                Some((resolved_path, node)) if node.kind == NodeKind::Directory => {
                    Ok(repository.join(resolved_path))
                }
                _ => Err(anyhow!("{remote} has no directory {path}")),
            }
        });
        Ok(Checkout { root: root.await?, _directory: directory })
    }

    /// Downloads and checks out the commit, and updates `self.commit`. Returns the ID that the reference
    /// points to directly: the ID of an annotated tag, or else the ID of the commit.
    async fn download(&mut self, directory: &Path) -> Result<String, GitError> {
        let repository = Some(directory);
        // Commit IDs with 64 digits are SHA-256 digests.
        let mut init = vec!["init", "--quiet"];
        if self.commit.len() == 64 {
            init.push("--object-format=sha256");
        }
        self.git.run(repository, &init).await?;
        // `.git` may be copied into the image, so `origin` gets the address without credentials. The
        // downloads name the full address instead.
        let public_remote = self.source.public_remote();
        self.git.run(repository, &["remote", "add", "origin", &public_remote]).await?;
        let target = if is_commit_id(&self.reference) {
            self.fetch_commit(directory).await?;
            self.reference.clone()
        } else {
            let name = &self.reference;
            // `+NAME:NAME` also stores the reference under its own name, so that it exists if `.git` is
            // copied into the image.
            let refspec = if name == HEAD { name.clone() } else { format!("+{name}:{name}") };
            self.fetch(directory, &[&refspec]).await?;
            FETCH_HEAD.to_owned()
        };
        let object = self.git.run(repository, &["rev-parse", &target]).await?;
        self.commit = self.git.run(repository, &["rev-parse", &format!("{target}^{{commit}}")]).await?;
        self.git.run(repository, &["checkout", "--quiet", "--force", "--detach", &target]).await?;
        if self.source.submodules && directory.join(".gitmodules").exists() {
            let update = ["submodule", "--quiet", "update", "--init", "--recursive", "--depth=1"];
            self.git.run(repository, &update).await?;
        }
        Ok(object)
    }

    /// Downloads a commit by its ID. Some servers only allow this for the commits of branches and tags, so
    /// all of them are downloaded if it fails.
    async fn fetch_commit(&self, directory: &Path) -> Result<(), GitError> {
        if self.fetch(directory, &[&self.reference]).await.is_ok() {
            return Ok(());
        }
        let refspecs = ["+refs/heads/*:refs/remotes/origin/*", "+refs/tags/*:refs/tags/*"];
        let mut arguments = vec!["fetch", "--quiet", "--", &self.source.remote];
        arguments.extend(refspecs);
        self.git.run(Some(directory), &arguments).await.map(drop)
    }

    /// Downloads references without their history, if the server supports that.
    async fn fetch(&self, directory: &Path, refspecs: &[&str]) -> Result<(), GitError> {
        // Without `--update-head-ok`, git refuses to fetch a branch that is the current one of the new
        // repository.
        let options = ["fetch", "--quiet", "--no-tags", "--update-head-ok"];
        let shallow = [&options[..], &["--depth=1", "--", &self.source.remote], refspecs].concat();
        match self.git.run(Some(directory), &shallow).await {
            Err(GitError::Failed(message)) if message.contains("shallow") || message.contains("--depth") => {
                let complete = [&options[..], &["--", &self.source.remote], refspecs].concat();
                self.git.run(Some(directory), &complete).await.map(drop)
            }
            fetched => fetched.map(drop),
        }
    }
}

/// Branch or tag on the server.
#[derive(Debug, PartialEq, Eq)]
struct ResolvedReference {
    /// Full name, such as `refs/heads/main`.
    name: String,
    /// ID that the reference points to directly: the tag object of an annotated tag, or else the commit.
    object: String,
    commit: String,
}

/// Finds the reference `wanted`, or else the default branch, in the output of `git ls-remote --symref`.
/// Branches have precedence over tags. The output has these lines, with a tab between the columns:
///
/// ```text
/// ref: refs/heads/main    HEAD               the default branch
/// OBJECT                  refs/tags/v1       a reference
/// COMMIT                  refs/tags/v1^{}    the commit of an annotated tag
/// ```
fn find_reference(listed: &str, wanted: Option<&str>) -> Option<ResolvedReference> {
    // Returns the ID in the line for the reference `name`.
    let find_id = |name: &str| {
        let mut lines = listed.lines().filter_map(|line| line.split_once('\t'));
        lines.find(|(value, found)| *found == name && !value.starts_with("ref: ")).map(|(value, _)| value)
    };
    let Some(wanted) = wanted else {
        // Not every server names its default branch in a line with `ref:`.
        let mut lines = listed.lines().filter_map(|line| line.strip_prefix("ref: ")?.split_once('\t'));
        let branch = lines.find(|(_, name)| *name == HEAD).map_or(HEAD, |(branch, _)| branch);
        let commit = find_id(HEAD)?;
        return Some(ResolvedReference {
            name: branch.to_owned(),
            object: commit.to_owned(),
            commit: commit.to_owned(),
        });
    };
    let names = [
        wanted.to_owned(),
        format!("refs/{wanted}"),
        format!("refs/heads/{wanted}"),
        format!("refs/tags/{wanted}"),
    ];
    // The filter only affects the name as written, which is tried only if it is a full name or `HEAD`.
    names.into_iter().filter(|name| name.starts_with("refs/") || name == HEAD).find_map(|name| {
        let object = find_id(&name)?.to_owned();
        let commit = find_id(&format!("{name}^{{}}")).map_or_else(|| object.clone(), str::to_owned);
        Some(ResolvedReference { name, object, commit })
    })
}

/// Reason why `git` failed.
enum GitError {
    /// The program cannot be run.
    NotRun(io::Error),
    /// Its error output.
    Failed(String),
}

/// The program `git` with its environment.
struct Git {
    env: Vec<(&'static str, OsString)>,
    /// Network of the program, and so also of redirects and submodules.
    network: DownloadNetwork,
    /// SSH agent for the connection to the server.
    agent: Option<SshAgentSocket>,
    /// Home directory with the configuration, which can contain credentials.
    _home: TempDirectory,
}

impl Git {
    /// Prepares an environment that is isolated from the node's configuration: an own home directory, the
    /// credentials from the build's secrets, the node's proxy variables, and the client's SSH agent if the
    /// source uses SSH.
    fn new(state: &BuildState, source: &GitSource, network: DownloadNetwork) -> Result<Self> {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        check_program("git", "git", &search_path)?;
        let scratch = &state.inner.scratch;
        let home = new_directory(scratch)?;
        let secret = |id: &str| state.spec.secrets.get(id).map(Vec::as_slice);
        let config = format!("{SETTINGS}{}", format_authorization(source, secret).unwrap_or_default());
        std::fs::write(home.path().join(".gitconfig"), config)
            .context("cannot write the configuration of git")?;
        let mut env: Vec<(&str, OsString)> = vec![
            ("PATH", search_path.clone()),
            ("LC_ALL", "C".into()),
            ("HOME", home.path().into()),
            ("GIT_TERMINAL_PROMPT", "0".into()),
            ("GIT_CONFIG_NOSYSTEM", "1".into()),
            // `file` is not allowed, so that a submodule cannot be a directory of this node.
            ("GIT_ALLOW_PROTOCOL", "http:https:git:ssh".into()),
            // A submodule may use SSH even if its repository does not.
            (
                "GIT_SSH_COMMAND",
                format_ssh_command(&state.spec.choose_known_hosts(&state.inner.known_hosts)).into(),
            ),
        ];
        for name in PROXIES {
            if let Some(value) = std::env::var_os(name) {
                env.push((name, value));
            }
        }
        let mut agent = None;
        if source.uses_ssh() {
            check_program("ssh", "openssh-client", &search_path)?;
            // The owner 0:0 and the mode 0600 let only root of this node use the socket. There is no socket
            // if the client forwards no SSH agent.
            let listening = state.spec.ssh.listen(DEFAULT_ID, scratch, (0, 0), 0o600);
            agent = listening.context("cannot create the socket of an SSH agent")?;
            if let Some(agent) = &agent {
                env.push(("SSH_AUTH_SOCK", agent.path().into()));
            }
        }
        Ok(Git { env, network, agent, _home: home })
    }

    /// Runs the program in a directory, and returns its output without the last line break.
    async fn run(&self, directory: Option<&Path>, arguments: &[&str]) -> Result<String, GitError> {
        let mut command = Command::new("git");
        command
            .args(arguments)
            .current_dir(directory.unwrap_or(Path::new("/")))
            .env_clear()
            .envs(self.env.iter().cloned())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        // `output` starts the program at once, so it must be called within the future.
        let finished = self.network.run(async move { command.output().await }).await;
        let output = finished.map_err(GitError::NotRun)?.map_err(GitError::NotRun)?;
        if !output.status.success() {
            return Err(GitError::Failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    /// Describes an error without credentials.
    fn describe_error(&self, source: &GitSource, error: &GitError) -> anyhow::Error {
        let remote = source.public_remote();
        match error {
            GitError::NotRun(error) => anyhow!("{remote}: cannot run git on this node: {error}"),
            GitError::Failed(output) => {
                let output = output.replace(&source.remote, &remote);
                let hint =
                    if source.uses_ssh() && self.agent.is_none() && output.contains("Permission denied") {
                        "; pass your SSH keys with --ssh default"
                    } else if output.contains("connect to") {
                        self.network.hint()
                    } else {
                        ""
                    };
                anyhow!("{remote}: {output}{hint}")
            }
        }
    }
}

fn new_directory(parent: &Path) -> Result<TempDirectory> {
    TempDirectory::new_in(parent).context("cannot create a temporary directory")
}

/// Returns the Git setting that sends an `Authorization` header to the HTTP server of a repository, or `None`
/// if there is no header. `secret` looks up a secret of the build by its ID. As in BuildKit, the first of
/// these secrets is used:
///
/// 1. `GIT_AUTH_HEADER.HOST`, which is the header's value;
/// 2. `GIT_AUTH_TOKEN.HOST`, which is a token;
/// 3. `GIT_AUTH_HEADER`;
/// 4. `GIT_AUTH_TOKEN`.
fn format_authorization<'a>(source: &GitSource, secret: impl Fn(&str) -> Option<&'a [u8]>) -> Option<String> {
    let (scheme, host) = source.http_host()?;
    let find_header = |suffix: &str| {
        if let Some(header) = secret(&format!("GIT_AUTH_HEADER{suffix}")) {
            return Some(String::from_utf8_lossy(header.trim_ascii()).into_owned());
        }
        let token = secret(&format!("GIT_AUTH_TOKEN{suffix}"))?.trim_ascii();
        // As in BuildKit, the token is a password, and this is its user name.
        Some(format!("basic {}", BASE64_STANDARD.encode([&b"x-access-token:"[..], token].concat())))
    };
    let header = find_header(&format!(".{host}")).or_else(|| find_header(""))?;
    let quote = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    // `git` sends the header only to this host, and not to other hosts of submodules.
    let url = quote(&format!("{scheme}://{host}/"));
    Some(format!("[http \"{url}\"]\nextraHeader = \"Authorization: {}\"\n", quote(&header)))
}

/// Returns the command for connections to SSH servers. The key of a server is stored when it is used for the
/// first time, and must be the same from then on. `/etc/ssh/ssh_known_hosts` of the node is read, too, but
/// not the private keys of its users.
fn format_ssh_command(known_hosts: &Path) -> String {
    // Git runs the command through a shell, so single quotes in the path are escaped.
    let file = known_hosts.display().to_string().replace('\'', "'\\''");
    format!(
        "ssh -F /dev/null -o IdentityFile=/dev/null -o BatchMode=yes -o ConnectTimeout=30 \
         -o ServerAliveInterval=15 -o StrictHostKeyChecking=accept-new -o 'UserKnownHostsFile=\"{file}\"'"
    )
}

/// Checks that a program is in one of the directories of `search_path`. `package` is its Debian package, for
/// the error.
fn check_program(program: &str, package: &str, search_path: &OsStr) -> Result<()> {
    let mut paths = std::env::split_paths(search_path).map(|directory: PathBuf| directory.join(program));
    if paths.any(|path| path.is_file()) {
        return Ok(());
    }
    Err(anyhow!(
        "the node needs the program {program} to add Git repositories: install it there, for example with apt-get \
         install {package}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_found() {
        let listed = "ref: refs/heads/trunk\tHEAD\n1\tHEAD\n2\trefs/heads/v1\n3\trefs/tags/v1\n4\trefs/tags/v1^{}\n\
                      5\trefs/heads/old/v1\n6\trefs/tags/v2\n7\trefs/tags/v2^{}";
        let find = |wanted: Option<&str>| {
            let ResolvedReference { name, object, commit } = find_reference(listed, wanted)?;
            Some(format!("{name} {object} {commit}"))
        };
        assert_eq!(find(None).unwrap(), "refs/heads/trunk 1 1");
        assert_eq!(find(Some("v1")).unwrap(), "refs/heads/v1 2 2");
        assert_eq!(find(Some("tags/v1")).unwrap(), "refs/tags/v1 3 4");
        assert_eq!(find(Some("v2")).unwrap(), "refs/tags/v2 6 7");
        assert_eq!(find(Some("refs/heads/old/v1")).unwrap(), "refs/heads/old/v1 5 5");
        assert_eq!(find(Some("none")), None);
        assert_eq!(
            find_reference("1\tHEAD", None).unwrap().name,
            HEAD,
            "a static server does not report the branch"
        );
        assert_eq!(find_reference("", None), None);
    }

    #[test]
    fn tokens_are_sent_only_to_their_host() {
        let source = GitSource::parse("https://example.com:8443/x.git").unwrap().unwrap();
        let setting = |secrets: &[(&str, &'static str)]| {
            let secret =
                |id: &str| secrets.iter().find(|(name, _)| *name == id).map(|(_, value)| value.as_bytes());
            format_authorization(&source, secret)
        };
        let token = "[http \"https://example.com:8443/\"]\n\
                     extraHeader = \"Authorization: basic eC1hY2Nlc3MtdG9rZW46dA==\"\n";
        assert_eq!(setting(&[("GIT_AUTH_TOKEN", "t\n")]).unwrap(), token);
        assert_eq!(
            setting(&[("GIT_AUTH_HEADER", "other"), ("GIT_AUTH_TOKEN.example.com:8443", "t")]).unwrap(),
            token
        );
        assert!(setting(&[("GIT_AUTH_HEADER", "a\"b")]).unwrap().ends_with("Authorization: a\\\"b\"\n"));
        assert_eq!(setting(&[("GIT_AUTH_TOKEN.example.org", "t")]), None);
    }

    #[test]
    fn missing_program_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let error = check_program("git", "git", directory.path().as_os_str()).unwrap_err().to_string();
        assert!(error.contains("the program git"), "{error}");
        std::fs::write(directory.path().join("git"), "").unwrap();
        check_program("git", "git", directory.path().as_os_str()).unwrap();
    }
}
