//! Runs of the program `wharf` in tests.

use super::Cluster;
use std::{
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Stdio},
};

/// Value of `--timeout` for commands that are meant to time out. It also limits each call, so it must be
/// enough for a connection and an answer on a busy machine.
pub(crate) const SHORT_TIMEOUT: &str = "4s";

/// Result of a completed run.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Outcome {
    /// Checks that the run succeeded, and returns its standard output.
    #[track_caller]
    pub(crate) fn expect_success(self) -> String {
        assert_eq!(self.code, 0, "{self:#?}");
        self.out
    }

    /// Checks the exit code and that the error names all `words`.
    #[track_caller]
    pub(crate) fn expect_failure(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{self:#?}");
        // The notice about retries has their cause too, but the final error must name it.
        let error: String =
            self.err.split_inclusive('\n').filter(|line| !line.starts_with("retrying for ")).collect();
        for word in words {
            assert!(error.contains(word), "\"{word}\" is missing: {self:#?}");
        }
    }
}

/// Process that is still running.
pub(crate) struct Background {
    child: Child,
    out: BufReader<ChildStdout>,
    err: ChildStderr,
}

/// Returns a command that runs `wharf` with a configuration directory.
pub(crate) fn command(config: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wharf"));
    // The environment of the test run must not affect the result.
    command.env_clear().env("WHARF_CONFIG_DIR", config).env("HOME", config).current_dir(config);
    // There is no registry that could resolve image tags.
    command.env("WHARF_RESOLVE_IMAGE", "never");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs `wharf` with a configuration directory.
pub(crate) fn run_in(config: &Path, args: &[&str]) -> Outcome {
    let output = command(config, args).output().unwrap();
    Outcome {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

impl Cluster {
    /// Runs `wharf` until it exits.
    pub(crate) fn run(&self, args: &[&str]) -> Outcome {
        run_in(self.directory.path(), args)
    }

    /// Starts `wharf` in the background.
    pub(crate) fn background(&self, args: &[&str]) -> Background {
        let mut child = command(self.directory.path(), args).spawn().unwrap();
        let out = child.stdout.take().unwrap();
        let err = child.stderr.take().unwrap();
        Background { child, out: BufReader::new(out), err }
    }

    /// Writes a file into the configuration directory, which is also the working directory.
    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).unwrap();
    }
}

impl Background {
    /// Waits for the next line of standard output.
    pub(crate) fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    pub(crate) fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap()
    }

    /// Closes standard output, and returns the exit status and standard error.
    pub(crate) fn close_output(self) -> (ExitStatus, String) {
        let Background { mut child, out, mut err } = self;
        drop(out);
        let mut errors = String::new();
        err.read_to_string(&mut errors).unwrap();
        (child.wait().unwrap(), errors)
    }

    /// Waits until the process exits.
    pub(crate) fn finish(mut self) -> Outcome {
        let mut out = String::new();
        let mut err = String::new();
        self.out.read_to_string(&mut out).unwrap();
        self.err.read_to_string(&mut err).unwrap();
        Outcome { code: self.child.wait().unwrap().code().unwrap_or(-1), out, err }
    }
}
