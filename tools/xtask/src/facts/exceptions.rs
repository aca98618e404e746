//! Places that may search a text that is named like one of our sentences.

/// Value that one file may search.
pub struct Exception {
    /// Path of the file in the repository.
    pub file: &'static str,
    /// Name of the value.
    pub value: &'static str,
    /// Reason why the fact has no type.
    pub reason: &'static str,
}

const fn allow(file: &'static str, value: &'static str, reason: &'static str) -> Exception {
    Exception { file, value, reason }
}

/// All exceptions. Each file classifies the text in one function near its source.
pub const EXCEPTIONS: &[Exception] = &[
    allow("agent/src/tasks/health.rs", "failure", "output of the container's health check"),
    allow("agent/src/volumes/restic/process.rs", "message", "output of restic"),
    allow(
        "controller/src/features/notify/api.rs",
        "problem",
        "the id of a problem, such as KIND:NAME, that a user has typed",
    ),
    allow(
        "controller/src/features/notify/delivery.rs",
        "cause",
        "errors of rustls, which the HTTP client gives only as text",
    ),
    allow("controller/src/features/sources/forges/api.rs", "reason", "answer of GitLab"),
    allow("crates/containers/build/src/exec/git.rs", "message", "output of git"),
    allow("crates/clients/client/src/rollout.rs", "message", "only avoids printing the same reason twice"),
    allow("crates/cluster/replicated/src/backup/restic_errors.rs", "cause", "output of restic"),
    allow("crates/cluster/replicated/src/named_versions.rs", "title", "label of an image"),
    allow("crates/clients/adopt/src/stack.rs", "error", "Docker's reason for a failed start"),
    allow(
        "crates/clients/compose/src/hidden_values.rs",
        "hint",
        "only looks for the user's values, to hide them",
    ),
    allow(
        "crates/clients/compose/src/hidden_values.rs",
        "message",
        "only looks for the user's values, to hide them",
    ),
    allow(
        "crates/containers/image/src/distribution/docker_config.rs",
        "message",
        "output of Docker's credential helpers",
    ),
    allow(
        "crates/containers/image/src/registry/error.rs",
        "cause",
        "errors of rustls, which the HTTP client gives only as text",
    ),
    allow("crates/containers/image/src/registry/error.rs", "detail", "answer of a registry"),
    allow(
        "crates/containers/image/src/registry/http.rs",
        "cause",
        "errors of rustls, which the HTTP client gives only as text",
    ),
    allow("crates/operation/notify/src/mail.rs", "title", "chooses the encoding of a mail's header"),
    allow("crates/containers/runtime/src/command_error.rs", "message", "output of the OCI runtime"),
    allow("crates/containers/runtime/src/criu.rs", "error", "log of CRIU"),
    allow("crates/containers/runtime/src/criu.rs", "cause", "log of CRIU"),
    allow("crates/containers/runtime/src/shim/report.rs", "failure", "output of the OCI runtime"),
    allow("crates/containers/runtime/src/shim/report.rs", "detail", "output of the OCI runtime"),
    allow("crates/containers/runtime/src/shim/report.rs", "reason", "output of the OCI runtime"),
    allow("crates/base/units/src/text/values.rs", "message", "finds colours, to clean the text"),
];
