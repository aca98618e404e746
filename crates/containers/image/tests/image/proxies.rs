//! HTTP proxies from environment variables such as `HTTP_PROXY`.

use std::process::Command;

use wharf_image::RegistryOptions;
use wharf_image::registry::RegistryClient;

use crate::support::{Archive, Registry, TestImage};

/// Environment variable with the address of the registry, which is only set in the second process.
const REGISTRY_VARIABLE: &str = "WHARF_TEST_REGISTRY";

#[tokio::test(flavor = "multi_thread")]
async fn loopback_registries_are_accessed_without_a_proxy() {
    // This is the second process, which the test starts below.
    if let Ok(address) = std::env::var(REGISTRY_VARIABLE) {
        let client = RegistryClient::new(RegistryOptions { attempts: 1, ..RegistryOptions::default() });
        client.resolve(&format!("{address}/app:v1").parse().unwrap(), None).await.unwrap();
        return;
    }
    let registry = Registry::start().await;
    TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "v1");
    // This server has no images, so a request that it receives fails.
    let proxy = Registry::start().await;
    let url = format!("http://{}", proxy.address);
    // The environment of this process is shared by all tests, so another process runs this test again.
    let mut second_process = Command::new(std::env::current_exe().unwrap());
    second_process.args(["--exact", "proxies::loopback_registries_are_accessed_without_a_proxy"]);
    second_process
        .env(REGISTRY_VARIABLE, registry.address.to_string())
        .env_remove("NO_PROXY")
        .env_remove("no_proxy");
    for variable in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
        second_process.env(variable, &url).env(variable.to_lowercase(), &url);
    }
    let output = tokio::task::spawn_blocking(move || second_process.output().unwrap()).await.unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    assert!(!registry.take_requests().is_empty());
    assert!(proxy.take_requests().is_empty());
}
