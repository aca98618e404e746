//! Tests the program `wharf-proxy` without a cluster. Each test is its agent, its client and its task. They
//! need root, as the program does.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test; clippy only sees that of test functions")]

mod access_log;
mod bench;
mod canaries;
mod certificates;
mod http1;
mod http2;
mod limits;
mod load;
mod near;
mod routes;
mod sleeping;
mod waits;
