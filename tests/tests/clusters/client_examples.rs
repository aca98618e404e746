//! Runs the examples in the documentation of `wharf-client`, on the cluster of a test in `client.rs`.

#[path = "../../../crates/clients/client/examples/calls/connect.rs"]
mod connect;
#[path = "../../../crates/clients/client/examples/calls/deploy.rs"]
mod deploy;
#[path = "../../../crates/clients/client/examples/calls/errors.rs"]
mod errors;
#[path = "../../../crates/clients/client/examples/calls/exec.rs"]
mod exec;
#[path = "../../../crates/clients/client/examples/calls/list.rs"]
mod list;
#[path = "../../../crates/clients/client/examples/calls/watch.rs"]
mod watch;
#[path = "../../../crates/clients/client/examples/calls/write.rs"]
mod write;

use std::{error::Error, path::PathBuf, time::Duration};
use tokio::time::timeout;
use wharf_tests::Cluster;

pub(crate) fn check_examples(cluster: &Cluster, image: &str) {
    let examples = run_examples(cluster.path("client").into(), image.to_owned());
    let thread = cluster.client_host().spawn(async { examples.await.expect("the examples succeed") });
    thread.join().expect("the examples have the expected effects");
}

async fn run_examples(config: PathBuf, image: String) -> Result<(), Box<dyn Error>> {
    let client = connect::connect(config)?;
    assert!(!errors::has_service(&client, "demo/app").await?);
    deploy::deploy_demo(&client, image).await?;
    assert!(errors::has_service(&client, "demo/app").await?);

    write::scale(&client, "demo/app", 2).await?;
    timeout(Duration::from_secs(120), watch::wait_for_replicas(&client, "demo/app", 2)).await??;
    let tasks = list::list_tasks(&client, "demo").await?;
    assert_eq!(tasks.len(), 2, "{tasks:?}");

    let command = ["sh", "-c", "echo hello"].map(String::from).into();
    let output = exec::read_output(&client, &tasks[1].id, command).await?;
    assert_eq!(output, b"hello\n");
    Ok(())
}
