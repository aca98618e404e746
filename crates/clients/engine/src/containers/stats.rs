//! `GET /containers/{id}/stats` (`docker stats`): the resources that a container uses, once a second.
//!
//! The container's node sends the samples (`Usage`) while the container runs. Each response also has the CPU
//! values of the previous sample, because clients compute the CPU usage from the difference.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use http::StatusCode;
use serde_json::{Map, Value, json};
use wharf_proto::v1::{CpuDetails, Stats, Usage, interaction::What, server_frame::Frame};

use super::{
    container::{Container, Status},
    lookup,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::{self, Reply},
    session::Session,
    times,
};

/// Interval between the empty samples of a container whose program does not run.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn stats(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    let samples = Samples::open(engine, &container).await?;
    // `stream` is true by default: samples are sent until the client disconnects.
    if call.param("stream").is_none() || call.flag("stream") {
        let stats_stream =
            StatsStream { engine: engine.clone(), container, samples, previous: None, is_idle: false };
        let described = stream::unfold(stats_stream, |mut stats_stream| async move {
            Some((stats_stream.next().await?, stats_stream))
        });
        return Ok(reply::json_stream(described.boxed()));
    }
    let mut usage = None;
    let mut previous = None;
    if let Some(mut samples) = samples {
        usage = samples.next().await?;
        // Clients need two samples to compute the CPU usage. With `one-shot`, they do not want to wait for
        // the second.
        if !call.flag("one-shot")
            && let Some(next) = samples.next().await?
        {
            previous = usage;
            usage = Some(next);
        }
    }
    reply::json(StatusCode::OK, &describe(&container, usage.as_ref(), previous.as_ref()))
}

/// Endless series of samples of a container, across its stops and starts. As in Docker, the samples are empty
/// while the container does not run.
struct StatsStream {
    engine: Arc<Engine>,
    container: Container,
    /// Stream from the node. It is opened again after each empty sample.
    samples: Option<Samples>,
    previous: Option<Usage>,
    /// True if the last sample was empty.
    is_idle: bool,
}

impl StatsStream {
    /// Returns the next sample, or `None` if the container was removed or cannot start again.
    async fn next(&mut self) -> Option<Value> {
        if self.is_idle {
            tokio::time::sleep(IDLE_INTERVAL).await;
            // See whether the container has started again. Errors are ignored, so the samples stay empty
            // while the controllers or the node do not answer.
            if let Ok(found) = lookup::find_task(&self.engine, self.container.task_id()).await {
                let container = found?;
                // Only a standalone container can start again after its exit.
                if !container.is_standalone() && container.status() == Status::Exited {
                    return None;
                }
                self.container = container;
            }
            self.samples = Samples::open(&self.engine, &self.container).await.unwrap_or_default();
        }
        let usage = match &mut self.samples {
            Some(samples) => samples.next().await.unwrap_or_default(),
            None => None,
        };
        self.is_idle = usage.is_none();
        // An empty sample has no predecessor.
        let previous = if self.is_idle { None } else { self.previous.as_ref() };
        let sample = describe(&self.container, usage.as_ref(), previous);
        self.previous = usage;
        Some(sample)
    }
}

/// Samples from the container's node.
struct Samples {
    session: Session,
    /// Memory of the node in bytes.
    node_memory: u64,
}

impl Samples {
    /// Requests samples. Returns `None` if the container's program does not run.
    async fn open(engine: &Engine, container: &Container) -> Result<Option<Self>, ApiError> {
        if !container.status().has_process() {
            return Ok(None);
        }
        let session = engine.interact(&container.task.id, What::Stats(Stats {})).await?;
        Ok(Some(Samples { session, node_memory: lookup::node_memory(engine, container).await? }))
    }

    /// Returns the next sample, or `None` when the container has exited.
    async fn next(&mut self) -> Result<Option<Usage>, ApiError> {
        loop {
            match self.session.next_frame().await? {
                Frame::Usage(mut usage) => {
                    // A container without a limit can use the whole memory.
                    if usage.memory_limit == 0 {
                        usage.memory_limit = self.node_memory;
                    }
                    return Ok(Some(usage));
                }
                Frame::Ended(_) => return Ok(None),
                _ => {}
            }
        }
    }
}

/// Returns a sample. Without `usage`, the container does not run.
fn describe(container: &Container, usage: Option<&Usage>, previous: Option<&Usage>) -> Value {
    let time = |usage: Option<&Usage>| {
        usage.map_or_else(|| times::UNSET.to_owned(), |usage| times::rfc3339_nanos(usage.at))
    };
    let mut sample = json!({
        "name": format!("/{}", container.name()),
        "id": container.id(),
        "read": time(usage),
        "preread": time(previous),
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": describe_cpu(usage),
        "precpu_stats": describe_cpu(previous),
        "memory_stats": usage.map_or_else(|| json!({}), describe_memory),
        "pids_stats": usage.map_or_else(|| json!({}), describe_pids),
        "blkio_stats": describe_block_io(usage),
    });
    if let Some(usage) = usage.filter(|usage| !usage.interfaces.is_empty()) {
        sample["networks"] = describe_networks(usage);
    }
    sample
}

fn describe_cpu(usage: Option<&Usage>) -> Value {
    let total = usage.map_or(0, |usage| usage.cpu);
    // If the node has sent no details, all CPU time is shown as user time.
    let details = usage
        .and_then(|usage| usage.cpu_details)
        .unwrap_or(CpuDetails { user: total, ..CpuDetails::default() });
    let mut cpu = json!({
        "cpu_usage": { "total_usage": total, "usage_in_kernelmode": details.kernel, "usage_in_usermode": details.user },
        "throttling_data": {
            "periods": details.periods,
            "throttled_periods": details.throttled_periods,
            "throttled_time": details.throttled,
        },
    });
    if let Some(usage) = usage {
        cpu["system_cpu_usage"] = json!(usage.system_cpu);
        cpu["online_cpus"] = json!(usage.cpus);
    }
    cpu
}

/// Returns the memory as the kernel counts it, including reclaimable pages. `Usage::memory` excludes them,
/// but clients subtract `inactive_file` themselves, so they are added back here.
fn describe_memory(usage: &Usage) -> Value {
    json!({
        "usage": usage.memory.saturating_add(usage.reclaimable_memory),
        "limit": usage.memory_limit,
        "stats": { "inactive_file": usage.reclaimable_memory },
    })
}

fn describe_pids(usage: &Usage) -> Value {
    let mut pids = json!({ "current": usage.pids });
    if usage.pids_limit > 0 {
        pids["limit"] = json!(usage.pids_limit);
    }
    pids
}

fn describe_block_io(usage: Option<&Usage>) -> Value {
    let entry =
        |operation: &str, bytes: u64| json!({ "major": 0, "minor": 0, "op": operation, "value": bytes });
    json!({
        "io_service_bytes_recursive": usage
            .map(|usage| json!([entry("read", usage.bytes_read), entry("write", usage.bytes_written)])),
        "io_serviced_recursive": null,
        "io_queue_recursive": null,
        "io_service_time_recursive": null,
        "io_wait_time_recursive": null,
        "io_merged_recursive": null,
        "io_time_recursive": null,
        "sectors_recursive": null,
    })
}

fn describe_networks(usage: &Usage) -> Value {
    let interfaces = usage.interfaces.iter().map(|(name, traffic)| {
        let traffic = json!({
            "rx_bytes": traffic.received_bytes,
            "rx_packets": traffic.received_packets,
            "rx_errors": traffic.received_errors,
            "rx_dropped": traffic.received_dropped,
            "tx_bytes": traffic.sent_bytes,
            "tx_packets": traffic.sent_packets,
            "tx_errors": traffic.sent_errors,
            "tx_dropped": traffic.sent_dropped,
        });
        (name.clone(), traffic)
    });
    Value::Object(interfaces.collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::container::tests::container;
    use std::collections::BTreeMap;
    use wharf_proto::v1::InterfaceUsage;

    #[test]
    fn a_sample_has_the_fields_from_which_clients_compute() {
        let traffic = InterfaceUsage { received_bytes: 9, ..InterfaceUsage::default() };
        let usage = Usage {
            cpu: 50,
            system_cpu: 400,
            cpus: 4,
            memory: 100,
            reclaimable_memory: 20,
            bytes_read: 5,
            interfaces: BTreeMap::from([("eth0".to_owned(), traffic)]),
            ..Usage::default()
        };
        let sample = describe(&container("web", "running"), Some(&usage), None);
        assert_eq!(sample["cpu_stats"]["cpu_usage"]["total_usage"], json!(50));
        assert_eq!(sample["cpu_stats"]["online_cpus"], json!(4));
        assert_eq!(sample["precpu_stats"]["cpu_usage"]["total_usage"], json!(0));
        assert_eq!(sample["memory_stats"]["usage"], json!(120), "clients subtract inactive_file");
        assert_eq!(sample["networks"]["eth0"]["rx_bytes"], json!(9));
        assert_eq!(sample["blkio_stats"]["io_service_bytes_recursive"][0]["value"], json!(5));
    }

    #[test]
    fn a_stopped_container_uses_nothing() {
        let sample = describe(&container("web", "exited"), None, None);
        assert_eq!((&sample["read"], &sample["memory_stats"]), (&json!(times::UNSET), &json!({})));
        assert!(sample["cpu_stats"].get("system_cpu_usage").is_none() && sample.get("networks").is_none());
    }
}
