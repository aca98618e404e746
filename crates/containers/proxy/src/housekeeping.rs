//! Periodic work: writes the access log, closes unused and dead connections to tasks, and ends this process
//! after a new process has replaced it and its last connection has ended.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    time::Duration,
};

use wharf_routes::control::{LOG_FILES, MAX_LOG_BYTES};

use crate::state::Proxy;

const INTERVAL: Duration = Duration::from_millis(250);
/// Number of intervals after which unused connections are closed, and after which freed memory is returned.
const SWEEP_INTERVALS: u64 = 4;
const TRIM_INTERVALS: u64 = 20;

pub(crate) fn run(proxy: &'static Proxy) {
    // The access log is written by a separate thread, because the disk may hang. That thread ends when `wake`
    // is dropped.
    let (wake, woken) = std::sync::mpsc::sync_channel(1);
    let writer = std::thread::spawn(move || {
        for () in woken {
            write_log(proxy);
        }
    });
    for round in 1u64.. {
        std::thread::sleep(INTERVAL);
        let has_ended =
            proxy.is_retiring() && proxy.workers.iter().all(|worker| worker.count_connections() == 0);
        if proxy.workers.iter().any(|worker| !worker.log.lock().is_empty()) {
            // If the channel is full, the writer has a pending wake-up already.
            let _ = wake.try_send(());
        }
        if has_ended {
            break;
        }
        // Departed tasks no longer receive new requests, but still have open connections.
        let departed = proxy.pools.lock().list_departed();
        for sockets in departed {
            sockets.reset_unanswered();
        }
        if round % SWEEP_INTERVALS == 0 {
            proxy.pools.lock().close_unused();
        }
        if round % TRIM_INTERVALS == 0 {
            // Each thread has a heap of its own, and only that thread can return its free pages.
            for worker in &proxy.workers {
                worker.runtime.spawn(async { mimalloc::collect(true) });
            }
        }
    }
    drop(wake);
    std::process::exit(i32::from(writer.join().is_err()));
}

fn write_log(proxy: &Proxy) {
    for worker in &proxy.workers {
        let lines = std::mem::take(&mut *worker.log.lock());
        // With a full disk, requests matter more than their log.
        let _ = append(&lines);
    }
}

/// Appends lines to the access log, and rotates it when it is full. The file is opened each time, because a
/// previous proxy process that is still running writes and rotates it, too.
fn append(lines: &[u8]) -> io::Result<()> {
    let [newest, older] = LOG_FILES;
    let mut file = File::options().append(true).create(true).mode(0o600).open(newest)?;
    file.write_all(lines)?;
    if file.metadata()?.len() >= MAX_LOG_BYTES { fs::rename(newest, older) } else { Ok(()) }
}
