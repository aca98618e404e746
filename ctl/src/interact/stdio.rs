//! Standard input and output of this process. Blocking calls run on separate threads, so that the connection
//! stays responsive: the controller would otherwise consider this client dead.

use crate::failure::Result;
use std::io::{Read, Write};
use tokio::sync::mpsc;
use tonic::codegen::Bytes;
use wharf_proto::interact::FRAME_DATA_SIZE;

/// Returns the chunks of standard input until its end. At most one chunk is read ahead.
pub fn read_stdin() -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; FRAME_DATA_SIZE];
        let mut stdin = std::io::stdin().lock();
        loop {
            match stdin.read(&mut buffer) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Ok(count) if count > 0 => {
                    if sender.blocking_send(Bytes::copy_from_slice(&buffer[..count])).is_err() {
                        return;
                    }
                }
                // A read error is treated as the end of input.
                Ok(_) | Err(_) => return,
            }
        }
    });
    receiver
}

/// Writes and flushes all bytes.
pub(super) async fn write_output(mut output: impl Write + Send + 'static, bytes: Bytes) -> Result<()> {
    let write = move || output.write_all(&bytes).and_then(|()| output.flush());
    Ok(tokio::task::spawn_blocking(write).await??)
}
