//! Runs a command in a task's container, and returns its standard output.

use std::error::Error;
use wharf_client::{
    Client,
    v1::{Exec, interaction::What, server_frame::Frame},
};

pub async fn read_output(
    client: &Client,
    task: &str,
    command: Vec<String>,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut session = client.interact(task, What::Exec(Exec { command, ..Exec::default() })).await?;
    let mut output = Vec::new();
    while let Some(frame) = session.frames.next().await? {
        match frame {
            Frame::Output(bytes) => output.extend_from_slice(&bytes),
            Frame::Ended(ended) if ended.code == 0 => return Ok(output),
            Frame::Ended(ended) => return Err(format!("exit code {}", ended.code).into()),
            _ => {}
        }
    }
    Err("the session ended before the command".into())
}
