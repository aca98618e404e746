//! Tests of the command line: start conditions and error messages.

use reqwest::StatusCode;
use tempfile::TempDir;

use crate::support::{Process, Registry, client, command};

fn start_and_fail(args: &[&str]) -> String {
    let dir = TempDir::new().unwrap();
    let output = command().arg("--data-dir").arg(dir.path()).args(args).output().unwrap();
    assert!(!output.status.success(), "{args:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn plain_http_requires_loopback_or_the_flag() {
    let message = start_and_fail(&["--listen", "0.0.0.0:0"]);
    for option in ["--join", "--tls-cert", "127.0.0.1", "--plain-http"] {
        assert!(message.contains(option), "{message}");
    }
    let dir = TempDir::new().unwrap();
    assert!(Process::start(dir.path(), &["--plain-http"]).terminate());
}

#[test]
fn reports_invalid_arguments() {
    let none =
        start_and_fail(&["--listen", "127.0.0.1:0", "--tls-cert", "/none.pem", "--tls-key", "/none.key"]);
    assert!(none.contains("/none.pem"), "{none}");
    let token =
        start_and_fail(&["--listen", "127.0.0.1:0", "--join", "127.0.0.1:1", "--token", "nonsense-secret"]);
    assert!(token.contains("--token") && !token.contains("nonsense-secret"), "{token}");
    let no_token = start_and_fail(&["--listen", "127.0.0.1:0", "--join", "127.0.0.1:1"]);
    assert!(no_token.contains("wharf token show --role registry"), "{no_token}");
}

#[tokio::test]
async fn locks_its_data_directory_and_stops_on_sigterm() {
    let dir = TempDir::new().unwrap();
    let first = Process::start(dir.path(), &[]);
    let second = command().args(["--listen", "127.0.0.1:0", "--data-dir"]).arg(dir.path()).output().unwrap();
    assert!(!second.status.success());
    let message = String::from_utf8(second.stderr).unwrap();
    assert!(message.contains("in use by another wharf-registry"), "{message}");
    let response = client().get(format!("http://{}/v2/", first.addr)).send().await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert!(first.terminate());
    assert!(Process::start(dir.path(), &[]).terminate());
}

#[tokio::test]
async fn garbage_collection_keeps_the_immutable_tags_of_the_serving_registry() {
    // Pushes go through the library, which uses the same data directory before the program starts.
    let registry = Registry::start().await;
    for (tag, seed) in [("v1", 1), ("v2", 2), ("latest", 3), ("nightly", 4)] {
        registry.push_image("app", tag, seed).await;
    }
    let dir = registry.stop().await;
    // The registry stores this setting, so that other processes on the same data know it.
    let serving = Process::start(dir.path(), &["--immutable-tags", "v*"]);
    let mut gc = command();
    gc.args(["gc", "--retention", "*=1", "--grace", "0s", "--data-dir"]).arg(dir.path());
    let output = gc.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tags = client().get(format!("http://{}/v2/app/tags/list", serving.addr)).send().await.unwrap();
    let tags: serde_json::Value = tags.json().await.unwrap();
    let kept: Vec<&str> = tags["tags"].as_array().unwrap().iter().filter_map(|tag| tag.as_str()).collect();
    assert!(kept.contains(&"v1") && kept.contains(&"v2"), "{kept:?}");
    // The rule keeps at most one of the other two tags.
    assert!(kept.len() < 4, "{kept:?}");
    assert!(serving.terminate());
}
