//! Holds something that CRIU cannot save: an io_uring, or a connection to the Unix socket that is its
//! argument.

use std::{os::unix::net::UnixStream, thread};

/// Number of `io_uring_setup` on all common platforms.
const IO_URING_SETUP: i64 = 425;

unsafe extern "C" {
    fn syscall(number: i64, ...) -> i64;
}

fn main() {
    let _connection = match std::env::args().nth(1) {
        Some(path) => Some(UnixStream::connect(path).expect("the socket accepts connections")),
        None => {
            let mut parameters = [0_u64; 15];
            // SAFETY: the array has the size of `io_uring_params`.
            let ring = unsafe { syscall(IO_URING_SETUP, 1, parameters.as_mut_ptr()) };
            assert!(ring >= 0, "io_uring: {}", std::io::Error::last_os_error());
            None
        }
    };
    println!("ready");
    loop {
        thread::park();
    }
}
