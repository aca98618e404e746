//! Stack that stores orders in PostgreSQL and SQLite, with the program `tests/servers/orders.py`.

use super::Trial;
use std::{fs, time::Duration};

impl Trial {
    /// Applies the stack with the image `orders`. The program waits for `pause` after each order, and records
    /// it in the file `log` of the witness. `settings` are the volume's settings.
    pub fn apply_orders(&self, stack: &str, image: &str, settings: &str, log: &str, pause: Duration) {
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/servers/orders.py");
        fs::copy(program, self.cluster.path("orders.py")).expect("copy the program");
        let pause = pause.as_secs_f64();
        let text = format!(
            "
name: {stack}
services:
  db:
    image: IMAGE
    command: [python3.11, /orders.py, /witness/{log}, '{pause}']
    user: nobody
    stop_grace_period: 1s
    configs: [{{source: orders, target: /orders.py}}]
    volumes: ['data:/data', 'WITNESS:/witness']
configs:
  orders: {{file: ./orders.py}}
volumes:
  data: SETTINGS
"
        );
        self.apply(&text, image, settings);
    }
}
