//! Prints objects and other values as tables, JSON, YAML or names.

mod columns;
mod jobs;
mod rows;

pub use columns::{print_columns, print_items, serialize_item, sort_items};
pub use jobs::{describe_next_run, describe_schedule, find_job_result, job_table, run_table};
pub use rows::{fit_rows, format_value, object_table};
pub use wharf_ctl_base::output::*;
pub use wharf_proto::display::{format_bytes, format_cpus, service_image, strip_digest};

use crate::{
    cli::{Column, ComposeFileArgs, Format, ListArgs, ListOutput},
    failure::{Failure, Result},
};
use serde::Serialize;
use std::{
    borrow::Cow,
    io::{Write, stdout},
    path::PathBuf,
};
use wharf_proto::{
    display::task_state,
    v1::{Object, VolumeSpec, object},
};

/// Remembers how this process has chosen its project. Without these options, `wharf apply` could change
/// another stack.
pub fn set_advice_project(files: &ComposeFileArgs) {
    let format_path = |path: &PathBuf| path.to_string_lossy().into_owned();
    let options = (files.project_name.iter().map(|name| ("-p", name.clone())))
        .chain(files.compose_files.iter().map(|path| ("-f", format_path(path))))
        .chain(files.env_files.iter().map(|path| ("--env-file", format_path(path))))
        .chain(files.project_directory.iter().map(|path| ("--project-directory", format_path(path))))
        .chain(files.profiles.iter().map(|name| ("--profile", name.clone())));
    set_project_options(options.flat_map(|(option, value)| [option.to_owned(), value]).collect());
}

/// Converts an object to JSON.
///
/// # Errors
/// If it cannot be serialised.
pub fn to_json(object: &Object) -> Result<serde_json::Value> {
    serialize_item(&to_message(object))
}

/// Object as it is printed in JSON and YAML.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    message: Cow<'a, object::Object>,
    /// Last reported state of a task whose state is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    reported_state: Option<&'a str>,
}

/// Returns the message of an object for JSON and YAML. Passwords in the options of volumes are masked, and a
/// task that is out of reach has the same state as in tables.
fn to_message(object: &Object) -> Option<Document<'_>> {
    if let Some(object::Object::Task(task)) = &object.object
        && task.is_out_of_reach()
    {
        let mut shown = task.clone();
        shown.state = task_state(task);
        let message = Cow::Owned(object::Object::Task(shown));
        return Some(Document { message, reported_state: Some(&task.state) });
    }
    let mut message = Cow::Borrowed(object.object.as_ref()?);
    // `to_mut` clones the message, so it is only called for the kinds that can have passwords.
    if matches!(*message, object::Object::Stack(_) | object::Object::Volume(_)) {
        match message.to_mut() {
            object::Object::Stack(stack) => stack.volumes.values_mut().for_each(VolumeSpec::mask_passwords),
            object::Object::Volume(volume) => {
                if let Some(spec) = &mut volume.spec {
                    spec.mask_passwords();
                }
            }
            _ => {}
        }
    }
    Some(Document { message, reported_state: None })
}

/// Returns the name of an object. Events have their sequence number instead.
pub fn object_name(object: &Object) -> String {
    if matches!(object.object, Some(object::Object::Event(_))) { object.key() } else { object.name() }
}

/// Prints a list of objects.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_objects(objects: &[Object], format: Format) -> Result<()> {
    let mut out = stdout().lock();
    match format {
        Format::Table | Format::Wide => {
            write!(out, "{}", object_table(objects, format == Format::Wide).render())?;
        }
        Format::Json | Format::Yaml => {
            print_value(&objects.iter().filter_map(to_message).collect::<Vec<_>>(), format)?;
        }
        Format::Name => {
            for object in objects {
                print_name(&object_name(object))?;
            }
        }
    }
    Ok(())
}

/// Prints a value as YAML, or as JSON in all other formats.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_value(value: &impl Serialize, format: Format) -> Result<()> {
    let text = if format == Format::Yaml {
        serde_saphyr::to_string(value).map_err(|error| Failure::failed(error.to_string()))?
    } else {
        serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?
    };
    print_exact(text.trim_end())
}

/// Prints a list as a document, as names, or as a table. `create_row` returns the cells of an item, and its
/// name is the first.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_list<T: Serialize>(
    items: &[T],
    args: &ListArgs,
    headers: &[&str],
    create_row: impl Fn(&T) -> Vec<String>,
) -> Result<()> {
    print_items(Vec::from_iter(items), args, serialize_item, |items, format| match format {
        Format::Json | Format::Yaml => print_value(&items, format),
        Format::Name => items
            .into_iter()
            .flat_map(|item| create_row(item).into_iter().take(1))
            .try_for_each(|name| print_name(&name)),
        Format::Table | Format::Wide => {
            let mut table = Table::new(headers);
            for item in items {
                table.add_row(create_row(item));
            }
            // Without headers, an empty list has no line.
            match table.render().trim_end() {
                "" => Ok(()),
                text => print_line(text),
            }
        }
    })
}

/// Printer for objects that arrive over time: aligned table rows, one JSON document per line, YAML documents
/// or names.
pub struct ObjectPrinter {
    format: Format,
    /// Columns that replace those of the kind; empty if the user has chosen none.
    columns: Vec<Column>,
    /// Layout of the printed table; `None` before its first row.
    layout: Option<Layout>,
}

impl ObjectPrinter {
    pub fn new(output: impl Into<ListOutput>) -> Self {
        let ListOutput { format, columns } = output.into();
        ObjectPrinter {
            format: if columns.is_empty() { format } else { Format::Table },
            columns,
            layout: None,
        }
    }

    /// Prints the initial objects, with the headers of the table.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn print_list(&mut self, objects: &[Object]) -> Result<()> {
        if !matches!(self.format, Format::Table | Format::Wide) {
            return objects.iter().try_for_each(|object| self.print_change(object));
        }
        if objects.is_empty() {
            return Ok(());
        }
        self.layout = None;
        self.print_rows(objects)
    }

    fn print_rows(&mut self, objects: &[Object]) -> Result<()> {
        let table = if self.columns.is_empty() {
            rows::row_table(rows::list_rows(objects), self.format == Format::Wide)
        } else {
            columns::create_table(objects, &self.columns, to_json)?
        };
        Ok(write!(stdout().lock(), "{}", table.render_after(&mut self.layout))?)
    }

    /// Prints a new or changed object.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn print_change(&mut self, object: &Object) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => self.print_rows(std::slice::from_ref(object)),
            Format::Json | Format::Yaml => self.print_document(&to_message(object)),
            Format::Name => print_name(&object_name(object)),
        }
    }

    fn print_document(&self, value: &impl Serialize) -> Result<()> {
        if self.format == Format::Json {
            return print_json_line(value);
        }
        print_line("---")?;
        print_value(value, Format::Yaml)
    }

    /// Prints that an object has left the list. `cause` follows its name in a table. A list of names has no
    /// way to say it.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn print_removal(&mut self, object: &Object, cause: &str) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => print_sentence(&format!("{} {cause}", object_name(object))),
            Format::Json | Format::Yaml => {
                let mut document = to_json(object)?;
                if let Some(fields) = document.as_object_mut() {
                    fields.insert("removed".to_owned(), true.into());
                }
                self.print_document(&document)
            }
            Format::Name => Ok(()),
        }
    }
}
