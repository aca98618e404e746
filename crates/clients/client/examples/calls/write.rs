//! Scales a service. The request id makes retries idempotent.

use wharf_client::{Client, Result, request_id, v1::ScaleServicesRequest};

pub async fn scale(client: &Client, service: &str, replicas: u32) -> Result<()> {
    let request = ScaleServicesRequest {
        request_id: request_id(),
        replicas: [(service.to_owned(), replicas)].into(),
        ..Default::default()
    };
    client.write(request, |mut api, request| async move { api.scale_services(request).await }).await?;
    Ok(())
}
