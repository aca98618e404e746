//! Series of containers and machines in the text format of Prometheus. Controllers write them for the
//! cluster, and agents for their node.

mod containers;
mod machine;
mod page;

pub use containers::{Container, add_container};
pub use machine::add_machine;
pub use page::{CONTENT_TYPE, Labels, Page, to_seconds};
