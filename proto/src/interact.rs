//! Checks of clients' requests to tasks and nodes, such as `exec`, `attach` and `cp`, and of the frames that
//! carry their data. Client frames go to the agent, and server frames come from it.

mod images;
mod input_credit;

pub use images::find_remote_image;
pub use input_credit::InputCredit;

use crate::{
    convert::{Invalid, check_labels},
    limits,
    limits::reject_if,
    v1,
};
use v1::{client_frame, interaction::What, server_frame};

/// Largest amount of data in a frame, in bytes.
pub const FRAME_DATA_SIZE: usize = 64 << 10;
/// Bytes of input that a client sends to a process before it waits for an acknowledgement, so that input
/// which waits for the process does not block other frames. The agent can enlarge this window.
pub const INPUT_WINDOW_SIZE: usize = 256 << 10;
/// The kernel's limit for paths in bytes, including the terminating NUL.
const MAX_PATH_SIZE: usize = 4096;
/// Largest length of the name of a checkpoint.
const MAX_CHECKPOINT_NAME: usize = 128;
/// Largest length of a name in DNS.
const MAX_HOST_LENGTH: usize = 253;
/// Largest number of rows or columns of a terminal.
const MAX_TERMINAL_SIZE: u32 = 65_535;

/// Largest number of streams with bulk data that an agent serves at the same time. `SHARED_WINDOW` in
/// `wharf-identity` has room for this number.
pub const MAX_NODE_STREAMS: usize = 512;

/// Returns whether an interaction starts the program of a standalone container.
#[must_use]
pub fn starts_container(what: &What) -> bool {
    match what {
        What::Start(_) => true,
        What::Stop(stop) => stop.restart,
        What::Checkpoint(request) => matches!(request.action, Some(v1::checkpoint_action::Action::Start(_))),
        _ => false,
    }
}

/// Returns whether a request to an agent carries no bulk data: it only controls a container, calls a CSI
/// plugin, or reads counters or lists.
#[must_use]
pub fn is_lightweight(request: &crate::v1::open_stream::What) -> bool {
    use crate::v1::{interaction::What as Action, open_stream::What as Stream};
    let Stream::Interaction(request) = request else {
        return matches!(
            request,
            Stream::Csi(_) | Stream::Usage(_) | Stream::UsageHistory(_) | Stream::RemovedLogs(_)
        );
    };
    matches!(
        request.interaction.as_ref().and_then(|interaction| interaction.what.as_ref()),
        Some(
            Action::Wait(_)
                | Action::Start(_)
                | Action::Stop(_)
                | Action::Kill(_)
                | Action::Pause(_)
                | Action::Update(_)
                | Action::Resize(_)
        )
    )
}

/// Returns whether a request to an agent can carry so much data that it gains from a large window. Logs and
/// terminals do not count: their streams are many, and mostly idle.
#[must_use]
pub fn is_transfer(request: &crate::v1::open_stream::What) -> bool {
    use crate::v1::{interaction::What as Action, open_stream::What as Stream};
    let (Stream::Interaction(request) | Stream::LimitedInteraction(request)) = request else {
        return matches!(
            request,
            Stream::VolumeOut(_) | Stream::VolumeIn(_) | Stream::Volume(_) | Stream::TaskMove(_)
        );
    };
    match request.interaction.as_ref().and_then(|interaction| interaction.what.as_ref()) {
        Some(Action::Exec(command)) => !command.tty,
        Some(
            Action::CopyIn(_)
            | Action::CopyOut(_)
            | Action::CopyVolume(_)
            | Action::Connect(_)
            | Action::Export(_)
            | Action::Build(_)
            | Action::Image(_),
        ) => true,
        _ => false,
    }
}

/// Checks the name of a checkpoint, which becomes the name of a directory. The rule is Docker's.
fn check_checkpoint_name(action: &v1::checkpoint_action::Action) -> Result<(), Invalid> {
    use v1::checkpoint_action::Action;
    let (Action::Create(name) | Action::Remove(name) | Action::Start(name)) = action;
    let is_valid = name.len() <= MAX_CHECKPOINT_NAME
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if is_valid {
        Ok(())
    } else {
        Err(Invalid::new(
            "checkpoint",
            "must begin with a letter or digit, and have at most 128 letters, digits, '_', '.' or '-'",
        ))
    }
}

fn check_copy_out(copy: &v1::CopyOut) -> Result<(), Invalid> {
    check_path("path", &copy.path)?;
    // Name of a copied directory in the archive. If it is empty, the directory keeps its own name.
    match &copy.name[..] {
        b"" | b"." | b"/" => Ok(()),
        _ => Err(Invalid::new("name", "must be empty, \".\" or \"/\"")),
    }
}

fn check_copy_in(copy: &v1::CopyIn) -> Result<(), Invalid> {
    check_path("path", &copy.path)?;
    limits::check_text("user", &copy.user)?;
    copy.source.as_ref().map_or(Ok(()), |source| check_file_name("source.name", &source.name))
}

fn check_volume_copy(request: &v1::CopyVolume) -> Result<(), Invalid> {
    use v1::copy_volume::Direction;
    match &request.direction {
        Some(Direction::CopyOut(copy)) => check_copy_out(copy),
        Some(Direction::CopyIn(copy)) if copy.user.is_empty() => check_copy_in(copy),
        Some(Direction::CopyIn(_)) => {
            Err(Invalid::new("user", "must be empty, because a volume has no users"))
        }
        Some(Direction::CopySaved(copy)) => check_saved_copy(copy),
        None => Err(Invalid::new("direction", "is missing")),
    }
}

fn check_saved_copy(copy: &v1::CopySaved) -> Result<(), Invalid> {
    use v1::copy_saved::Origin;
    check_copy_out(copy.files.as_ref().ok_or_else(|| Invalid::new("files", "is missing"))?)?;
    match &copy.origin {
        Some(Origin::Backup(id)) => limits::check_text("backup", id),
        Some(Origin::Snapshot(name) | Origin::Point(name)) => crate::convert::check_snapshot_name(name),
        None => Err(Invalid::new("origin", "is missing, or not supported by this version")),
    }
}

/// Checks a client's request. The caller checks its target, which is the task or node that it is meant for.
///
/// # Errors
/// If the request is empty or a part of it is invalid.
pub fn check_interaction(interaction: &v1::Interaction) -> Result<(), Invalid> {
    match &interaction.what {
        None => Err(Invalid::new("what", "is missing, or not supported by this version")),
        Some(What::Exec(exec)) => check_exec(exec),
        Some(What::Tool(tool)) => check_tool(tool),
        Some(What::Probe(probe)) => check_probe(probe),
        Some(
            What::Attach(_)
            | What::Top(_)
            | What::Stats(_)
            | What::Pause(_)
            | What::Diff(_)
            | What::Inspect(_)
            | What::Export(_)
            | What::Wait(_)
            | What::DescribeNode(_)
            // The settings are checked when they are converted to the model.
            | What::Update(_),
        ) => Ok(()),
        Some(What::Connect(connection)) => {
            reject_if(!(1..=65_535).contains(&connection.port), "port", "must be from 1 to 65535")?;
            Ok(())
        }
        Some(What::Start(start)) => check_networks(start.networks.as_ref()),
        Some(What::Stop(stop)) => check_stop(stop),
        Some(What::Checkpoint(request)) => request.action.as_ref().map_or(Ok(()), check_checkpoint_name),
        Some(What::Resize(resize)) => {
            limits::check_text("exec", &resize.exec)?;
            resize.size.as_ref().map_or(Ok(()), check_size)
        }
        Some(What::StatPath(stat)) => check_path("path", &stat.path),
        Some(What::Image(action)) => images::check_action(action),
        Some(What::Commit(commit)) => {
            limits::check_text("name", &commit.name)?;
            limits::check_text("message", &commit.message)?;
            limits::check_text("author", &commit.author)?;
            limits::check_texts("changes", commit.changes.iter())?;
            commit.user.as_ref().map_or(Ok(()), |user| {
                limits::check_text("user.name", &user.name)?;
                limits::check_text("user.password", &user.password)
            })
        }
        Some(What::CopyOut(copy)) => check_copy_out(copy),
        Some(What::CopyIn(copy)) => check_copy_in(copy),
        Some(What::CopyVolume(request)) => check_volume_copy(request),
        Some(What::Kill(kill)) => {
            check_signal(kill.signal)?;
            kill.stop.as_ref().map_or(Ok(()), check_stop)
        }
        // The template is checked when it is converted to the model.
        Some(What::Run(run)) => {
            limits::check_name("name", &run.name)?;
            limits::check_text("service", &run.service)?;
            check_labels(&run.labels)
        }
        Some(What::Build(build)) => {
            limits::check_text("name", &build.name)?;
            limits::check_text("platform", &build.platform)?;
            limits::check_texts("registries", build.registries.iter())?;
            build.pushes.as_ref().map_or(Ok(()), |pushes| limits::check_texts("pushes", pushes.images.iter()))
        }
    }
}

fn check_stop(stop: &v1::StopContainer) -> Result<(), Invalid> {
    check_networks(stop.networks.as_ref())?;
    // 0 means the container's stop signal.
    if stop.signal == 0 { Ok(()) } else { check_signal(stop.signal) }
}

fn check_networks(networks: Option<&v1::KnownNetworks>) -> Result<(), Invalid> {
    let Some(networks) = networks else { return Ok(()) };
    limits::check_texts("networks", networks.addresses.keys())?;
    limits::check_texts("networks", networks.addresses.values())
}

/// Checks a path in a container: any bytes, within the kernel's limit.
fn check_path(field: &'static str, path: &[u8]) -> Result<(), Invalid> {
    if path.is_empty() || path.len() >= MAX_PATH_SIZE || path.contains(&0) {
        return Err(Invalid::new(
            field,
            format!("must have 1 to {} bytes, none of them NUL", MAX_PATH_SIZE - 1),
        ));
    }
    Ok(())
}

fn check_file_name(field: &'static str, name: &[u8]) -> Result<(), Invalid> {
    check_path(field, name)?;
    reject_if(name.contains(&b'/') || matches!(name, b"." | b".."), field, "must be the name of a file")?;
    Ok(())
}

fn check_exec(exec: &v1::Exec) -> Result<(), Invalid> {
    reject_if(exec.command.first().is_none_or(String::is_empty), "command", "must not be empty")?;
    limits::check_texts("command", exec.command.iter())?;
    limits::check_texts("env", exec.env.iter())?;
    if let Some(unnamed) =
        exec.env.iter().find(|variable| variable.split('=').next().is_none_or(str::is_empty))
    {
        return Err(Invalid::new("env", format!("{unnamed:?} has no name")));
    }
    limits::check_text("user", exec.user.as_deref().unwrap_or_default())?;
    if let Some(dir) = &exec.working_dir {
        limits::check_text("working_dir", dir)?;
        reject_if(!dir.starts_with('/'), "working_dir", "must be an absolute path")?;
    }
    exec.size.as_ref().map_or(Ok(()), check_size)
}

fn check_tool(tool: &v1::ExecTool) -> Result<(), Invalid> {
    limits::check_text("image", &tool.image)?;
    reject_if(tool.image.is_empty(), "image", "must not be empty")?;
    let exec = tool.exec.as_ref().ok_or_else(|| Invalid::new("exec", "is missing"))?;
    let has_excluded_field = exec.detach || exec.privileged || !exec.id.is_empty();
    reject_if(has_excluded_field, "exec", "a tool cannot be detached or privileged, or have an id")?;
    check_exec(exec)
}

fn check_probe(probe: &v1::ConnectionProbe) -> Result<(), Invalid> {
    let is_host = probe.host.len() <= MAX_HOST_LENGTH
        && probe.host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
    reject_if(!is_host, "host", "must be a host name or an IP address")?;
    reject_if(!(1..=65_535).contains(&probe.port), "port", "must be from 1 to 65535")?;
    Ok(())
}

fn check_size(size: &v1::WindowSize) -> Result<(), Invalid> {
    if size.rows > MAX_TERMINAL_SIZE || size.columns > MAX_TERMINAL_SIZE {
        return Err(Invalid::new("size", format!("has more than {MAX_TERMINAL_SIZE} rows or columns")));
    }
    Ok(())
}

fn check_signal(signal: i32) -> Result<(), Invalid> {
    reject_if(!(1..=64).contains(&signal), "signal", format_args!("{signal} is not the number of a signal"))?;
    Ok(())
}

/// Checks a frame from a client.
///
/// # Errors
/// If the frame contains too much data, or an invalid terminal size or signal.
pub fn check_client_frame(frame: &v1::ClientFrame) -> Result<(), Invalid> {
    match &frame.frame {
        Some(client_frame::Frame::Input(data)) => check_data("input", data.len()),
        Some(client_frame::Frame::Resize(size)) => check_size(size),
        Some(client_frame::Frame::Signal(signal)) => check_signal(*signal),
        _ => Ok(()),
    }
}

/// Checks a frame from an agent.
///
/// # Errors
/// If the frame contains too much data.
pub fn check_server_frame(frame: &v1::ServerFrame) -> Result<(), Invalid> {
    match &frame.frame {
        Some(server_frame::Frame::Output(data) | server_frame::Frame::ErrorOutput(data)) => {
            check_data("output", data.len())
        }
        _ => Ok(()),
    }
}

fn check_data(field: &str, size: usize) -> Result<(), Invalid> {
    if size > FRAME_DATA_SIZE {
        return Err(Invalid::new(
            field,
            format!("has {size} bytes; a frame may have at most {FRAME_DATA_SIZE}"),
        ));
    }
    Ok(())
}

impl From<v1::Refusal> for tonic::Status {
    fn from(refusal: v1::Refusal) -> Self {
        let code = match tonic::Code::from(refusal.code) {
            // A status with the code `Ok` would not be an error for the client.
            tonic::Code::Ok => tonic::Code::Unknown,
            code => code,
        };
        refusal.cause.unwrap_or_default().attach(tonic::Status::new(code, refusal.message))
    }
}

impl From<client_frame::Frame> for v1::ClientFrame {
    fn from(frame: client_frame::Frame) -> Self {
        v1::ClientFrame { frame: Some(frame) }
    }
}

impl From<server_frame::Frame> for v1::ServerFrame {
    fn from(frame: server_frame::Frame) -> Self {
        v1::ServerFrame { frame: Some(frame) }
    }
}
