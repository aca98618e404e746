//! The web console. It renders HTML from the gRPC API, which it calls in the name of its visitor, so it makes
//! no decisions about access.
//!
//! * `server`: routes, headers, and the check of the requesting site; `route`: addresses of pages; `assets`:
//!   styles and scripts
//! * `pages`: one module for each page; `html`: their common parts
//! * [`login`]: the page for those who are not logged in at the console's host name
//! * `graphs`: the history of nodes, services and routes
//! * `live`: what an open page receives through its WebSocket
//! * `actions`: changes that buttons request; `compose`: from the editor's text to a plan
//! * [`parser_process`]: runs a parser in a child process with limits
//! * `search`: finds objects by their names; `stopping`: what can be stopped or started

mod actions;
mod api;
mod assets;
mod compose;
mod drains;
mod graphs;
mod html;
mod live;
pub mod login;
mod pages;
pub mod parser_process;
mod route;
mod search;
mod server;
mod stopping;

pub use api::{Transport, Visitor};
pub use compose::{PARSER_COMMAND, plan_file, run_parser};
pub use server::{answer, refuse_request};
