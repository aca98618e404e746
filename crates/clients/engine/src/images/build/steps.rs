//! Describes the progress of a build as Docker's classic builder does: one line such as `Step 3/7 : RUN make`
//! for every instruction of the Dockerfile, in order.
//!
//! Wharf's builder reports something else. It first sends all instructions. It then builds stages in
//! parallel, and reports a "step" only for an instruction that changes files. So when a step starts, `Steps`
//! finds its instruction, and prints that line together with the earlier lines of the stage that the client
//! has not seen, such as `ENV`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wharf_proto::v1::{BuildInstructions, BuildProgress, BuildStage};

use super::text_message;
use crate::{
    error::ApiError,
    images::{describe::short_id, progress},
};

/// Stage of the Dockerfile.
struct Stage {
    content: BuildStage,
    /// Number of instructions before this stage.
    offset: usize,
    /// Number of this stage's instructions that the client has seen.
    shown: usize,
}

/// Place of an instruction in the Dockerfile.
#[derive(Clone, Copy)]
struct Instruction {
    /// Index in `Steps::stages`.
    stage: usize,
    /// Index within the stage. `FROM` has 0.
    position: usize,
}

/// Progress of a build.
#[derive(Default)]
pub(super) struct Steps {
    stages: Vec<Stage>,
    /// Number of instructions in the whole Dockerfile: the 7 in `Step 3/7`.
    instruction_count: usize,
    /// The builder's number of the step to which the last output belongs.
    current_step: u32,
    /// Heading of each step that has started, such as `Step 3/7 : RUN make`, by the builder's number.
    headings: BTreeMap<u32, String>,
}

impl Steps {
    /// Sets the instructions, and returns messages for the `ARG` instructions before the first stage.
    pub(super) fn begin(&mut self, instructions: BuildInstructions) -> Vec<Value> {
        self.instruction_count = instructions.args.len();
        for content in instructions.stages {
            let offset = self.instruction_count;
            self.instruction_count += content.instructions.len();
            self.stages.push(Stage { content, offset, shown: 0 });
        }
        let args = instructions.args.iter().enumerate();
        args.map(|(index, text)| text_message(&self.describe_instruction(index, text))).collect()
    }

    /// Returns the messages for one report of the builder: a note, the start of a step, a cache hit, or
    /// output.
    pub(super) fn describe(&mut self, progress: BuildProgress) -> Vec<Value> {
        let instruction = self.find_instruction(&progress);
        let BuildProgress { step, text, output, cached, .. } = progress;
        // Step 0 stands for a note on the whole build.
        if step == 0 {
            return vec![text_message(&format!("[Note] {text}"))];
        }
        // Only the report of a step's start has a text.
        if !text.is_empty() {
            return self.start(step, &text, instruction);
        }
        let mut messages = Vec::new();
        // Steps run in parallel. When the output switches to another step, that step's heading is repeated.
        if self.current_step != step {
            self.current_step = step;
            if let Some(heading) = self.headings.get(&step) {
                messages.push(text_message(heading));
            }
        }
        if cached {
            messages.push(text_message(" ---> Using cache"));
        } else {
            messages.push(json!({ "stream": String::from_utf8_lossy(&output) }));
        }
        messages
    }

    /// Returns messages for the remaining instructions, at the end of a successful build.
    pub(super) fn finish(&mut self) -> Vec<Value> {
        let mut lines = Vec::new();
        for index in 0..self.stages.len() {
            if !self.stages[index].content.skipped {
                lines.extend(self.take_unseen_lines(index, usize::MAX));
            }
        }
        lines.iter().map(|line| text_message(line)).collect()
    }

    /// Returns the message about a failed build. Clients search for Docker's text about a failed command.
    pub(super) fn describe_failure(&self, error: &ApiError) -> Value {
        let Some((command, code)) = self.find_command().zip(error.exit_code) else {
            return progress::error_message(error);
        };
        let text = format!("The command '{command}' returned a non-zero code: {code}");
        json!({ "errorDetail": { "code": code, "message": text }, "error": text })
    }

    /// Returns the command of the current step as Docker shows it in errors:
    ///
    /// ```text
    /// Step 3/7 : RUN --network=none make  =>  /bin/sh -c make
    /// Step 3/7 : RUN ["make", "all"]  =>  make all
    /// ```
    ///
    /// Returns `None` if the step is not `RUN`, or if it needs a shell and the Dockerfile has a `SHELL`
    /// instruction.
    fn find_command(&self) -> Option<String> {
        let (_, instruction) = self.headings.get(&self.current_step)?.split_once(" : ")?;
        let mut command = instruction.strip_prefix("RUN ")?.trim_start();
        // Skip the options of `RUN`.
        while command.starts_with("--") {
            command = command.split_once(' ')?.1.trim_start();
        }
        if let Ok(words) = serde_json::from_str::<Vec<String>>(command) {
            return Some(words.join(" "));
        }
        let mut instructions = self.stages.iter().flat_map(|stage| &stage.content.instructions);
        let has_own_shell = instructions.any(|instruction| instruction.starts_with("SHELL "));
        (!has_own_shell).then(|| format!("/bin/sh -c {command}"))
    }

    /// Returns the messages for a step that has started: its instruction, after the earlier lines of its
    /// stage that the client has not seen. `text` is the builder's own description of the step.
    fn start(&mut self, step: u32, text: &str, instruction: Option<Instruction>) -> Vec<Value> {
        self.current_step = step;
        let mut lines = match instruction {
            Some(Instruction { stage, position }) => self.take_unseen_lines(stage, position + 1),
            None => Vec::new(),
        };
        if lines.is_empty() {
            // The Dockerfile has no line for this step: it pulls an image from which files are copied, or the
            // base image has a trigger.
            lines.push(text.to_owned());
        }
        // The heading is the last line, except that ` ---> ID` can follow `FROM`.
        let heading = lines.iter().rfind(|line| !line.starts_with(' ')).cloned().unwrap_or_default();
        self.headings.insert(step, heading);
        lines.iter().map(|line| text_message(line)).collect()
    }

    /// Returns the instruction of a step that has started, or `None` if the Dockerfile has none for it.
    fn find_instruction(&self, progress: &BuildProgress) -> Option<Instruction> {
        let image = &progress.pulled_image;
        // A pull belongs to the `FROM` of the first stage that is based on this image and has shown nothing
        // yet.
        if !image.is_empty() {
            let waits_for_image =
                |stage: &Stage| stage.shown == 0 && !stage.content.skipped && stage.content.image == *image;
            return Some(Instruction { stage: self.stages.iter().position(waits_for_image)?, position: 0 });
        }
        let stage = progress.stage? as usize;
        // The builder reports how many instructions follow this one, so the position is counted from the end:
        // in `FROM, ENV, RUN, CMD`, one remaining instruction means `RUN`, at position 2.
        let last_position = self.stages.get(stage)?.content.instructions.len().checked_sub(1)?;
        let position = last_position.checked_sub(progress.remaining as usize)?;
        // The triggers (`ONBUILD`) of the base image run before the instruction at position 1. So a result of
        // 0 or less means a trigger, which is not in the Dockerfile.
        (position > 0).then_some(Instruction { stage, position })
    }

    /// Returns the lines that the client has not seen yet for the instructions of the stage `index` before
    /// the position `end`, and marks them as shown.
    fn take_unseen_lines(&mut self, index: usize, end: usize) -> Vec<String> {
        let Some(stage) = self.stages.get(index) else { return Vec::new() };
        let end = end.min(stage.content.instructions.len());
        let mut lines = Vec::new();
        for (position, text) in stage.content.instructions.iter().enumerate().take(end).skip(stage.shown) {
            lines.push(self.describe_instruction(stage.offset + position, text));
            // As in Docker, the id of the base image follows `FROM`.
            if position == 0 && !stage.content.image_id.is_empty() {
                lines.push(format!(" ---> {}", short_id(&stage.content.image_id)));
            }
        }
        self.stages[index].shown = stage.shown.max(end);
        lines
    }

    fn describe_instruction(&self, index: usize, text: &str) -> String {
        format!("Step {}/{} : {text}", index + 1, self.instruction_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::Cause;

    fn stage(name: &str, instructions: &[&str], image: &str) -> BuildStage {
        BuildStage {
            name: name.to_owned(),
            instructions: instructions.iter().map(|text| (*text).to_owned()).collect(),
            image: image.to_owned(),
            image_id: if image.is_empty() { String::new() } else { format!("sha256:{}", "ab".repeat(32)) },
            skipped: false,
        }
    }

    fn pull(step: u32, image: &str) -> BuildProgress {
        BuildProgress {
            step,
            text: format!("pull {image}"),
            pulled_image: image.to_owned(),
            ..Default::default()
        }
    }

    fn started(step: u32, text: &str, stage: u32, remaining: u32) -> BuildProgress {
        BuildProgress { step, text: text.to_owned(), stage: Some(stage), remaining, ..Default::default() }
    }

    fn text(messages: Vec<Value>) -> String {
        messages.into_iter().filter_map(|message| message["stream"].as_str().map(str::to_owned)).collect()
    }

    #[test]
    fn all_instructions_are_counted() {
        let mut steps = Steps::default();
        let instructions = ["FROM busybox", "ENV A=1", "RUN make", "CMD [\"sh\"]"];
        let begun = steps.begin(BuildInstructions {
            args: vec!["ARG B".to_owned()],
            stages: vec![stage("stage-0", &instructions, "docker.io/library/busybox:latest")],
        });
        assert_eq!(text(begun), "Step 1/5 : ARG B\n");
        let pulled = steps.describe(pull(1, "docker.io/library/busybox:latest"));
        assert_eq!(text(pulled), "Step 2/5 : FROM busybox\n ---> abababababab\n");
        // The base image has a trigger, so there are 4 steps after `FROM`, and not 3.
        let trigger = steps.describe(started(2, "[stage-0 1/4] RUN prepare", 0, 3));
        assert_eq!(text(trigger), "[stage-0 1/4] RUN prepare\n");
        let run = steps.describe(started(3, "[stage-0 3/4] RUN make", 0, 1));
        assert_eq!(text(run), "Step 3/5 : ENV A=1\nStep 4/5 : RUN make\n");
        let cached = BuildProgress { step: 3, cached: true, ..BuildProgress::default() };
        assert_eq!(text(steps.describe(cached)), " ---> Using cache\n");
        assert_eq!(text(steps.finish()), "Step 5/5 : CMD [\"sh\"]\n");
        assert!(steps.finish().is_empty());
    }

    #[test]
    fn output_of_parallel_stages_has_the_description_of_its_step() {
        let mut steps = Steps::default();
        let skipped = BuildStage { skipped: true, ..stage("old", &["FROM a", "RUN a"], "a") };
        let stages = vec![skipped, stage("b", &["FROM a AS b", "RUN b"], "a"), stage("c", &["FROM b"], "")];
        steps.begin(BuildInstructions { args: Vec::new(), stages });
        assert_eq!(text(steps.describe(pull(1, "a"))), "Step 3/5 : FROM a AS b\n ---> abababababab\n");
        assert_eq!(text(steps.describe(started(2, "[b 1/1] RUN b", 1, 0))), "Step 4/5 : RUN b\n");
        assert_eq!(text(steps.describe(pull(3, "nginx"))), "pull nginx\n");
        let output = BuildProgress { step: 2, output: "x\n".into(), ..BuildProgress::default() };
        assert_eq!(text(steps.describe(output)), "Step 4/5 : RUN b\nx\n");
        assert_eq!(text(steps.finish()), "Step 5/5 : FROM b\n");
    }

    #[test]
    fn a_failure_names_the_command() {
        let failure = |instruction: &str, other: &str| {
            let mut steps = Steps::default();
            let stages = vec![stage("stage-0", &["FROM a", other, instruction], "a")];
            steps.begin(BuildInstructions { args: Vec::new(), stages });
            steps.describe(started(2, &format!("[stage-0 2/2] {instruction}"), 0, 0));
            let cause = Cause { exit_code: Some(4), ..Cause::default() };
            steps.describe_failure(&cause.attach(tonic::Status::internal("line 3: it failed")).into())
        };
        let text = "The command '/bin/sh -c exit 4' returned a non-zero code: 4";
        let expected = json!({ "errorDetail": { "code": 4, "message": text }, "error": text });
        assert_eq!(failure("RUN --mount=type=cache,target=/x exit 4", "ENV A=1"), expected);
        let exec_form = failure("RUN [\"/a\", \"b\"]", "ENV A=1");
        assert_eq!(exec_form["error"], "The command '/a b' returned a non-zero code: 4");
        let own_shell = failure("RUN exit 4", "SHELL [\"/bin/bash\"]");
        assert_eq!(own_shell["error"], "line 3: it failed");
    }
}
