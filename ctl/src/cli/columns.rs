//! Options that all lists share, such as `-o` and `--sort-by`, in the notation of kubectl.

use super::Format;
use clap::{
    Arg, Args, ValueEnum,
    builder::{EnumValueParser, PossibleValue, StringValueParser, TypedValueParser},
};
use serde_json::Value;
use std::{ffi::OsStr, str::FromStr};

const CUSTOM_COLUMNS: &str = "custom-columns=";

// A doc comment here would become the help of the commands that flatten this.
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Output format, or custom-columns=HEADER:PATH,... with paths into the JSON
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = OutputParser)]
    pub output: ListOutput,
    /// Sort by the value at this path into the JSON, such as .name
    #[arg(long, value_name = "PATH")]
    pub sort_by: Option<FieldPath>,
    /// Print tables without headers and totals
    #[arg(long)]
    pub no_headers: bool,
}

impl From<Format> for ListArgs {
    fn from(format: Format) -> Self {
        ListArgs { output: format.into(), sort_by: None, no_headers: false }
    }
}

impl ListArgs {
    /// Returns whether the chosen columns or the order need this field of the items.
    pub fn needs_field(&self, field: &str) -> bool {
        let mut paths = self.output.columns.iter().map(|column| &column.path).chain(&self.sort_by);
        paths.any(|path| path.starts_with(field))
    }

    /// Returns the format whose details have to be fetched. The order may depend on details that are not
    /// shown.
    pub fn find_needed_format(&self) -> Format {
        match self.output.format {
            Format::Table if self.sort_by.is_some() => Format::Wide,
            Format::Name if self.sort_by.is_some() => Format::Json,
            format => format,
        }
    }
}

/// Path to values in the JSON of an object, such as `.addresses[*].address`.
#[derive(Clone, Debug)]
pub struct FieldPath {
    /// JSON pointers (RFC 6901). Each but the last leads to a list, to whose items the next one applies.
    pointers: Vec<String>,
}

/// Text that is not a valid path or list of columns.
#[derive(Debug)]
pub enum ColumnError {
    Path(String),
    Column(String),
}

impl std::fmt::Display for ColumnError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ColumnError::Path(text) => write!(
                formatter,
                "{text:?} is not a path such as .name, .ports[0].target or .ports[*].target; -o json shows the \
                 fields"
            ),
            ColumnError::Column(text) => write!(formatter, "{text:?} is not a column such as NAME:.name"),
        }
    }
}

impl std::error::Error for ColumnError {}

impl FromStr for FieldPath {
    type Err = ColumnError;

    fn from_str(text: &str) -> Result<Self, ColumnError> {
        let path = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        let path = if path.starts_with('.') { path.to_owned() } else { format!(".{path}") };
        let pointers = path.split("[*]").map(convert_to_pointer).collect::<Option<Vec<_>>>();
        Ok(FieldPath { pointers: pointers.ok_or_else(|| ColumnError::Path(text.to_owned()))? })
    }
}

/// Converts `.a\.b[0].c` to `/a.b/0/c`. Returns `None` for other syntax of JSONPath, such as filters.
fn convert_to_pointer(path: &str) -> Option<String> {
    // No argument of a program contains a zero byte, so one can stand for an escaped dot.
    let path = path.replace('~', "~0").replace('/', "~1").replace("\\.", "\0").replace('[', ".[");
    let mut steps = path.split('.');
    if steps.next() != Some("") {
        return None;
    }
    let convert = |step: &str| match step.strip_prefix('[') {
        Some(index) => Some(format!("/{}", index.strip_suffix(']')?.parse::<usize>().ok()?)),
        None if step.is_empty() || step.contains([']', '*', '$', '{', '}']) => None,
        None => Some(format!("/{}", step.replace('\0', "."))),
    };
    steps.map(convert).collect()
}

impl FieldPath {
    /// Returns the values at this path, except for `null`.
    pub fn select<'a>(&self, document: &'a Value) -> Vec<&'a Value> {
        let mut values = vec![document];
        for (number, pointer) in self.pointers.iter().enumerate() {
            if number > 0 {
                values = values.into_iter().filter_map(Value::as_array).flatten().collect();
            }
            values = values.into_iter().filter_map(|value| value.pointer(pointer)).collect();
        }
        values.retain(|value| !value.is_null());
        values
    }

    /// Returns whether the path begins with this field of the object.
    fn starts_with(&self, field: &str) -> bool {
        self.pointers.first().is_some_and(|pointer| pointer.split('/').nth(1) == Some(field))
    }
}

/// Column that the user has chosen.
#[derive(Clone, Debug)]
pub struct Column {
    pub header: String,
    pub path: FieldPath,
}

/// Output format of a list, with its chosen columns.
#[derive(Clone, Debug)]
pub struct ListOutput {
    /// `Json` if there are `columns`, because they show the values of that format.
    pub format: Format,
    /// Empty unless the user has chosen columns.
    pub columns: Vec<Column>,
}

impl From<Format> for ListOutput {
    fn from(format: Format) -> Self {
        ListOutput { format, columns: Vec::new() }
    }
}

fn parse_columns(text: &str) -> Result<ListOutput, ColumnError> {
    let parse = |column: &str| match column.split_once(':') {
        Some((header, path)) if !header.is_empty() => {
            path.parse::<FieldPath>().map(|path| Column { header: header.to_owned(), path })
        }
        _ => Err(ColumnError::Column(column.to_owned())),
    };
    let columns = text.split(',').map(parse).collect::<Result<_, _>>()?;
    Ok(ListOutput { format: Format::Json, columns })
}

/// Parser of a [`ListOutput`]. Help and completion know the fixed formats through it.
#[derive(Clone)]
struct OutputParser;

impl TypedValueParser for OutputParser {
    type Value = ListOutput;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<ListOutput, clap::Error> {
        match value.to_str().and_then(|text| text.strip_prefix(CUSTOM_COLUMNS)) {
            Some(columns) => StringValueParser::new().try_map(|text: String| parse_columns(&text)).parse_ref(
                command,
                argument,
                OsStr::new(columns),
            ),
            None => {
                EnumValueParser::<Format>::new().parse_ref(command, argument, value).map(ListOutput::from)
            }
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(Format::value_variants().iter().filter_map(ValueEnum::to_possible_value)))
    }
}
