//! `wharf stats`, with a fake controller that sends the tasks and samples in `script`.

use crate::support::{Cluster, service, task};
use std::time::Duration;
use tokio_stream::StreamExt;
use wharf_proto::v1::Usage;

/// Returns the first two samples of a task's usage, each after a delay.
fn usages(delay: Duration) -> std::pin::Pin<Box<dyn tokio_stream::Stream<Item = Usage> + Send>> {
    let usage_at =
        |seconds: u64| Usage { at: seconds * 1_000_000_000, cpu: seconds * 500_000_000, ..Usage::default() };
    Box::pin(tokio_stream::iter([usage_at(1), usage_at(2)]).then(move |usage| async move {
        tokio::time::sleep(delay).await;
        usage
    }))
}

#[test]
fn no_stream_prints_one_table_with_every_task() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 2, 2),
        task("shop/web.1", "t1", "running", ""),
        task("shop/web.2", "t2", "running", ""),
    ]);
    let expected = "\
TASK        CPU    MEMORY  LIMIT  PIDS
shop/web.1  50.0%  0B      -      0
shop/web.2  50.0%  0B      -      0
";
    for target in ["shop", "web"] {
        let mut usages_by_task = cluster.script.usages.lock().unwrap();
        usages_by_task.insert("shop/web.1".to_owned(), usages(Duration::ZERO));
        // The second sample of this task arrives after 1.4 s. Without `--no-stream`, the table is refreshed
        // every second.
        usages_by_task.insert("shop/web.2".to_owned(), usages(Duration::from_millis(700)));
        drop(usages_by_task);
        assert_eq!(cluster.run(&["stats", "--no-stream", target]).expect_success(), expected);
    }
}
