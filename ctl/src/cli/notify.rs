//! Arguments of `wharf notify`. A *target* is a notification channel, such as a mail address, a chat or a
//! webhook. A *silence* suppresses notifications about some problems for a time.

use super::ListArgs;
use clap::{Args, Subcommand, ValueEnum};
use std::{path::PathBuf, time::Duration};
use wharf_model::StackPattern;

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Add a target, and send it a test message
    ///
    /// The target gets one message when a problem begins, and one when it ends. Its URL is stored like a
    /// secret.
    #[command(after_help = "\
URLs:
  smtp://USER:PASSWORD@HOST:587/?from=ADDRESS&to=ADDRESS
  slack://hook:A-B-C@webhook
  discord://TOKEN@ID
  telegram://TOKEN@telegram?chats=ID
  teams://?host=ENCODED_URL
  mattermost://HOST/TOKEN
  matrix://:TOKEN@HOST/?rooms=ROOM
  ntfy://USER:PASSWORD@HOST/TOPIC
  gotify://HOST/TOKEN
  pushover://:TOKEN@USER_KEY
  generic://HOST/PATH?signingkey=KEY

Examples:
  wharf notify add ops ntfy://ntfy.example.org/ops
  wharf notify add shop --url-file slack.txt --stack 'shop*' --deployments
  wharf notify add pager - --severity critical < url.txt
  wharf notify add alive https://hc-ping.com/UUID --every 1m")]
    Add(AddTarget),
    /// List targets, and whether they accept their messages
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Send a test message to a target
    #[command(after_help = "\
Example:
  wharf notify test ops")]
    Test {
        /// Name of the target
        name: String,
    },
    /// Remove a target and its waiting messages
    #[command(alias = "remove")]
    #[command(after_help = "\
Example:
  wharf notify rm ops")]
    Rm {
        /// Name of the target
        name: String,
    },
    /// Report no new problems of some kind for a time
    ///
    /// A problem that lasts longer is reported when the silence ends. wharf status still shows it.
    #[command(after_help = "\
Examples:
  wharf notify silence node-lost:a1 --for 2h
  wharf notify silence --stack shop --for 30m
  wharf notify silence --all --for 10m")]
    Silence {
        #[command(flatten)]
        problems: SilencedProblems,
        /// Duration, such as 30m or 2d
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
        duration: Duration,
    },
    /// End a silence
    #[command(after_help = "\
Example:
  wharf notify unsilence --node a1")]
    Unsilence(SilencedProblems),
    /// List silences
    Silences {
        #[command(flatten)]
        list: ListArgs,
    },
}

#[derive(Debug, Args)]
pub struct AddTarget {
    /// Name of the target
    pub name: String,
    /// URL, or - to read it from standard input, which hides it from other users of this machine
    #[arg(required_unless_present = "url_file", conflicts_with = "url_file")]
    pub url: Option<String>,
    /// File with the URL
    #[arg(long, value_name = "FILE")]
    pub url_file: Option<PathBuf>,
    /// Only report these stacks, such as shop or team-a-*, and nothing about the cluster itself
    #[arg(long = "stack", value_name = "PATTERN", value_delimiter = ',')]
    pub stacks: Vec<StackPattern>,
    /// Lowest severity that is reported [default: warning]
    #[arg(long)]
    pub severity: Option<Severity>,
    /// Also report each deployment
    #[arg(long)]
    pub deployments: bool,
    /// Send no messages, but call the URL at this interval while the cluster works
    #[arg(long, value_name = "INTERVAL", value_parser = humantime::parse_duration)]
    #[arg(conflicts_with_all = ["stacks", "severity", "deployments"])]
    pub every: Option<Duration>,
    /// File with the certificate of the server's authority, if the controllers' machines do not trust it
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Replace all settings of an existing target, and keep its waiting messages
    #[arg(long)]
    pub replace: bool,
    /// Store the target without a test message
    #[arg(long)]
    pub no_test: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Severity {
    /// All problems
    Warning,
    /// Only what does not work
    Critical,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct SilencedProblems {
    /// Id of a problem, such as node-lost:a1, or a kind, such as node-lost
    pub problem: Option<String>,
    /// Problems of this stack
    #[arg(long)]
    pub stack: Option<String>,
    /// Problems of this node, and those that they cause
    #[arg(long)]
    pub node: Option<String>,
    /// All problems
    #[arg(long, conflicts_with_all = ["problem", "stack", "node"])]
    pub all: bool,
}
