//! Rules between tasks: `slot` (one task runs at a time), `permit` (number of starts at the same time),
//! `shared_namespaces`, `links`, and `shutdown` (order of the stops).

pub(super) mod links;
pub(super) mod permit;
pub(super) mod shared_namespaces;
pub(super) mod shutdown;
pub(super) mod slot;
