//! Runs `wharf`, and requests the console as a browser does.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use wharf_tests::{Process, program_directory};

use crate::controllers::{Controllers, retry_until_ok};

/// The command `wharf` with an admin's context.
pub struct Wharf {
    directory: PathBuf,
    addresses: Vec<String>,
}

impl Wharf {
    /// Adds the context of the cluster to a configuration of its own.
    pub async fn configure(controllers: &Controllers) -> anyhow::Result<Self> {
        let wharf = Wharf {
            directory: controllers.directory().to_owned(),
            addresses: controllers.addresses().to_vec(),
        };
        wharf.run(&["context", "add", "admin.json", "--use"]).await?;
        Ok(wharf)
    }

    fn create_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(program_directory().join("wharf"));
        command.args(args).current_dir(&self.directory).stdin(Stdio::null());
        command
            .env("WHARF_CONFIG_DIR", self.directory.join("client"))
            .env("WHARF_CONTROLLERS", self.addresses.join(","));
        command
    }

    /// Runs a command that must succeed, and returns its time.
    pub async fn run(&self, args: &[&str]) -> anyhow::Result<Duration> {
        let started = Instant::now();
        read_output(self.create_command(args)).await.with_context(|| format!("wharf {}", args.join(" ")))?;
        Ok(started.elapsed())
    }

    /// Returns the settings of a service in a Compose file, followed by `others`. Nothing pulls its image.
    pub fn describe_service(&self, others: &str) -> String {
        format!("{{image: '{}/idle:1', {others}}}", self.addresses[0])
    }

    /// Plans and applies a Compose file, without waiting for its tasks.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        std::fs::write(self.directory.join("stack.yaml"), yaml).context("cannot write a Compose file")?;
        let args =
            ["apply", "--yes", "--detach", "--resolve-image=never", "--timeout=10m", "-f", "stack.yaml"];
        self.run(&args).await.map(drop)
    }

    /// Logs in to the console, and returns the time until its first page has arrived.
    pub async fn load_console(&self) -> anyhow::Result<Duration> {
        let log = tempfile::NamedTempFile::new_in(&self.directory).context("cannot create a file")?;
        let console = Process::spawn(self.create_command(&["console", "--no-browser"]), log.path());
        let link = retry_until_ok("the link of the console", async || {
            let output = console.output();
            let link =
                output.split_inclusive('\n').find(|line| line.starts_with("http://") && line.ends_with('\n'));
            link.map(|link| link.trim().to_owned()).with_context(|| output.clone())
        })
        .await?;
        let mut curl = Command::new("curl");
        let started = Instant::now();
        // The empty name of a file makes curl keep cookies.
        curl.args(["--silent", "--show-error", "--location", "--noproxy", "*", "--cookie", "", &link]);
        let page = read_output(curl).await?;
        ensure!(page.contains("Tasks running"), "the console shows another page: {page}");
        Ok(started.elapsed())
    }
}

async fn read_output(command: Command) -> anyhow::Result<String> {
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
