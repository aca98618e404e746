//! Program in a pseudo terminal, with methods to type and to read the screen.

use crate::wait::wait_for;
use nix::{
    pty::{Winsize, openpty},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::File,
    io::{Read, Write},
    os::{fd::AsRawFd, unix::process::CommandExt},
    process::{Child, Command},
    sync::{Arc, Mutex},
};

/// Program in a pseudo terminal. Dropping it kills the program.
#[derive(Debug)]
pub struct Terminal {
    child: Child,
    /// Other end of the terminal. Bytes written to it are typed keys.
    keyboard: File,
    /// Everything that the program has printed.
    screen: Arc<Mutex<Vec<u8>>>,
}

fn size(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

impl Terminal {
    /// Starts a program in a new terminal.
    ///
    /// # Panics
    /// If the terminal or the program cannot be started.
    #[must_use]
    pub fn start(mut command: Command, rows: u16, columns: u16) -> Self {
        let pair = openpty(Some(&size(rows, columns)), None).expect("a terminal can be created");
        let share_terminal = || pair.slave.try_clone().expect("a descriptor can be shared");
        command.stdin(share_terminal()).stdout(share_terminal()).stderr(share_terminal());
        // SAFETY: the closure only makes two system calls between fork and exec.
        unsafe {
            // The program gets its own session with this terminal, so that Ctrl+C sends it a signal.
            command.pre_exec(|| {
                nix::unistd::setsid()?;
                if nix::libc::ioctl(0, nix::libc::TIOCSCTTY, 0) < 0 {
                    return Err(std::io::Error::last_os_error());
                }
                Ok(())
            });
        }
        let child = command.spawn().expect("the program can be run");
        // The reader only notices the end of the program if this process has closed the program's end of the
        // terminal.
        drop((command, pair.slave));
        let keyboard = File::from(pair.master);
        let mut reader = keyboard.try_clone().expect("a descriptor can be shared");
        let screen = Arc::new(Mutex::new(Vec::new()));
        let output = screen.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count) = reader.read(&mut buffer)
                && count > 0
            {
                output
                    .lock()
                    .expect("no thread panics while it holds the lock")
                    .extend_from_slice(&buffer[..count]);
            }
        });
        Terminal { child, keyboard, screen }
    }

    /// Types these keys.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn send_keys(&mut self, keys: &[u8]) {
        self.keyboard.write_all(keys).expect("the terminal takes keys");
    }

    /// Changes the size of the terminal.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn resize(&self, rows: u16, columns: u16) {
        let size = size(rows, columns);
        // SAFETY: the call only reads `size`, which outlives it.
        let result =
            unsafe { nix::libc::ioctl(self.keyboard.as_raw_fd(), nix::libc::TIOCSWINSZ, &raw const size) };
        assert_eq!(result, 0, "the terminal takes a size");
    }

    /// Returns everything that the terminal has shown.
    ///
    /// # Panics
    /// Never: no thread panics while it holds the lock.
    #[must_use]
    pub fn screen(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock().expect("no thread panics while it holds the lock"))
            .into_owned()
    }

    /// Waits until the terminal has shown `text`.
    ///
    /// # Panics
    /// If it does not appear in time.
    pub fn wait_for_text(&self, text: &str) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while !self.screen().contains(text) {
            assert!(
                std::time::Instant::now() < deadline,
                "{text:?} did not appear. The terminal shows: {:?}",
                self.screen()
            );
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }

    /// Waits until the program has ended and returns its exit code, or -1 if a signal ended it.
    ///
    /// # Panics
    /// If it does not end in time.
    pub fn wait_for_exit(&mut self) -> i32 {
        let ended = wait_for("the program ends", 30, || self.child.try_wait().ok().flatten());
        ended.code().unwrap_or(-1)
    }

    /// Kills the program with SIGKILL.
    pub fn kill(&mut self) {
        if let Err(error) = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL) {
            eprintln!("kill {}: {error}", self.child.id());
        }
        let _ = self.child.wait();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.kill();
        }
    }
}
