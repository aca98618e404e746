//! Program `wharf-shim`, which only the node agent starts. Its containers keep running when the agent exits.
//!
//! - `run BUNDLE`: starts a container and supervises it
//! - `exec BUNDLE PROCESS PIDFILE`: runs a process in a container and waits for it
//! - `interact BUNDLE PROCESS PIDFILE SOCKET`: runs a process that a client can control through a socket.
//!   SOCKET is the number of the inherited file descriptor
//! - `allow-links ROOTFS`: lets the mounts of a new container follow symbolic links
//! - `seccomp`: compiles a seccomp filter from stdin to stdout
//!
//! BUNDLE is the container's directory with its OCI spec, and PROCESS is a file that describes an OCI
//! process.

use std::path::Path;
use std::process::ExitCode;

use wharf_runtime::shim;

/// Exit code for a command that cannot be run, as in Docker. The agent reports it as the command's failure.
const CANNOT_RUN: u8 = 126;

fn main() -> ExitCode {
    // The agent executes the program as `/proc/self/fd/N`, so `top` would show the number N as its name. A
    // failure is ignored, because nothing depends on the name.
    let _ = nix::sys::prctl::set_name(c"wharf-shim");
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["run", bundle] => shim::run(Path::new(bundle)).map(|()| 0),
        ["exec", bundle, process, pid_file] => {
            shim::exec(Path::new(bundle), Path::new(process), Path::new(pid_file))
        }
        ["interact", bundle, process, pid_file, socket] => {
            socket.parse().map_err(anyhow::Error::from).and_then(|socket| {
                shim::interact(Path::new(bundle), Path::new(process), Path::new(pid_file), socket)
            })
        }
        ["allow-links", rootfs] => shim::allow_links(Path::new(rootfs)).map(|()| 0),
        ["seccomp"] => {
            shim::compile_seccomp_filter(std::io::stdin().lock(), std::io::stdout().lock()).map(|()| 0)
        }
        ["--version"] => {
            println!(
                "wharf-shim {}",
                option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION"))
            );
            Ok(0)
        }
        _ => Err(anyhow::anyhow!("wharf-shim is started by wharf-agent and has no other use")),
    };
    match result {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(CANNOT_RUN)),
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(CANNOT_RUN)
        }
    }
}
