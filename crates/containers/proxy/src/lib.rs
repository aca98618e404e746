//! The HTTP reverse proxy of a node. It accepts HTTP and HTTPS, and forwards each request to a task of the
//! matching route. It receives its whole configuration from the node's agent.
//!
//! * `control`: requests of the agent; `state`: what all threads share; `housekeeping`: periodic work;
//!   [`confine`]: drops privileges
//! * `connection`: accepts connections, and speaks HTTP with clients; `handshakes`: TLS; `certificates`:
//!   chooses a certificate; `socket`: batches the system calls of all connections
//! * `request`: handles one request; `routes`: finds its route; `actions`: middlewares
//! * `upstream`: chooses a task, and forwards the request; `body`: streams bodies; `record`: describes the
//!   ended request; `access_log`: writes these lines; `counts`: counters

mod access_log;
mod actions;
mod body;
mod certificates;
mod confine;
mod connection;
mod control;
mod counts;
mod handshakes;
mod housekeeping;
mod record;
mod request;
mod routes;
mod socket;
mod state;
mod upstream;

pub use confine::confine;
pub use connection::{
    HeaderProgress, ProxyHeader, compute_capacity, parse_proxy_header, repair_frame, repair_head,
};
pub use control::serve;
pub use request::{NormalPath, normalize_path};
