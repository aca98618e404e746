//! Delays all packets between some hosts and the others. `slow_link.rs` relays only TCP connections, but the
//! tunnels between nodes use UDP.
//!
//! Not every kernel has `netem`. So these hosts get a bridge of their own, and threads copy the frames
//! between a TAP device on each bridge.

use crate::host::{Host, run, try_run};
use nix::{
    libc,
    sched::{CloneFlags, setns},
};
use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::AsRawFd,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

/// TAP devices, each with its bridge. The first bridge is that of the switch.
const ENDS: [(&str, &str); 2] = [("tap0", "br0"), ("tap1", "br1")];
/// Room for a frame with its headers. The kernel passes up to 64 KiB of TCP in one frame.
const FRAME_BYTES: usize = 66 << 10;
/// Work that the kernel leaves undone. Frames of 1,500 bytes would cost more than the programs under test.
const OFFLOADS: libc::c_uint = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;

/// Hosts that are far from the others of their switch. They return to it when this value is dropped.
#[derive(Debug)]
pub struct DistantSite {
    switch: String,
    ports: Vec<String>,
}

impl DistantSite {
    /// Moves hosts of one switch away from the others. Their connections stay.
    ///
    /// # Panics
    /// If there is no host, or a device cannot be created.
    #[must_use]
    pub fn start(hosts: &[&Host], round_trip: Duration) -> Self {
        let switch = hosts.first().expect("a site has a host").switch.clone();
        let namespace = File::open(format!("/run/netns/{switch}")).expect("the switch exists");
        let opened = thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("root may enter a switch");
            ENDS.map(|(name, _)| Arc::new(open_tap(name).expect("a TAP device can be created")))
        });
        let [near, far] = opened.join().expect("the devices exist");
        copy_late(near.clone(), far.clone(), round_trip / 2);
        copy_late(far, near, round_trip / 2);
        let far_bridge = ENDS[1].1;
        run(&["-n", &switch, "link", "add", far_bridge, "up", "type", "bridge"]);
        for (device, bridge) in ENDS {
            run(&["-n", &switch, "link", "set", device, "master", bridge, "up"]);
        }
        for host in hosts {
            run(&["-n", &switch, "link", "set", &host.port, "master", far_bridge]);
        }
        DistantSite { switch, ports: hosts.iter().map(|host| host.port.clone()).collect() }
    }
}

impl Drop for DistantSite {
    fn drop(&mut self) {
        for port in &self.ports {
            try_run(&["-n", &self.switch, "link", "set", port, "master", ENDS[0].1]);
        }
        // This also ends the threads, whose reads fail.
        for device in [ENDS[0].0, ENDS[1].0, ENDS[1].1] {
            try_run(&["-n", &self.switch, "link", "delete", device]);
        }
    }
}

/// Creates a TAP device in the network namespace of this thread.
fn open_tap(name: &str) -> io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: the structure consists of integers, for which zero is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = byte as libc::c_char;
    }
    // A header before each frame tells the other device about the offloads.
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
    // SAFETY: TUNSETIFF takes a pointer to such a request, which lives until the call returns.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &mut request) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: TUNSETOFFLOAD takes an integer.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(OFFLOADS)) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(file)
}

/// Copies frames in one direction. The reader does not wait for the writer, so the delay limits no rate.
fn copy_late(from: Arc<File>, to: Arc<File>, delay: Duration) {
    let (sender, frames) = mpsc::channel();
    thread::spawn(move || {
        let mut frame = vec![0; FRAME_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut frame)
            && sender.send((Instant::now() + delay, frame[..length].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, frame) in frames {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // A device that is down loses frames, as any link may.
            let _ = (&*to).write_all(&frame);
        }
    });
}
