//! Arguments of `wharf get`, `describe`, `logs`, `status` and `events`.

use super::{Format, ListArgs};
use clap::{
    Args,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use wharf_proto::kinds::{Description, KINDS};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf get tasks -w
  wharf get tasks shop/web --all -o wide
  wharf get services shop/web shop/db -o json
  wharf get tasks -l tier=db --state pending,failed
  wharf get nodes --service shop/web
  wharf get tasks -o custom-columns=NAME:.name,NODE:.node --no-headers
  wharf get services -o wide --sort-by .used.memory")]
pub struct Get {
    /// Kind of objects to list
    #[arg(value_parser = create_kind_parser())]
    pub kind: &'static Description,
    /// Only list these objects; a stack stands for its services or tasks, and a service for its tasks
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub list: ListArgs,
    /// After listing the objects, watch for changes
    #[arg(short, long, conflicts_with = "sort_by")]
    pub watch: bool,
    /// Include tasks that have ended
    #[arg(short, long)]
    pub all: bool,
    /// Only list objects of this stack, or the nodes of its tasks
    #[arg(long)]
    pub stack: Option<String>,
    /// Only list what this service has or uses, or the nodes of its tasks
    #[arg(long)]
    pub service: Option<String>,
    /// Only list objects on this node
    #[arg(long)]
    pub node: Option<String>,
    /// Only list objects with this label, or with this key; repeat it to require several
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = parse_label_filter)]
    pub label: Vec<LabelFilter>,
    /// Only list objects for which the table shows one of these states
    #[arg(long, value_delimiter = ',')]
    pub state: Vec<String>,
    /// Read from any controller; the answer may be stale
    #[arg(long)]
    pub stale: bool,
}

/// Label that listed objects must have.
#[derive(Clone, Debug)]
pub struct LabelFilter {
    pub key: String,
    /// `None` accepts any value.
    pub value: Option<String>,
}

fn parse_label_filter(text: &str) -> Result<LabelFilter, &'static str> {
    let (key, value) = text.split_once('=').map_or((text, None), |(key, value)| (key, Some(value)));
    // These are the operators of kubectl, which would otherwise select nothing without a word.
    if key.is_empty()
        || key.starts_with('!')
        || key.ends_with('!')
        || value.is_some_and(|value| value.starts_with('='))
    {
        return Err("expected KEY=VALUE or KEY; there are no other operators");
    }
    Ok(LabelFilter { key: key.to_owned(), value: value.map(str::to_owned) })
}

fn create_kind_parser() -> impl TypedValueParser<Value = &'static Description> {
    let words =
        KINDS.iter().map(|kind| PossibleValue::new(kind.plural).aliases(kind.aliases.iter().copied()));
    PossibleValuesParser::new(words).try_map(|word| Description::parse(&word).ok_or("unknown kind"))
}

impl Get {
    /// Returns the arguments that list all objects of a kind.
    pub fn all(kind: &'static Description, list: ListArgs) -> Self {
        let names = Vec::new();
        let stack = None;
        let service = None;
        let node = None;
        let (label, state) = (Vec::new(), Vec::new());
        Get { kind, names, list, watch: false, all: false, stack, service, node, label, state, stale: false }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf describe shop/web
  wharf describe task web.3
  wharf describe node a1
  wharf describe network shop_back
  wharf describe volume shop_data")]
pub struct Describe {
    /// Kind and name (or ID) of the object; without a kind, SHOP is a stack, SHOP/WEB a service and
    /// SHOP/WEB.1 a task
    #[arg(required = true, num_args = 1..=2, value_name = "[KIND] NAME")]
    pub words: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf logs shop/web shop/db
  wharf logs -f shop
  wharf logs -f --tail 10 -t shop/web.3
  wharf logs --since 10m web
  wharf logs --grep 7f3a9c shop")]
pub struct Logs {
    /// Stacks, services or tasks [default: the project in this directory]
    #[arg(default_value = super::LOCAL_STACK, hide_default_value = true, value_name = "STACK|SERVICE|TASK")]
    pub targets: Vec<String>,
    /// Follow the log output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show from the end of each task's log, including previous attempts [default: all]
    #[arg(long, short = 'n', value_name = "LINES")]
    pub tail: Option<u64>,
    /// Only show lines since a time (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only show lines until a time or a duration ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only show lines that match a regular expression; the nodes search, and --tail counts the matches
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Also show the logs of removed tasks; --since and --until imply this
    #[arg(short, long)]
    pub all: bool,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
    /// Do not begin each line with the name of its task
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Do not colour the names of the tasks
    #[arg(long)]
    pub no_color: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf status
  wharf status shop -o json
  wharf status -w")]
pub struct Status {
    /// Only show the problems of this stack, and their causes
    pub stack: Option<String>,
    /// Keep running, and print the problems that begin and end
    #[arg(short, long)]
    pub watch: bool,
    /// Output format; wide shows the reasons and remedies of consequences, too
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  wharf events -f --stack shop
  wharf events --since 10m --tail 20 shop/web")]
pub struct Events {
    /// Only show events of these stacks, services, tasks, nodes or other objects, and of the objects that
    /// belong to them
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Watch for new events
    #[arg(short, long)]
    pub follow: bool,
    /// Only show events since a time (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Number of most recent events to show [default: 30 in a table without --since, otherwise all]
    #[arg(long, short = 'n', value_name = "EVENTS")]
    pub tail: Option<usize>,
    /// Only show events with these actions, such as failed,out-of-memory
    #[arg(long, value_name = "ACTION", value_delimiter = ',')]
    pub action: Vec<String>,
    /// Only show events of this stack
    #[arg(long)]
    pub stack: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
}
