//! Lists the objects of one kind, for the subcommands `ls`.

use crate::{
    cli::{Format, ListArgs},
    client::Client,
    failure::Result,
    names::{self, ResolvedName},
    output,
};
use wharf_proto::v1::{GetRequest, Kind, Object};

/// Returns the full name of an object, such as `shop/web`. Ids remain unchanged.
///
/// # Errors
/// If the name is ambiguous.
pub(crate) async fn full_name(client: &Client, kind: Kind, name: &str) -> Result<String> {
    match kind {
        Kind::Service | Kind::Task => match names::resolve(client, &[name.to_owned()]).await?.pop() {
            Some(ResolvedName::Service(name) | ResolvedName::Task(name)) => Ok(name),
            _ => Ok(name.to_owned()),
        },
        _ => Ok(name.to_owned()),
    }
}

/// Requests and prints objects.
///
/// # Errors
/// If the request fails.
pub(crate) async fn list(client: &Client, request: &GetRequest, args: &ListArgs) -> Result<()> {
    print_chosen(client.get(request).await?, args)
}

/// Prints objects with the chosen order and columns.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) fn print_chosen(objects: Vec<Object>, args: &ListArgs) -> Result<()> {
    output::print_items(objects, args, output::to_json, |objects, format| print_list(&objects, format))
}

/// Prints objects. For an empty table, prints a message to standard error.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_list(objects: &[Object], format: Format) -> Result<()> {
    if objects.is_empty() && matches!(format, Format::Table | Format::Wide) {
        eprintln!("no objects found");
    }
    output::print_objects(objects, format)
}
