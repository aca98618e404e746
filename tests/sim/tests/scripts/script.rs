//! The syntax of scripts. Each step is one line of words, which are quoted as in a shell.

use crate::registry::Image;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use std::{path::PathBuf, time::Duration};

/// Indentation of the lines that belong to the step `file`.
const INDENT: &str = "  ";

/// Mistake in a script.
pub struct Fault {
    pub line: usize,
    pub message: String,
}

/// Line of a script that is not the content of a file.
pub struct Line {
    pub number: usize,
    pub text: String,
    /// `None` for a comment or an empty line.
    pub step: Option<Step>,
}

#[derive(Parser)]
#[command(name = "", no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
pub struct Step {
    #[command(subcommand)]
    pub action: Action,
    /// Lets no time pass after the step.
    #[arg(long, global = true)]
    pub detach: bool,
}

/// `cases/README.md` describes each action.
#[derive(Subcommand)]
pub enum Action {
    Node {
        name: String,
        #[arg(value_parser = parse_pair::<String>)]
        labels: Vec<(String, String)>,
        #[arg(long, value_parser = wharf_units::parse_bytes, default_value = "8g")]
        memory: u64,
        #[arg(long)]
        keeps_points: bool,
    },
    Label {
        node: String,
        #[arg(value_parser = parse_pair::<String>)]
        set: Vec<(String, String)>,
        #[arg(long)]
        remove: Vec<String>,
    },
    Image(Image),
    Cd {
        directory: PathBuf,
    },
    File {
        path: PathBuf,
        #[arg(skip)]
        content: String,
    },
    Edit {
        path: PathBuf,
        old: String,
        new: String,
    },
    Plan(Deployment),
    Apply(Deployment),
    Undo {
        name: String,
        #[arg(long)]
        to: Option<u64>,
        #[arg(long)]
        with_data: bool,
    },
    Scale {
        #[arg(required = true, value_parser = parse_pair::<u32>)]
        replicas: Vec<(String, u32)>,
        #[arg(long)]
        accept_loss: bool,
    },
    Down {
        stack: String,
    },
    RemoveVolume {
        name: String,
    },
    RemoveNode {
        node: String,
    },
    Stop {
        name: String,
    },
    Start {
        name: String,
    },
    Restart {
        #[arg(required = true)]
        services: Vec<String>,
    },
    Follow {
        problem: String,
        #[arg(required = true)]
        start: Vec<String>,
        /// The user's choice for the placeholder `NODE`.
        #[arg(long)]
        node: Option<String>,
    },
    Ended {
        problem: String,
    },
    Write {
        task: String,
        path: PathBuf,
        text: String,
    },
    Read {
        service: String,
        path: PathBuf,
    },
    Drain {
        node: String,
    },
    Cordon {
        node: String,
    },
    Activate {
        node: String,
    },
    Lose {
        node: String,
    },
    Return {
        node: String,
    },
    Unmount {
        node: String,
    },
    Mount {
        node: String,
    },
    UsePath {
        path: String,
        #[arg(long)]
        node: String,
    },
    UpdateImages,
    NewCluster {
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    Wait {
        #[arg(value_parser = wharf_units::parse_duration)]
        duration: Duration,
    },
    Show {
        #[arg(required = true)]
        lists: Vec<List>,
    },
}

/// Options of `plan` and `apply`.
#[derive(Args)]
pub struct Deployment {
    #[arg(short)]
    pub files: Vec<PathBuf>,
    #[arg(short)]
    pub project_name: Option<String>,
    #[arg(long = "profile")]
    pub profiles: Vec<String>,
    #[arg(long, value_parser = ["always"])]
    pub resolve_image: Option<String>,
    #[arg(long)]
    pub show_values: bool,
    #[arg(long)]
    pub accept_loss: bool,
    /// Leaves the plan out of the output.
    #[arg(long)]
    pub quiet: bool,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum List {
    Tasks,
    Volumes,
    Releases,
    Problems,
}

fn parse_pair<T: std::str::FromStr>(text: &str) -> Result<(String, T), &'static str> {
    let (key, value) = text.split_once('=').ok_or("it has no =")?;
    Ok((key.to_owned(), value.parse().map_err(|_| "the part after = is invalid")?))
}

/// Parses a whole script.
pub fn parse(script: &str) -> Result<Vec<Line>, Fault> {
    let mut parser = Step::command();
    let mut lines: Vec<Line> = Vec::new();
    for (text, number) in script.lines().zip(1..) {
        let fail = |message: &str| Fault { line: number, message: message.to_owned() };
        if text.starts_with(char::is_whitespace) {
            let step = lines.last_mut().and_then(|line| line.step.as_mut());
            let (Some(Action::File { content, .. }), Some(rest)) =
                (step.map(|step| &mut step.action), text.strip_prefix(INDENT))
            else {
                return Err(fail("only the lines right after `file` are indented, by two spaces"));
            };
            *content += &format!("{rest}\n");
            continue;
        }
        let mut step = None;
        if !text.is_empty() && !text.starts_with('#') {
            let words = shlex::split(text).ok_or_else(|| fail("a quotation does not end"))?;
            let parsed =
                parser.try_get_matches_from_mut(words).and_then(|found| Step::from_arg_matches(&found));
            step = Some(
                parsed.map_err(|error| fail(error.to_string().trim_start_matches("error: ").trim_end()))?,
            );
        }
        lines.push(Line { number, text: text.to_owned(), step });
    }
    Ok(lines)
}
