//! System calls of a running program, recorded by strace.

use crate::{host::Host, wait::wait_for};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    collections::HashMap,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Stdio},
};
use tempfile::TempDir;

/// Successful system call. Times are nanoseconds since the epoch on the system clock.
///
/// strace stops the thread while it records the start or end of a call. So what a program does after a call
/// starts later than the recorded end of the call, on every thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Syscall {
    /// Name of the call.
    pub name: String,
    /// File or connection of the call: a path, or `TCP:[local->remote]`.
    pub target: String,
    /// Start of the call.
    pub start: u64,
    /// End of the call.
    pub end: u64,
    /// Return value. For reads and writes it is the number of bytes.
    pub result: u64,
}

impl Syscall {
    /// Returns whether the call syncs `file` to the disk.
    #[must_use]
    pub fn is_sync_of(&self, file: &str) -> bool {
        matches!(self.name.as_str(), "fsync" | "fdatasync") && self.target == file
    }

    /// Returns whether the call sends data to a peer at `address`.
    #[must_use]
    pub fn is_send_to(&self, address: &str) -> bool {
        matches!(self.name.as_str(), "sendto" | "sendmsg" | "write" | "writev")
            && self.target.starts_with("TCP:")
            && self.target.contains(&format!("->{address}:"))
    }
}

/// Recording of a running program.
#[derive(Debug)]
pub struct Strace {
    strace: Child,
    directory: TempDir,
}

impl Strace {
    /// Records writes and syncs of the program `pid` on `host`. `inject` is passed to strace as `--inject`
    /// and can make calls fail or slow.
    ///
    /// # Panics
    /// If strace (package strace) cannot be started or cannot attach to the program.
    #[must_use]
    pub fn attach(host: &Host, pid: u32, inject: Option<&str>) -> Self {
        let directory = tempfile::tempdir().expect("a directory can be created");
        let messages = directory.path().join("messages");
        let mut command = host.command("strace");
        command.args(["--follow-forks", "--decode-fds=all", "--string-limit=0", "--syscall-times=ns"]);
        // With `--successful-only`, strace garbles a call during which another thread ends. So the parser
        // drops failed calls.
        command.arg("--absolute-timestamps=format:unix,precision:ns");
        command.arg("--trace=fsync,fdatasync,sync_file_range,write,writev,sendto,sendmsg");
        if let Some(inject) = inject {
            command.arg(format!("--inject={inject}"));
        }
        command.arg("--output").arg(directory.path().join("trace")).args(["--attach", &pid.to_string()]);
        let errors = File::create(&messages).expect("a file can be created");
        let strace = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors).spawn();
        let strace = strace.expect("nsenter can be run");
        let recording = Strace { strace, directory };
        wait_for("strace to attach", 60, || {
            let text = fs::read_to_string(&messages).unwrap_or_default();
            assert!(!text.contains("Operation not permitted"), "strace may not trace here: {text}");
            text.contains("attached").then_some(())
        });
        recording
    }

    /// Detaches from the program and returns its calls, sorted by start. A call that has not ended yet may be
    /// missing.
    ///
    /// # Panics
    /// If strace wrote no output.
    #[must_use]
    pub fn stop(mut self) -> Vec<Syscall> {
        self.detach();
        let path: PathBuf = self.directory.path().join("trace");
        parse(&fs::read_to_string(path).expect("strace writes its output"))
    }

    fn detach(&mut self) {
        // The child is strace itself, because nsenter has executed it. SIGINT makes strace detach from the
        // program.
        if matches!(self.strace.try_wait(), Ok(None)) {
            let pid = Pid::from_raw(self.strace.id().cast_signed());
            kill(pid, Signal::SIGINT).expect("a child can be signalled");
        }
        self.strace.wait().expect("a child can be waited for");
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        self.detach();
    }
}

/// Parses strace's output.
fn parse(text: &str) -> Vec<Syscall> {
    let mut unfinished: HashMap<&str, (u64, String)> = HashMap::new();
    let mut calls = Vec::new();
    for line in text.lines() {
        // Thread ids are padded with spaces.
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let Some((at, rest)) = rest.trim_start().split_once(' ') else { continue };
        let Some(time) = parse_nanoseconds(at) else { continue };
        // If another thread makes a call before this call ends, strace prints the start and the end on
        // separate lines.
        let (start, complete) = if let Some(first) = rest.strip_suffix("<unfinished ...>") {
            unfinished.insert(thread, (time, first.to_owned()));
            continue;
        } else if let Some((_, second)) =
            rest.strip_prefix("<... ").and_then(|rest| rest.split_once(" resumed>"))
        {
            let Some((start, first)) = unfinished.remove(thread) else { continue };
            (start, first + second)
        } else {
            (time, rest.to_owned())
        };
        calls.extend(parse_call(start, &complete));
    }
    calls.sort_by_key(|call: &Syscall| call.start);
    calls
}

/// Parses `name(4<target>, ...) = result <seconds>`. Returns `None` for a failed call, whose result is
/// negative.
fn parse_call(start: u64, text: &str) -> Option<Syscall> {
    let (name, rest) = text.split_once('(')?;
    let (arguments, outcome) = rest.rsplit_once(" = ")?;
    let mut outcome = outcome.split_whitespace();
    let result = outcome.next()?.parse().ok()?;
    let duration = outcome.next_back()?.strip_prefix('<')?.strip_suffix('>')?;
    let target = arguments.split_once('<').map_or("", |(_, rest)| parse_target(rest));
    Some(Syscall {
        name: name.to_owned(),
        target: target.to_owned(),
        start,
        end: start + parse_nanoseconds(duration)?,
        result,
    })
}

/// Returns the text before the `>` that ends a decoded descriptor. The `>` of an arrow `->` does not end it.
fn parse_target(text: &str) -> &str {
    let mut last = ' ';
    for (at, letter) in text.char_indices() {
        if letter == '>' && last != '-' {
            return &text[..at];
        }
        last = letter;
    }
    text
}

fn parse_nanoseconds(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once('.')?;
    if fraction.len() != 9 {
        return None;
    }
    Some(seconds.parse::<u64>().ok()? * 1_000_000_000 + fraction.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_the_parts_of_interrupted_calls() {
        let text = "\
10    1795546120.757446114 sendto(5<TCP:[10.88.0.11:7400->10.88.0.2:33308]>, \"\"..., 100, 0, NULL, NULL) = 100 <0.000001000>
10 1795546120.757488959 fdatasync(6</data/raft.redb> <unfinished ...>
11 1795546120.757585201 sendto(5<TCP:[10.88.0.11:7400->10.88.0.2:33308]>, \"\"..., 70, MSG_NOSIGNAL, NULL, 0) = 70 <0.000032480>
11 1795546120.757600000 read(7<anon_inode:[eventfd]>, 0x7f, 8) = 8 <0.000000100>
10 1795546120.759399556 <... fdatasync resumed>) = 0 <0.001899418>
10 1795546120.760000000 fdatasync(6</data/raft.redb>) = -1 EIO (Input/output error) <0.000001000>
10 1795546120.772817801 +++ exited with 0 +++
";
        let calls = parse(text);
        let names: Vec<&str> = calls.iter().map(|call| call.name.as_str()).collect();
        assert_eq!(names, ["sendto", "fdatasync", "sendto", "read"]);
        assert!(calls[0].is_send_to("10.88.0.2") && !calls[0].is_send_to("10.88.0.20"));
        assert_eq!(calls[0].result, 100);
        assert!(calls[1].is_sync_of("/data/raft.redb"));
        assert_eq!((calls[1].start, calls[1].end), (1_795_546_120_757_488_959, 1_795_546_120_759_388_377));
        assert!(calls[2].is_send_to("10.88.0.2"));
        assert!(!calls[3].is_send_to("10.88.0.2"));
    }
}
