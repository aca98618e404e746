//! Periodic work: writes the access log, closes unused and dead connections to tasks, and ends this process
//! after a new process has replaced it and its last connection has ended.

use std::time::Duration;

use crate::{access_log, state::Proxy};

const INTERVAL: Duration = Duration::from_millis(250);
/// Number of intervals after which unused connections are closed, and after which freed memory is returned.
const SWEEP_INTERVALS: u64 = 4;
const TRIM_INTERVALS: u64 = 20;

pub(crate) fn run(proxy: &'static Proxy) {
    // The access log is written by a separate thread, because the disk may hang. That thread ends when `wake`
    // is dropped.
    let (wake, woken) = std::sync::mpsc::sync_channel(1);
    let writer = std::thread::spawn(move || {
        let mut spares = vec![Vec::new(); proxy.workers.len()];
        for () in woken {
            for (worker, spare) in proxy.workers.iter().zip(&mut spares) {
                access_log::flush(&worker.log, spare);
            }
        }
    });
    for round in 1u64.. {
        std::thread::sleep(INTERVAL);
        let has_ended =
            proxy.is_retiring() && proxy.workers.iter().all(|worker| worker.count_connections() == 0);
        if proxy.workers.iter().any(|worker| worker.log.lock().needs_flush()) {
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
