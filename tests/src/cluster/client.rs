//! Runs the client `wharf` on a cluster.

use super::Cluster;
use crate::{host::Host, log_scan::find_panics, wait::wait_until};
use serde::de::DeserializeOwned;
use std::{
    io::Write,
    process::{Command, Output, Stdio},
};
use wharf_proto::v1::GetRequest;

impl Cluster {
    /// Returns the host, a network namespace, in which the client runs.
    #[must_use]
    pub fn client_host(&self) -> &Host {
        &self.client
    }

    /// Returns a `wharf` command with these arguments. It inherits standard input and output.
    ///
    /// # Panics
    /// If the path of the build is not UTF-8.
    #[must_use]
    pub fn client_command(&self, args: &[&str]) -> Command {
        let program = self.bin.join("wharf");
        let mut command = self.client.command(program.to_str().expect("the path of the build is UTF-8"));
        command.args(args).env("WHARF_CONFIG_DIR", self.directory.path().join("client")).env("NO_COLOR", "1");
        command
    }

    /// Returns a command that runs a script in the directory `tests` on the client's host, with the Python
    /// that has the libraries for the tests. The script finds the client in `WHARF`.
    ///
    /// # Panics
    /// If that Python is not installed.
    #[must_use]
    pub fn python_command(&self, script: &str) -> Command {
        self.python_command_on(&self.client, script)
    }

    /// Like [`Cluster::python_command`], on another host.
    ///
    /// # Panics
    /// If that Python is not installed.
    #[must_use]
    pub fn python_command_on(&self, host: &Host, script: &str) -> Command {
        let python = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/python-tools/bin/python");
        assert!(std::path::Path::new(python).exists(), "deploy/test all creates {python}");
        let mut command = host.command(python);
        command.args(["-B", "-u", &format!("{}/{script}", env!("CARGO_MANIFEST_DIR"))]);
        command
            .env("WHARF", self.bin.join("wharf"))
            .env("WHARF_CONFIG_DIR", self.directory.path().join("client"));
        command
    }

    /// Reads objects without a start of `wharf`. Returns `None` if that fails.
    pub(crate) fn read_objects<T: DeserializeOwned>(&self, request: GetRequest) -> Option<Vec<T>> {
        self.reader.read(&self.client, self.directory.path().join("client"), request)
    }

    /// Runs `wharf` and returns its output and exit status.
    ///
    /// # Panics
    /// If it cannot be run, or panics.
    pub fn run(&self, args: &[&str]) -> Output {
        reject_panic(args, self.client_command(args).output().expect("nsenter can be run"))
    }

    /// Runs `wharf` with `input` as its standard input.
    ///
    /// # Panics
    /// If it cannot be run, or panics.
    pub fn run_with_input(&self, args: &[&str], input: &[u8]) -> Output {
        let mut command = self.client_command(args);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("nsenter can be run");
        let mut stdin = child.stdin.take().expect("standard input is piped");
        let input = input.to_vec();
        let writer = std::thread::spawn(move || {
            // The program may exit without reading all of its input.
            let _ = stdin.write_all(&input);
        });
        let output = child.wait_with_output().expect("its output can be read");
        writer.join().expect("the writer does not panic");
        reject_panic(args, output)
    }

    /// Runs `wharf` and returns its standard output.
    ///
    /// # Panics
    /// If it fails.
    pub fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let errors = String::from_utf8_lossy(&output.stderr);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "wharf {}: {}\n{errors}{printed}", args.join(" "), output.status);
        printed
    }

    /// Runs `wharf`, which must fail, and returns its exit code and its output.
    ///
    /// # Panics
    /// If it succeeds.
    pub fn run_err(&self, args: &[&str]) -> (i32, String) {
        let output = self.run(args);
        let text =
            format!("{}{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout));
        assert!(!output.status.success(), "wharf {} must fail, but printed: {text}", args.join(" "));
        (output.status.code().unwrap_or(-1), text)
    }

    /// Like [`Cluster::run_ok`], with arguments that are separated by spaces.
    pub fn run_line(&self, line: &str) -> String {
        self.run_ok(&Vec::from_iter(line.split(' ')))
    }

    /// Repeats `wharf`, with arguments that are separated by spaces, until it succeeds, and its output and
    /// its errors together contain all `expected` texts. Returns both. Use it to read the effect of a change,
    /// because an effect can reach another process after the command has returned.
    ///
    /// # Panics
    /// If this takes too long.
    pub fn wait_for_output(&self, line: &str, expected: &[&str]) -> String {
        self.wait_for_exit(line, 0, expected)
    }

    /// Like [`Cluster::wait_for_output`], for a command that exits with `code`.
    pub fn wait_for_exit(&self, line: &str, code: i32, expected: &[&str]) -> String {
        let run = || {
            let output = self.run(&Vec::from_iter(line.split(' ')));
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            (output.status.code(), text)
        };
        let condition = format!("wharf {line} shows {expected:?} and exits with {code}");
        let (_, text) = wait_until(&condition, 60, run, |(found, text)| {
            *found == Some(code) && expected.iter().all(|part| text.contains(part))
        });
        text
    }

    /// Runs `wharf` with arguments that are separated by spaces.
    ///
    /// # Panics
    /// Unless it fails with a message that contains `expected`.
    #[track_caller]
    pub fn expect_refusal(&self, line: &str, expected: &str) {
        let (_, output) = self.run_err(&Vec::from_iter(line.split(' ')));
        assert!(output.contains(expected), "wharf {line}: {output}");
    }

    /// Applies a Compose file and waits until the stack runs.
    pub fn apply(&self, yaml: &str) -> String {
        let file = self.write_file("stack.yaml", yaml);
        self.run_ok(&["apply", "--yes", "-f", &file])
    }
}

/// Fails if the client has panicked, which a test that expects a failure would take for a refusal.
fn reject_panic(args: &[&str], output: Output) -> Output {
    let panics = find_panics(&String::from_utf8_lossy(&output.stderr));
    assert!(panics.is_empty(), "wharf {}: {}", args.join(" "), panics.join("\n"));
    output
}
