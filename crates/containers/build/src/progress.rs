//! Formats the events of a build as text, in a format similar to BuildKit's.

use std::collections::BTreeMap;
use wharf_units::text::clean_output;

use crate::events::Event;

/// Formats events as lines.
#[derive(Debug, Default)]
pub struct PlainProgress {
    /// For each running step, by number: its output since the last line break, which is not printed yet.
    running: BTreeMap<u32, Vec<u8>>,
    /// Number of the step that the last printed line belongs to. 0 if no line was printed yet.
    last_step: u32,
}

impl PlainProgress {
    /// Returns the text for an event, which can be empty.
    pub fn format_event(&mut self, event: &Event) -> String {
        match event {
            Event::Note(note) => format!("note: {}\n", clean_step_line(note)),
            Event::Started { step, name, .. } => {
                self.running.insert(*step, Vec::new());
                self.switch_step(*step) + &format!("#{step} {}\n", clean_step_line(name))
            }
            Event::Log { step, bytes } => {
                let Some(unprinted) = self.running.get_mut(step) else { return String::new() };
                unprinted.extend_from_slice(bytes);
                // Only complete lines are printed, because each line is prefixed with the number of its step.
                let Some(end) = unprinted.iter().rposition(|b| *b == b'\n') else {
                    return String::new();
                };
                let complete_lines: Vec<u8> = unprinted.drain(..=end).collect();
                let text = String::from_utf8_lossy(&complete_lines).into_owned();
                let prefixed_lines: String =
                    text.lines().map(|line| format!("#{step} {}\n", clean_step_line(line))).collect();
                self.switch_step(*step) + &prefixed_lines
            }
            Event::Done { step, cached, millis } => {
                let outcome = if *cached {
                    format!("#{step} CACHED\n")
                } else {
                    format!("#{step} DONE {}.{}s\n", millis / 1000, millis % 1000 / 100)
                };
                self.close_step(*step) + &outcome
            }
            Event::Failed { step, message } => {
                self.close_step(*step) + &format!("#{step} ERROR: {}\n", clean_step_line(message))
            }
        }
    }

    /// Records that the next line belongs to `step`. Returns the text to print before that line: an empty
    /// line if the previous line belongs to another step, otherwise nothing.
    fn switch_step(&mut self, step: u32) -> String {
        if self.last_step == step {
            return String::new();
        }
        let is_first_line = self.last_step == 0;
        self.last_step = step;
        if is_first_line { String::new() } else { "\n".to_owned() }
    }

    /// Removes a finished step, and returns the text for its incomplete last line.
    fn close_step(&mut self, step: u32) -> String {
        let unprinted = self.running.remove(&step).unwrap_or_default();
        let mut text = self.switch_step(step);
        if !unprinted.is_empty() {
            text.push_str(&format!("#{step} {}\n", clean_step_line(&String::from_utf8_lossy(&unprinted))));
        }
        text
    }
}

/// Cleans a line of a step's output. It keeps its indentation, by which compilers point at errors.
#[must_use]
pub fn clean_step_line(line: &str) -> String {
    clean_output(line).trim_end_matches('\n').replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_formatted_as_lines() {
        let mut plain = PlainProgress::default();
        let started = |step| Event::Started { step, name: format!("[{step}/2] RUN x"), work: None };
        let log = |step, text: &str| Event::Log { step, bytes: text.as_bytes().to_vec() };
        let mut text = String::new();
        for event in [
            started(1),
            log(1, "a\nhal"),
            started(2),
            Event::Done { step: 2, cached: true, millis: 1 },
            log(1, "f\x1b[2J"),
            Event::Done { step: 1, cached: false, millis: 1250 },
        ] {
            text.push_str(&plain.format_event(&event));
        }
        let wanted = "#1 [1/2] RUN x\n#1 a\n\n#2 [2/2] RUN x\n#2 CACHED\n\n#1 half\n#1 DONE 1.2s\n";
        assert_eq!(text, wanted);
    }
}
