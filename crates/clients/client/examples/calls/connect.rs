//! Connects with the current context in a configuration directory of `wharf`.

use std::{error::Error, path::PathBuf};
use wharf_client::{Client, contexts::Contexts};

pub fn connect(directory: PathBuf) -> Result<Client, Box<dyn Error>> {
    let contexts = Contexts::in_directory(directory);
    let context = contexts.load(&contexts.select(None)?)?;
    let credentials = context.credentials()?;
    Ok(Client::new(context.addresses, credentials))
}
