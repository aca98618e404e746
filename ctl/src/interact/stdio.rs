//! Standard input and output of this process. Blocking calls run on separate threads, so that the connection
//! stays responsive: the controller would otherwise consider this client dead.

use crate::failure::Result;
use std::io::{Read, Write};
use tokio::sync::mpsc;
use tonic::codegen::Bytes;
use wharf_proto::interact::FRAME_DATA_SIZE;

/// Largest number of chunks of standard input that are read ahead.
const MAX_READ_AHEAD: usize = 4;

/// Returns the chunks of standard input until its end.
pub fn read_stdin() -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(MAX_READ_AHEAD);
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

/// Writes and flushes all chunks.
pub(super) async fn write_output(mut output: impl Write + Send + 'static, chunks: Vec<Bytes>) -> Result<()> {
    let write =
        move || chunks.iter().try_for_each(|chunk| output.write_all(chunk)).and_then(|()| output.flush());
    Ok(tokio::task::spawn_blocking(write).await??)
}
