//! Measures the size of a log line and the CPU time for writing and compressing it, for both formats of logs
//! on disk.
//!
//! `cargo run --release -p wharf-runtime --example log_formats`

use std::collections::BTreeMap;
use std::time::Instant;

use wharf_runtime::logs::{Stream, archive, frame, json};

const LINES: u64 = 500_000;

fn main() -> std::io::Result<()> {
    let lines: Vec<String> = (0..LINES)
        .map(|n| {
            format!(
                "GET /api/items/{} 200 {} bytes in {} us from 10.0.{}.{}\n",
                n % 997,
                n % 7919,
                n % 811,
                n % 64,
                n % 251
            )
        })
        .collect();
    let text: usize = lines.iter().map(String::len).sum();
    println!("{LINES} lines of {} bytes", text / lines.len());
    // A line is written about every millisecond.
    let time_of = |n: usize| 1_800_000_000_000_000_000 + n as u64 * 1_000_003;

    let mut out = Vec::new();
    let no_attributes = BTreeMap::new();
    let began = Instant::now();
    for (n, line) in lines.iter().enumerate() {
        json::encode(&mut out, Stream::Stdout, line.as_bytes(), &no_attributes, time_of(n));
    }
    println!(
        "json-file: {} bytes and {:?} per line",
        out.len() / lines.len(),
        began.elapsed() / lines.len() as u32
    );

    let mut out = Vec::new();
    let began = Instant::now();
    for (n, line) in lines.iter().enumerate() {
        let file_offset = out.len() as u64;
        frame::encode(&mut out, file_offset, Stream::Stdout, line.as_bytes(), time_of(n));
    }
    println!(
        "local: {} bytes and {:?} per line",
        out.len() / lines.len(),
        began.elapsed() / lines.len() as u32
    );

    let dir = tempfile::tempdir()?;
    let plain = dir.path().join("plain");
    let packed = dir.path().join("packed");
    std::fs::write(&plain, &out)?;
    let began = Instant::now();
    archive::compress(&plain, &packed)?;
    let length = std::fs::metadata(&packed)?.len();
    println!("compressed: {} bytes and {:?} per line", length / LINES, began.elapsed() / lines.len() as u32);
    Ok(())
}
