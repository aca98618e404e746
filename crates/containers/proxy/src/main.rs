//! The program `wharf-proxy`. The agent starts it with the path of a socket for its requests, and a directory
//! for the access log.

use std::{num::NonZero, os::unix::net::UnixListener, path::PathBuf};

use anyhow::{Context, bail};

/// Largest number of threads for connections. Each keeps its own connections to the tasks.
const MAX_THREADS: usize = 16;

/// hyper allocates buffers for each request that are too large for the fast path of the C library.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    if std::env::args_os().skip(1).eq(["--version"]) {
        println!("wharf-proxy {}", option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION")));
        return Ok(());
    }
    let [socket, directory] = &arguments[..] else {
        bail!(
            "wharf-agent starts this program while there are routes; to see its state, run: wharf proxy show"
        );
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
    let listener =
        UnixListener::bind(socket).with_context(|| format!("cannot listen at {}", socket.display()))?;
    wharf_proxy::confine(directory)?;
    wharf_proxy::serve(&listener, threads)
}
