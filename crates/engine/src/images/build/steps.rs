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

/// Progress of a build.
#[derive(Default)]
pub(super) struct Steps {
    stages: Vec<Stage>,
    /// Number of instructions.
    count: usize,
    /// Number of the step to which the last output belongs.
    current: u32,
    /// Descriptions of the steps that have started.
    names: BTreeMap<u32, String>,
}

impl Steps {
    /// Sets the instructions, and returns messages for the `ARG` instructions before the first stage.
    pub(super) fn begin(&mut self, instructions: BuildInstructions) -> Vec<Value> {
        self.count = instructions.args.len();
        for content in instructions.stages {
            let offset = self.count;
            self.count += content.instructions.len();
            self.stages.push(Stage { content, offset, shown: 0 });
        }
        let args = instructions.args.iter().enumerate();
        args.map(|(index, text)| text_message(&self.describe_instruction(index, text))).collect()
    }

    /// Returns the messages for the progress of a step.
    pub(super) fn describe(&mut self, progress: BuildProgress) -> Vec<Value> {
        let instruction = self.find_instruction(&progress);
        let BuildProgress { step, text, output, cached, .. } = progress;
        // Step 0 stands for a note on the whole build.
        if step == 0 {
            return vec![text_message(&format!("[Note] {text}"))];
        }
        if !text.is_empty() {
            return self.start(step, &text, instruction);
        }
        let mut messages = Vec::new();
        // Steps run in parallel. Before the output of another step, its description is repeated.
        if self.current != step {
            self.current = step;
            messages.extend(self.names.get(&step).map(|name| text_message(name)));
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
        let built = (0..self.stages.len()).filter(|index| !self.stages[*index].content.skipped);
        let lines = built.collect::<Vec<_>>().into_iter().flat_map(|index| self.show(index, usize::MAX));
        lines.map(|line| text_message(&line)).collect()
    }

    /// Returns the message about a failed build. Clients search for Docker's text about a failed command.
    pub(super) fn describe_failure(&self, error: &ApiError) -> Value {
        let Some((command, code)) = self.find_command().zip(error.exit_code) else {
            return progress::error_message(error);
        };
        let text = format!("The command '{command}' returned a non-zero code: {code}");
        json!({ "errorDetail": { "code": code, "message": text }, "error": text })
    }

    /// Returns the command of the current step with its shell. Returns `None` if the Dockerfile selects
    /// another shell.
    fn find_command(&self) -> Option<String> {
        let (_, instruction) = self.names.get(&self.current)?.split_once(" : ")?;
        let mut command = instruction.strip_prefix("RUN ")?.trim_start();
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

    fn start(&mut self, step: u32, text: &str, instruction: Option<(usize, usize)>) -> Vec<Value> {
        self.current = step;
        let mut lines = match instruction {
            Some((stage, position)) => self.show(stage, position + 1),
            None => Vec::new(),
        };
        if lines.is_empty() {
            // The Dockerfile has no line for this step: it pulls an image from which files are copied, or the
            // base image has a trigger.
            lines.push(text.to_owned());
        }
        let name = lines.iter().rfind(|line| !line.starts_with(' ')).cloned().unwrap_or_default();
        self.names.insert(step, name);
        lines.iter().map(|line| text_message(line)).collect()
    }

    /// Returns the stage and the position in it of a step that has started.
    fn find_instruction(&self, progress: &BuildProgress) -> Option<(usize, usize)> {
        let image = &progress.pulled_image;
        if !image.is_empty() {
            let is_base =
                |stage: &Stage| stage.shown == 0 && !stage.content.skipped && stage.content.image == *image;
            return Some((self.stages.iter().position(is_base)?, 0));
        }
        let index = progress.stage? as usize;
        let last = self.stages.get(index)?.content.instructions.len().checked_sub(1)?;
        // The triggers (`ONBUILD`) of the base image come first, and are not in the Dockerfile. Position 0 is
        // `FROM`.
        // `remaining` is the number of instructions after this one, so the position is counted from the end.
        let position = last.checked_sub(progress.remaining as usize)?;
        (position > 0).then_some((index, position))
    }

    /// Returns lines for the instructions of a stage before `end` that the client has not seen.
    fn show(&mut self, index: usize, end: usize) -> Vec<String> {
        let Some(stage) = self.stages.get(index) else { return Vec::new() };
        let end = end.min(stage.content.instructions.len());
        let mut lines = Vec::new();
        for (position, text) in stage.content.instructions.iter().enumerate().take(end).skip(stage.shown) {
            lines.push(self.describe_instruction(stage.offset + position, text));
            if position == 0 && !stage.content.image_id.is_empty() {
                lines.push(format!(" ---> {}", short_id(&stage.content.image_id)));
            }
        }
        self.stages[index].shown = stage.shown.max(end);
        lines
    }

    fn describe_instruction(&self, index: usize, text: &str) -> String {
        format!("Step {}/{} : {text}", index + 1, self.count)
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
