//! Prometheus metrics of this process: gRPC calls, writes to Raft's log, and decisions of the scheduler.

use std::{sync::LazyLock, time::Duration};

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, TextEncoder, core::Collector,
};
use tonic::Code;

/// Upper bounds of the buckets of all durations, in seconds.
const BUCKETS: [f64; 9] = [0.001, 0.004, 0.016, 0.064, 0.25, 0.5, 1.0, 4.0, 16.0];

struct Instruments {
    calls: IntCounterVec,
    call_durations: HistogramVec,
    disk_writes: Histogram,
    scheduling: Histogram,
}

/// `None` only if a name below is invalid.
static INSTRUMENTS: LazyLock<Option<Instruments>> = LazyLock::new(|| {
    let durations = |name: &str, help: &str| HistogramOpts::new(name, help).buckets(BUCKETS.to_vec());
    let calls =
        Opts::new("wharf_api_calls_total", "gRPC calls, by the status with which their response began.");
    let call_durations = durations("wharf_api_call_seconds", "Time until the response of a gRPC call began.");
    let disk_writes =
        durations("wharf_raft_disk_write_seconds", "Time to write a batch to Raft's log and sync it.");
    let scheduling =
        durations("wharf_scheduler_decision_seconds", "Time for one decision about all waiting tasks.");
    Some(Instruments {
        calls: IntCounterVec::new(calls, &["method", "code"]).ok()?,
        call_durations: HistogramVec::new(call_durations, &["method"]).ok()?,
        disk_writes: Histogram::with_opts(disk_writes).ok()?,
        scheduling: Histogram::with_opts(scheduling).ok()?,
    })
});

/// Records a gRPC call. `path` is `None` if the call was refused during authorization.
pub(crate) fn record_call(path: Option<&str>, response: &http::HeaderMap, duration: Duration) {
    let Some(instruments) = &*INSTRUMENTS else { return };
    let code = response.get("grpc-status").map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
    // Clients choose the path, and must not be able to create any number of series with it. With these codes,
    // the path may not belong to a real method, so such calls share the label `other`.
    let method = match code {
        Code::Unimplemented | Code::Unavailable | Code::ResourceExhausted => "other",
        _ => path.and_then(|path| path.strip_prefix("/wharf.v1.")).unwrap_or("other"),
    };
    instruments.calls.with_label_values(&[method, format_status_code(code)]).inc();
    instruments.call_durations.with_label_values(&[method]).observe(duration.as_secs_f64());
}

/// Returns the name of a status, as in the metrics of other gRPC servers.
fn format_status_code(code: Code) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "Canceled",
        "Unknown",
        "InvalidArgument",
        "DeadlineExceeded",
        "NotFound",
        "AlreadyExists",
        "PermissionDenied",
        "ResourceExhausted",
        "FailedPrecondition",
        "Aborted",
        "OutOfRange",
        "Unimplemented",
        "Internal",
        "Unavailable",
        "DataLoss",
        "Unauthenticated",
    ];
    NAMES.get(code as usize).unwrap_or(&"Unknown")
}

pub(crate) fn record_disk_write(duration: Duration) {
    if let Some(instruments) = &*INSTRUMENTS {
        instruments.disk_writes.observe(duration.as_secs_f64());
    }
}

pub(crate) fn record_scheduling(duration: Duration) {
    if let Some(instruments) = &*INSTRUMENTS {
        instruments.scheduling.observe(duration.as_secs_f64());
    }
}

/// Returns all series in the text format, with the name of this controller as a label.
pub(crate) fn encode(controller: &str) -> prometheus::Result<String> {
    let registry =
        Registry::new_custom(None, Some([("controller".to_owned(), controller.to_owned())].into()))?;
    if let Some(Instruments { calls, call_durations, disk_writes, scheduling }) = &*INSTRUMENTS {
        let collectors: [Box<dyn Collector>; 4] = [
            Box::new(calls.clone()),
            Box::new(call_durations.clone()),
            Box::new(disk_writes.clone()),
            Box::new(scheduling.clone()),
        ];
        collectors.into_iter().try_for_each(|collector| registry.register(collector))?;
    }
    TextEncoder::new().encode_to_string(&registry.gather())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_no_service_has_answered_is_no_label() {
        let record = |path, status: tonic::Status| {
            record_call(Some(path), status.into_http::<()>().headers(), Duration::ZERO);
        };
        record("/wharf.v1.IdentityApi/Invented", tonic::Status::unimplemented(""));
        record("/wharf.v1.ControlApi/Get", tonic::Status::not_found(""));
        let text = encode("c1").unwrap();
        assert!(text.contains(r#"{code="NotFound",method="ControlApi/Get",controller="c1"}"#), "{text}");
        assert!(!text.contains("Invented"), "{text}");
    }
}
