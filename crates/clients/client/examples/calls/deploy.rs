//! Deploys the stack `demo` from a text, and waits until its task runs.

use std::{collections::BTreeMap, time::Duration};
use wharf_client::{
    Client,
    apply::{ApplyError, Stack},
};

const COMPOSE: &str = "services: {app: {image: '${IMAGE}', command: [sleep, '3600'], init: true}}";

pub async fn deploy_demo(client: &Client, image: String) -> Result<(), ApplyError> {
    let variables = BTreeMap::from([("IMAGE".to_owned(), image)]);
    let stack = Stack::parse("demo", COMPOSE, variables)?;
    client.deploy(stack, Duration::from_secs(120), |step| println!("{step:?}")).await
}
