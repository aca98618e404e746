//! Shim: a small, single-threaded process per container. It runs the OCI runtime, writes the container's
//! output to the log, records the exit status, handles requests on a socket, and exits after the container.
//! It does not depend on the agent. If the container may run only until a deadline (`crate::lease`), the shim
//! forks a process that kills it at that deadline.
//!
//! ```text
//!             started.json            exit.json
//! creating ----------------> running -----------> exited --> flush clients, delete container, exit
//!     |                         |
//!     | error file              | the shim is killed
//!     v                         v
//!  failed                     lost: the agent kills the container
//! ```
//!
//! The shim writes each file before it reports the new state, because the agent may be restarting, and then
//! learns the state from the files. The shim deletes the container only after it has recorded the exit,
//! because the cgroup shows whether memory ran out. `run` takes these steps, and `supervise` is the loop of
//! `running`.

mod attach;
mod capabilities;
mod cgroup_binds;
mod command;
mod console;
mod devices;
mod embedded;
mod exec;
mod executor;
mod external;
mod interactive;
mod lease;
mod links;
mod log;
mod loopback;
mod memory;
mod mount_view;
mod process;
mod propagation;
mod report;
mod reservation;
mod restore;
mod run;
mod seccomp;
mod serve;
mod supervise;
mod sysctls;
mod user_namespace;

pub use exec::exec;
pub use interactive::interact;
pub use links::allow_links;
pub(crate) use propagation::parse_propagation;
pub use run::run;
pub use seccomp::compile_seccomp_filter;
