//! Parsed instructions of a Dockerfile, in which variables are not replaced yet.

use super::source::Heredoc;

/// Instruction with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedInstruction {
    /// First line, counted from 1.
    pub line: usize,
    /// Text of the instruction, joined to one line.
    pub text: String,
    /// Parsed instruction.
    pub instruction: Instruction,
}

/// Instruction of a stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Instruction {
    /// Declares build arguments with optional defaults.
    Arg(Vec<(String, Option<String>)>),
    /// Sets environment variables.
    Env(Vec<(String, String)>),
    /// Sets labels.
    Label(Vec<(String, String)>),
    /// Runs a command.
    Run(RunInstruction),
    /// Copies files from the context or another stage.
    Copy(CopyInstruction),
    /// Copies files, unpacks archives and downloads URLs.
    Add(CopyInstruction),
    /// Sets the command, or the arguments of the entrypoint.
    Cmd(Command),
    /// Sets the entrypoint.
    Entrypoint(Command),
    /// Sets the shell for commands in shell form.
    Shell(Vec<String>),
    /// Sets the health check.
    Healthcheck(HealthcheckInstruction),
    /// Declares ports that the container listens on.
    Expose(Vec<String>),
    /// Declares paths of volumes.
    Volume(Vec<String>),
    /// Sets the user for later instructions and the container.
    User(String),
    /// Sets the working directory for later instructions and the container.
    Workdir(String),
    /// Sets the signal that stops the container.
    StopSignal(String),
    /// Sets the author. Deprecated form of a label.
    Maintainer(String),
    /// Adds an instruction that runs when another image is built from this image.
    Onbuild(String),
}

/// Command in exec or shell form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Program and arguments.
    Exec(Vec<String>),
    /// Command line for a shell.
    Shell(String),
}

/// Arguments of `RUN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunInstruction {
    /// Command without its heredocs.
    pub command: Command,
    /// Heredocs of the command.
    pub heredocs: Vec<Heredoc>,
    /// Values of `--mount` as written.
    pub mounts: Vec<String>,
    /// Value of `--network`.
    pub network: super::RunNetwork,
}

/// Arguments of `COPY` and `ADD`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyInstruction {
    /// Files to copy.
    pub sources: Vec<CopyInstructionSource>,
    /// Destination path.
    pub destination: String,
    /// Stage or image to copy from. The default is the context.
    pub from: Option<String>,
    /// New owner.
    pub chown: Option<String>,
    /// New permission bits.
    pub chmod: Option<String>,
    /// Create a layer that does not depend on earlier layers.
    pub link: bool,
    /// Patterns of excluded files.
    pub exclude: Vec<String>,
    /// Keep the parent directories of the sources.
    pub parents: bool,
    /// Expected digest of a downloaded file, or commit ID of a Git repository.
    pub checksum: Option<String>,
    /// Copy the directory `.git` of Git repositories, too.
    pub keep_git_dir: bool,
    /// Value of `--unpack`. By default, `ADD` unpacks local archives, but not downloaded ones.
    pub unpack: Option<bool>,
}

/// Source of a [`CopyInstruction`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyInstructionSource {
    /// Path, pattern or URL.
    Path(String),
    /// Heredoc in the Dockerfile.
    Heredoc(Heredoc),
}

/// Arguments of `HEALTHCHECK`. Durations are in nanoseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthcheckInstruction {
    /// Command of the check.
    pub test: HealthTest,
    /// Interval between checks.
    pub interval: Option<u64>,
    /// Longest duration of a check.
    pub timeout: Option<u64>,
    /// Time after the start in which failures are ignored.
    pub start_period: Option<u64>,
    /// Interval between checks during the start period.
    pub start_interval: Option<u64>,
    /// Number of consecutive failures after which the container is unhealthy.
    pub retries: Option<u64>,
}

/// Command of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthTest {
    /// No check, not even the check of the base image.
    None,
    /// Run a command.
    Command(Command),
}

/// Durations in the format of Go.
pub mod durations {
    /// Parses a duration such as `1m30s`, and returns nanoseconds. Returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<u64> {
        let mut rest = text.strip_prefix('+').unwrap_or(text);
        if rest == "0" {
            return Some(0);
        }
        if rest.is_empty() {
            return None;
        }
        let mut total: f64 = 0.0;
        // Each round reads a number and its unit: `1m30s` is split into `1`, `m` and the rest `30s`.
        while !rest.is_empty() {
            let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
            let (number, after_number) = rest.split_at(number_end);
            let unit_end =
                after_number.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after_number.len());
            let (unit, after_unit) = after_number.split_at(unit_end);
            let scale = match unit {
                "ns" => 1.0,
                "us" | "µs" => 1e3,
                "ms" => 1e6,
                "s" => 1e9,
                "m" => 60e9,
                "h" => 3600e9,
                _ => return None,
            };
            total += number.parse::<f64>().ok()? * scale;
            rest = after_unit;
        }
        // Go stores a duration as a signed 64-bit number, which is at most 9.2e18.
        (total < 9e18).then_some(total as u64)
    }
}
