//! Removes an object of any kind.

use crate::{
    client::{Client, request_id},
    failure::{Failure, Result},
    output::print_line,
};
use wharf_proto::kinds::{Description, Removal};

/// Removes an object with the call of its kind, and says so.
///
/// # Errors
/// If the cluster rejects the removal.
pub async fn remove_object(client: &Client, kind: &Description, name: &str) -> Result<()> {
    request_removal(client, kind, name).await?;
    print_line(&format!("{} {name} removed", kind.name))
}

/// Removes an object, and prints nothing.
pub async fn request_removal(client: &Client, kind: &Description, name: &str) -> Result<()> {
    let call = kind.remove.ok_or_else(|| Failure::usage(format!("{} cannot be removed", kind.plural)))?;
    client.write(Removal { request_id: request_id(), name: name.to_owned() }, call).await?;
    Ok(())
}
