//! The proxy of a node: it accepts HTTP and HTTPS, and passes each request to a task of its route. All that
//! it knows comes from its agent.
//!
//! * `control`: requests of the agent; `state`: what all threads share; `housekeeping`: work by time;
//!   [`confine`]: gives up rights
//! * `connection`: accepts connections, and speaks TLS and HTTP with clients; `certificates`: chooses a
//!   certificate
//! * `request`: the way of one request; `routes`: finds its route; `actions`: middlewares
//! * `upstream`: chooses a task, and speaks with it; `body`: streams bodies; `record`: access log; `counts`:
//!   counters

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
mod state;
mod upstream;

pub use confine::confine;
pub use connection::{
    HeaderProgress, ProxyHeader, compute_capacity, parse_proxy_header, repair_frame, repair_head,
};
pub use control::serve;
pub use request::{NormalPath, normalize_path};
