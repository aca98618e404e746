//! Runs the programs of iptables. Its two backends have separate rules, and a machine can use both at once.

use std::fmt;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use crate::network::filter::run_with_input;

/// Longest wait for another program to release the lock of the legacy backend, in seconds.
const LOCK_TIMEOUT: &str = "2";

/// Part of the kernel that stores the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    Nftables,
    Legacy,
}

/// The table `filter` of one backend and address family.
#[derive(Debug, Clone, Copy)]
pub(super) struct Iptables {
    pub(super) backend: Backend,
    pub(super) ipv6: bool,
}

impl Iptables {
    pub(super) const ALL: [Iptables; 4] = [
        Iptables { backend: Backend::Nftables, ipv6: false },
        Iptables { backend: Backend::Nftables, ipv6: true },
        Iptables { backend: Backend::Legacy, ipv6: false },
        Iptables { backend: Backend::Legacy, ipv6: true },
    ];

    /// Returns the name that the table has in `nft`, unless its backend is the legacy one.
    pub(super) fn table(self) -> &'static str {
        if self.ipv6 { "ip6 filter" } else { "ip filter" }
    }

    /// Returns the program that changes this table. The name without a suffix is preferred, because
    /// distributions with a single backend may have no other.
    pub(super) async fn find_program(self) -> Result<Program> {
        let name = if self.ipv6 { "ip6tables" } else { "iptables" };
        let uses_nftables = run_program(name, &["--version"], "").await?.contains("nf_tables");
        Ok(Program(match (self.backend, uses_nftables) {
            (Backend::Nftables, false) => format!("{name}-nft"),
            (Backend::Legacy, true) => format!("{name}-legacy"),
            _ => name.to_owned(),
        }))
    }
}

/// Name of a program such as `iptables` or `ip6tables-legacy`.
#[derive(Debug)]
pub(super) struct Program(String);

impl Program {
    pub(super) async fn list(&self) -> Result<String> {
        run_program(&self.0, &["-w", LOCK_TIMEOUT, "-S"], "").await
    }

    /// Applies changes in one transaction and leaves all other rules alone.
    pub(super) async fn apply(&self, commands: &str) -> Result<()> {
        let restore = format!("{self}-restore");
        let input = format!("*filter\n{commands}COMMIT\n");
        run_program(&restore, &["-w", LOCK_TIMEOUT, "--noflush"], &input).await.map(drop)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

async fn run_program(program: &str, args: &[&str], input: &str) -> Result<String> {
    let output = run_with_input(Command::new(program).args(args), input)
        .await
        .with_context(|| format!("cannot run {program}; install the package iptables"))?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {}", message.trim().replace('\n', " "));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
