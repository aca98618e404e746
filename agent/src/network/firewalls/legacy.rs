//! Notices changes in the legacy backend of iptables without starting a process. This backend has no counter
//! of transactions, so its table is read and hashed. The numbers are from `linux/netfilter_ipv4/ip_tables.h`
//! and `linux/netfilter_ipv6/ip6_tables.h`.

use std::hash::{DefaultHasher, Hasher};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

const TABLE: &str = "filter";
/// Socket options that return the size of a table, and its rules.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// Size of the name with which both requests start.
const NAME_BYTES: usize = 32;
/// Size of `ipt_getinfo`, which ends with the size of the rules.
const INFO_BYTES: usize = 84;
/// Size of `ipt_get_entries` before the rules.
const ENTRIES_HEADER_BYTES: usize = 40;
/// Size of the counters of packets and bytes in a rule.
const COUNTERS_BYTES: usize = 16;

/// Returns whether the table `filter` exists. Reading the table itself would create it.
pub(super) fn has_filter_table(ipv6: bool) -> bool {
    let path = format!("/proc/thread-self/net/{}_tables_names", if ipv6 { "ip6" } else { "ip" });
    std::fs::read_to_string(path).is_ok_and(|names| names.lines().any(|name| name == TABLE))
}

/// Returns a hash of the rules and policies in the table `filter`.
pub(super) fn hash_filter_table(ipv6: bool) -> nix::Result<u64> {
    // Each rule starts with an `ip6t_entry` or `ipt_entry`. `length_at` is the offset of its field
    // `next_offset`, which is the length of the rule, and `counters_at` is the offset of its field
    // `counters`.
    let (family, level, length_at, counters_at) = if ipv6 {
        (AddressFamily::Inet6, libc::SOL_IPV6, 142, 152)
    } else {
        (AddressFamily::Inet, libc::SOL_IP, 90, 96)
    };
    let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    let mut info = [0; INFO_BYTES];
    read_option(&socket, level, GET_INFO, &mut info)?;
    // The first request returns the size of the rules, which the second request must state after the table's
    // name.
    let [.., a, b, c, d] = info;
    let size = [a, b, c, d];
    let mut table = vec![0; ENTRIES_HEADER_BYTES + u32::from_ne_bytes(size) as usize];
    table[NAME_BYTES..NAME_BYTES + size.len()].copy_from_slice(&size);
    read_option(&socket, level, GET_ENTRIES, &mut table)?;

    let mut hasher = DefaultHasher::new();
    let mut rules = &table[ENTRIES_HEADER_BYTES..];
    while let Some(length) = rules.get(length_at..).and_then(<[u8]>::first_chunk) {
        let (rule, rest) = rules.split_at_checked(u16::from_ne_bytes(*length).into()).ok_or(Errno::EPROTO)?;
        // The counters change with each packet, so only the bytes before and after them are hashed.
        hasher.write(rule.get(..counters_at).ok_or(Errno::EPROTO)?);
        hasher.write(rule.get(counters_at + COUNTERS_BYTES..).ok_or(Errno::EPROTO)?);
        rules = rest;
    }
    Ok(hasher.finish())
}

/// Reads a socket option about the table into a buffer, which is also the request.
fn read_option(socket: &OwnedFd, level: i32, option: i32, buffer: &mut [u8]) -> nix::Result<()> {
    buffer[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    let mut length = libc::socklen_t::try_from(buffer.len()).map_err(|_| Errno::EOVERFLOW)?;
    // SAFETY: the kernel reads and writes at most `length` bytes, which is the size of the buffer.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, option, buffer.as_mut_ptr().cast(), &raw mut length)
    };
    Errno::result(result).map(drop)
}
