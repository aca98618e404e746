//! Runs restic, the program that makes backups of volumes, with the location and the secrets of a repository.
//! Secrets are passed in environment variables and in files in memory, never as arguments or on a disk.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use nix::sys::signal::Signal;
use tokio::process::Command;
use wharf_proto::v1::OpenRepository;
use wharf_replicated::backup::{Repository, explain_restic_error, reports_missing_repository};
use wharf_units::{MAX_TEXT_BYTES, read_text};

use super::INCOMPLETE;
use super::confinement::Confinement;
use super::supervision::{Ending, supervise};
use crate::volumes::progress::Progress;

/// Variables of the agent that restic gets. Others may contain secrets, such as a join token.
const INHERITED_VARIABLES: [&str; 10] = [
    "PATH",
    "HOME",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];
/// Time for the file system of a repository to respond.
pub(super) const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest number of characters of restic's errors in a message.
const MAX_MESSAGE_CHARS: usize = 600;
/// Exit code for a repository that does not exist.
const NO_REPOSITORY: i32 = 10;
/// Exit code for a locked repository, since version 0.17.
const LOCKED: i32 = 11;

/// Reason why the directory of a repository cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(super) struct DirectoryError(anyhow::Error);

/// Failure of restic.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct ResticError {
    /// Exit code; `None` if restic did not start, made no progress, or was killed by a signal.
    pub(super) code: Option<i32>,
    /// Standard output of restic.
    pub(super) output: Vec<u8>,
    pub(super) message: String,
}

impl ResticError {
    /// Returns whether the storage has answered that there is no repository. Before version 0.17, restic has
    /// no exit code for that.
    pub(super) fn is_missing(&self) -> bool {
        self.code == Some(NO_REPOSITORY) || reports_missing_repository(&self.message)
    }

    /// Returns whether another program has locked the repository.
    pub(super) fn is_locked(&self) -> bool {
        self.code == Some(LOCKED) || self.message.contains("repository is already locked")
    }
}

/// Settings with which restic runs.
#[derive(Default)]
pub(super) struct Launcher {
    variables: Vec<(&'static str, OsString)>,
    options: Vec<String>,
    progress: Arc<Progress>,
    confinement: Confinement,
}

impl Launcher {
    pub(super) async fn new(request: &OpenRepository, cache: &Path, progress: Arc<Progress>) -> Result<Self> {
        let location = &request.repository;
        let kind = Repository::parse(location).map_err(|reason| anyhow!("the repository {reason}"))?;
        // `base` is the location of the cluster's repository, if this one lies within it. Only the base has
        // to exist: restic creates the directories below it, where `Confinement` lets it follow no link.
        let directory = if request.base.is_empty() { location } else { &request.base };
        if kind == Repository::Directory {
            check_directory(directory).await.map_err(DirectoryError)?;
        }
        let confinement = Confinement::new(&kind, directory, cache);
        let mut launcher = Launcher { progress, confinement, ..Launcher::default() };
        let inherited =
            INHERITED_VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        launcher.variables.extend(inherited);
        launcher.variables.extend([
            ("RESTIC_REPOSITORY", location.into()),
            ("RESTIC_CACHE_DIR", cache.into()),
            ("TZ", "UTC".into()),
        ]);
        launcher.add_secrets(request, &kind)?;
        Ok(launcher)
    }

    /// Passes on the secrets of the request: the repository's password, the keys for S3, and the files for
    /// SSH.
    fn add_secrets(&mut self, request: &OpenRepository, kind: &Repository) -> Result<()> {
        let find = |purpose: &str| request.secrets.get(purpose).map(|secret| &secret[..]);
        // restic reads the content as it does with `--password-file`, so users can open the repository with
        // the same file.
        let password = self.confinement.add_secret(find("password").unwrap_or_default());
        self.variables.push(("RESTIC_PASSWORD_FILE", password.into()));
        for (purpose, name) in [("access_key", "AWS_ACCESS_KEY_ID"), ("secret_key", "AWS_SECRET_ACCESS_KEY")]
        {
            if let Some(key) = find(purpose) {
                self.variables.push((name, read_secret(purpose, key)?.into()));
            }
        }
        let Repository::Sftp { destination } = kind else { return Ok(()) };
        let mut ssh = "ssh -o BatchMode=yes -o ConnectTimeout=30 -o ServerAliveInterval=60".to_owned();
        for (purpose, option) in
            [("ssh_key", "-o IdentitiesOnly=yes -i "), ("known_hosts", "-o UserKnownHostsFile=")]
        {
            if let Some(secret) = find(purpose) {
                // OpenSSH rejects keys with Windows line endings, or without a final newline.
                let text = format!("{}\n", read_secret(purpose, secret)?.replace('\r', ""));
                let path = self.confinement.add_secret(text.as_bytes());
                ssh = format!("{ssh} {option}{path}");
            }
        }
        self.options.push(format!("--option=sftp.command={ssh} -s {destination} sftp"));
        Ok(())
    }

    /// Runs restic in `directory`, and returns its standard output. The process is ended if it makes no
    /// progress, or if the future is dropped.
    pub(super) async fn run(&self, args: &[&str], directory: Option<&Path>) -> Result<Vec<u8>, ResticError> {
        let mut command = Command::new("restic");
        command.args(&self.options).args(args).env_clear().envs(self.variables.iter().cloned());
        command.stdin(Stdio::null()).kill_on_drop(true);
        self.confinement.confine(&mut command, directory).await.map_err(|error| {
            let message = format!("cannot prepare the files that restic may use: {error}");
            ResticError { code: None, output: Vec::new(), message }
        })?;
        // restic must die with the agent. A restarted agent deletes the copy of the volume that restic reads,
        // so a surviving restic would store an incomplete backup.
        // SAFETY: The closure makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
        let name = args.first().copied().unwrap_or_default();
        let ending = supervise(command, name, &self.progress).await.map_err(|error| {
            let message = match error.kind() {
                io::ErrorKind::NotFound => {
                    "backups need the program restic: install it on the node".to_owned()
                }
                io::ErrorKind::TimedOut => explain_restic_error(name, &summarize(&error.to_string())),
                _ => format!("cannot run restic: {error}"),
            };
            ResticError { code: None, output: Vec::new(), message }
        })?;
        let Ending::Exited(output) = ending else {
            let message = format!("restic {name}: the bucket of the repository does not exist");
            return Err(ResticError { code: Some(NO_REPOSITORY), output: Vec::new(), message });
        };
        if output.status.success() {
            return Ok(output.stdout);
        }
        let errors = summarize(&String::from_utf8_lossy(&output.stderr));
        let message = if errors.is_empty() {
            format!("restic {name}: {}", output.status)
        } else if output.status.code() == Some(INCOMPLETE) {
            // These errors are about the saved files, not about the storage.
            format!("restic {name}: {errors}")
        } else {
            explain_restic_error(name, &errors)
        };
        Err(ResticError { code: output.status.code(), output: output.stdout, message })
    }
}

/// Fails unless the directory of a repository exists. Creating it would hide that a file system is not
/// mounted.
async fn check_directory(path: &str) -> Result<()> {
    match tokio::time::timeout(DIRECTORY_TIMEOUT, tokio::fs::metadata(path)).await {
        Ok(Ok(metadata)) if metadata.is_dir() => Ok(()),
        Ok(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            bail!("cannot open {path}: {error}")
        }
        Ok(_) => bail!("the directory {path} does not exist: create it, or mount its file system"),
        Err(_) => bail!("the file system of {path} does not respond: check its server"),
    }
}

/// Returns the text of a secret without the surrounding white space that editors add.
fn read_secret(purpose: &str, secret: &[u8]) -> Result<String> {
    let text =
        read_text(secret, MAX_TEXT_BYTES).map_err(|error| anyhow!("the secret for {purpose}: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Returns the last `MAX_MESSAGE_CHARS` characters of restic's errors as one line. Earlier lines are often
/// about attempts that restic has retried.
fn summarize(errors: &str) -> String {
    let words: Vec<&str> = errors.split_whitespace().filter(|word| *word != "Fatal:").collect();
    let line = words.join(" ");
    line.chars().skip(line.chars().count().saturating_sub(MAX_MESSAGE_CHARS)).collect()
}
