//! Tests of the commands that work on the store of a running registry: `gc` for the cache, and `untagged`.

use std::time::{Duration, Instant};

use reqwest::StatusCode;

use super::upstream::Upstream;
use super::{REPOSITORY, pull, request, start_cache};
use crate::support::{DEADLINE, Registry, command};

/// Runs `wharf-registry` on the store of a registry, and returns its output.
async fn run(registry: &Registry, args: &[&str]) -> String {
    let mut command = command();
    command.args(args).arg("--data-dir").arg(registry.dir.path());
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn an_option_shortens_the_time_for_which_copies_are_kept() {
    let upstream = Upstream::start().await;
    let image = upstream.publish(REPOSITORY, "latest", 1);
    let registry = start_cache(&upstream).await;
    pull(&registry, &upstream, "latest", &image).await;
    // From now on, only copies in the cache can be read.
    upstream.fail_with(Some(StatusCode::SERVICE_UNAVAILABLE));
    run(&registry, &["gc", "--grace", "0s"]).await;
    assert_eq!(request(&registry, &upstream, "manifests/latest").await.status(), StatusCode::OK);

    // The time of the last use is stored in whole seconds.
    let deadline = Instant::now() + DEADLINE;
    while run(&registry, &["gc", "--grace", "0s", "--cache-ttl", "0s"])
        .await
        .starts_with("deleted: 0 objects")
    {
        assert!(Instant::now() < deadline, "the copy is not deleted");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(request(&registry, &upstream, "manifests/latest").await.status(), StatusCode::BAD_GATEWAY);
}

#[tokio::test]
async fn an_image_that_has_lost_its_tag_is_listed() {
    let registry = Registry::start().await;
    let (_, replaced) = registry.push_image("app", "latest", 1).await;
    registry.push_image("app", "latest", 2).await;
    let listed = run(&registry, &["untagged", "app"]).await;
    assert!(listed.starts_with(&replaced) && listed.lines().count() == 1, "{listed}");
}
