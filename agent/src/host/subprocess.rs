//! Starts background processes that run this program, work for the agent, and outlive it, such as the DNS
//! server; and sends requests to them.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use caps::CapSet;
use nix::errno::Errno;
use nix::sys::prctl::set_no_new_privs;
use nix::unistd::{Gid, Uid, dup2_stderr, dup2_stdin, dup2_stdout, setgroups, setresgid, setresuid};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Line that a background process prints when it is ready.
pub(crate) const READY: &str = "ready";

/// Time for a process to start, and to answer a request. No request takes long.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a process and waits until it is ready. It runs `program`, or this process's own program if absent.
///
/// # Errors
/// If the process fails to start. Returns the message that it printed.
pub(crate) async fn start<I: AsRef<OsStr>>(
    program: Option<&Path>,
    args: impl IntoIterator<Item = I>,
) -> Result<Child> {
    // `/proc/self/exe` works even if the program file has been replaced by a newer one.
    let name = program.and_then(Path::file_name).unwrap_or("wharf-agent".as_ref());
    let program = program.unwrap_or(Path::new("/proc/self/exe"));
    let mut command = Command::new(program);
    command.arg0(name).args(args);
    // The environment may contain secrets, such as a join token.
    command.current_dir("/").env_clear();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("{}", program.display()))?;
    let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.as_mut()) else {
        bail!("the process has no output");
    };
    let wait_until_ready = async {
        let mut output = String::new();
        BufReader::new(stdout).read_line(&mut output).await?;
        if output.trim() == READY {
            return Ok(());
        }
        // The process has failed, and its error output has the reason.
        output.clear();
        stderr.read_to_string(&mut output).await?;
        bail!("{}", output.trim().trim_start_matches("Error: "))
    };
    let result = timeout(TIMEOUT, wait_until_ready).await;
    let Ok(ready) = result else {
        // Killing fails if the process has just ended.
        let _ = child.start_kill();
        bail!("the process did not start within {} s", TIMEOUT.as_secs());
    };
    ready.map(|()| child)
}

/// Connection to a process's socket. Each request and each answer is one line of JSON.
#[derive(Debug)]
pub(crate) struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Connects without waiting for the process: the kernel accepts or refuses at once.
    pub(crate) async fn open(socket: &Path) -> io::Result<Self> {
        Ok(Connection(BufReader::new(UnixStream::connect(socket).await?)))
    }

    /// Sends a request and returns the answer. If this fails or is cancelled, the connection must be dropped.
    pub(crate) async fn send<A: DeserializeOwned>(
        &mut self,
        request: &(impl Serialize + Sync),
    ) -> io::Result<A> {
        let exchange = async {
            let mut line = serde_json::to_vec(request)?;
            line.push(b'\n');
            self.0.write_all(&line).await?;
            let mut answer = String::new();
            self.0.read_line(&mut answer).await?;
            Ok(serde_json::from_str(&answer)?)
        };
        timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// Sends a single request to a process's socket and returns the answer.
pub(crate) async fn send_request<A: DeserializeOwned>(
    socket: &Path,
    request: &(impl Serialize + Sync),
) -> io::Result<A> {
    Connection::open(socket).await?.send(request).await
}

/// Opens `/dev/null` for reading and writing.
pub(crate) fn open_null() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/null")
}

/// Reports that this process is ready, and detaches its input, output and error output from the agent.
pub(crate) fn report_ready(null: &File) -> io::Result<()> {
    report_ready_keeping_stderr(null)?;
    dup2_stderr(null.as_fd())?;
    Ok(())
}

/// Reports that this process is ready, and detaches its input and output. The agent keeps reading the error
/// output.
pub(crate) fn report_ready_keeping_stderr(null: &File) -> io::Result<()> {
    print_line(READY)?;
    dup2_stdin(null.as_fd())?;
    dup2_stdout(null.as_fd())?;
    Ok(())
}

/// Prints a line for the parent process.
pub(crate) fn print_line(word: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{word}")?;
    stdout.flush()
}

/// Makes this thread, and threads that it starts, run as an unprivileged user. Open files stay open.
pub(crate) fn drop_privileges(user: u32) -> Result<()> {
    setgroups(&[])?;
    let (user, group) = (Uid::from_raw(user), Gid::from_raw(user));
    // A rootless agent's user namespace may not contain this user. The process then remains the agent's own
    // user, who is unprivileged outside of the namespace.
    match setresgid(group, group, group).and_then(|()| setresuid(user, user, user)) {
        Ok(()) | Err(Errno::EINVAL) => {}
        Err(error) => return Err(error.into()),
    }
    for set in [CapSet::Ambient, CapSet::Inheritable, CapSet::Effective, CapSet::Permitted] {
        caps::clear(None, set)?;
    }
    set_no_new_privs()?;
    Ok(())
}
