//! Tells a missing service from other failures.

use wharf_client::{
    Client, ErrorKind, Result,
    objects::list_request,
    v1::{GetRequest, Kind},
};

pub async fn has_service(client: &Client, name: &str) -> Result<bool> {
    let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
    match client.get(&request).await {
        Ok(objects) => Ok(!objects.is_empty()),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
