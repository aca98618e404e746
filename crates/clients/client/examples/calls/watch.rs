//! Waits until a service runs a number of tasks.

use futures::TryStreamExt;
use std::pin::pin;
use wharf_client::{
    Client, Result,
    objects::list_request,
    v1::{GetRequest, Kind, object::Object},
    watch::{Update, Watch},
};

pub async fn wait_for_replicas(client: &Client, name: &str, replicas: u32) -> Result<()> {
    let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
    let mut updates = pin!(Watch::new(client, request).updates());
    while let Some(update) = updates.try_next().await? {
        if let Update::Set(changed) = update
            && let Some(Object::Service(service)) = changed.object
            && service.running == replicas
        {
            break;
        }
    }
    Ok(())
}
