//! `/containers/{id}/archive` (`docker cp`): copies files into a container and out of it, even if it is
//! stopped.
//!
//! The container's node does the work. `Engine::interact` sends it a request, and returns a `Session`: a
//! stream of frames to and from the node.

use std::sync::Arc;

use axum::{body::Body, response::Response};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, Method, StatusCode};
use serde_json::json;
use wharf_proto::v1::{CopyIn, CopyOut, Found, StatPath, interaction::What, server_frame::Frame};

use super::{container::Container, lookup};
use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    reply::{self, Reply},
    route,
    session::Session,
    times,
};

/// Header with the size, mode and other properties of the path.
const STAT_HEADER: &str = "X-Docker-Container-Path-Stat";
const TAR: &str = "application/x-tar";

pub(super) async fn archive(engine: &Arc<Engine>, call: Call, name: &str) -> Reply {
    let path = call.param("path").ok_or_else(|| ApiError::invalid("missing parameter: path"))?.to_owned();
    let container = lookup::find(engine, name).await?;
    match call.method {
        Method::HEAD => stat(engine, &container, &path).await,
        Method::GET => copy_out(engine, &container, &path).await,
        Method::PUT => copy_in(engine, &container, &path, call).await,
        _ => Err(route::not_found()),
    }
}

async fn stat(engine: &Engine, container: &Container, path: &str) -> Reply {
    let request = StatPath { path: Bytes::copy_from_slice(path.as_bytes()) };
    let mut session = engine.interact(&container.task.id, What::StatPath(request)).await?;
    let found =
        receive_properties(&mut session).await.map_err(|error| explain_missing(error, container, path))?;
    let mut response = reply::empty(StatusCode::OK);
    response.headers_mut().insert(STAT_HEADER, encode_stat_header(path, &found)?);
    Ok(response)
}

async fn copy_out(engine: &Engine, container: &Container, path: &str) -> Reply {
    let request = CopyOut {
        path: Bytes::copy_from_slice(path.as_bytes()),
        follow: false,
        name: choose_archive_name(path).into(),
    };
    let mut session = engine.interact(&container.task.id, What::CopyOut(request)).await?;
    let found =
        receive_properties(&mut session).await.map_err(|error| explain_missing(error, container, path))?;
    engine.events.publish_container("archive-path", container, &[("path", path.to_owned())]);
    let mut response = stream_output(session);
    response.headers_mut().insert(STAT_HEADER, encode_stat_header(path, &found)?);
    Ok(response)
}

/// Returns the last part of a path as Go's `filepath.Base` does: slashes at the end do not count, and `/` has
/// the name `/`.
fn base_name(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" => "/",
        path => path.rsplit('/').next().unwrap_or(path),
    }
}

/// Returns the name of the archive's top directory if `path` does not end in a name: `.` for `/etc/.`, and
/// `/` for the root. Returns an empty string for other paths. Docker's clients depend on this: to copy such a
/// path into a new directory, they replace the `/` or `.` at the start of all names in the archive.
fn choose_archive_name(path: &str) -> &'static str {
    if base_name(path) == "." {
        return ".";
    }
    // Paths such as `/` and `/etc/..` lead to the root, whose depth is 0.
    let depth = path.split('/').fold(0_usize, |depth, part| match part {
        "" | "." => depth,
        ".." => depth.saturating_sub(1),
        _ => depth + 1,
    });
    if depth == 0 { "/" } else { "" }
}

/// Returns a response whose body is the tar archive that a node sends in `session`.
pub(crate) fn stream_output(session: Session) -> Response {
    // The state is `None` after an error, which ends the stream.
    let chunks = stream::unfold(Some(session), |session| async move {
        let mut session = session?;
        loop {
            match session.next_frame().await {
                Ok(Frame::Output(bytes)) => return Some((Ok(bytes), Some(session))),
                Ok(Frame::Ended(_)) => return None,
                Ok(_) => {}
                // The status is already sent, so the client learns from an incomplete body that an error has
                // happened.
                Err(error) => return Some((Err(error), None)),
            }
        }
    });
    let mut response = Response::new(Body::from_stream(chunks));
    reply::set_content_type(&mut response, TAR);
    response
}

async fn copy_in(engine: &Engine, container: &Container, path: &str, mut call: Call) -> Reply {
    // With this flag, the files belong to the container's user (`docker run --user`). If `user` is empty,
    // they keep the owners that they have in the archive.
    let definition = if call.flag("copyUIDGID") { container.definition() } else { None };
    let user = definition.map(|definition| definition.config.user);
    let request = CopyIn {
        path: Bytes::copy_from_slice(path.as_bytes()),
        keep_owners: true,
        user: user.unwrap_or_default(),
        ..CopyIn::default()
    };
    // The archive is unpacked into `path`, which must therefore be an existing directory. `PATH/.` stands for
    // the content of a directory.
    let target = StatPath { path: Bytes::from([path.as_bytes(), b"/."].concat()) };
    let mut session = engine.interact(&container.task.id, What::StatPath(target)).await?;
    let found =
        receive_properties(&mut session).await.map_err(|error| explain_missing(error, container, path))?;
    reject_if(!found.folder, "extraction point is not a directory")?;
    let session = engine.interact(&container.task.id, What::CopyIn(request)).await?;
    session.send_body(call.take_body()).await?;
    session.finish().await?;
    engine.events.publish_container("extract-to-dir", container, &[("path", path.to_owned())]);
    Ok(reply::empty(StatusCode::OK))
}

/// Waits for the frame with the properties of the requested path. The node sends it before any other data.
async fn receive_properties(session: &mut Session) -> Result<Found, ApiError> {
    loop {
        match session.next_frame().await? {
            Frame::Found(found) => return Ok(found),
            Frame::Ended(_) => return Err(ApiError::internal("the node returned no properties")),
            _ => {}
        }
    }
}

/// Replaces the error for a missing path by Docker's text, which clients search for.
fn explain_missing(error: ApiError, container: &Container, path: &str) -> ApiError {
    if error.status != StatusCode::NOT_FOUND {
        return error;
    }
    ApiError::not_found(format!("Could not find the file {path} in container {}", container.name()))
}

/// Returns the value of `STAT_HEADER`: the properties of a path as JSON in Base64.
fn encode_stat_header(path: &str, found: &Found) -> Result<HeaderValue, ApiError> {
    let stat = json!({
        "name": base_name(path),
        "size": found.size,
        "mode": go_mode(found.mode),
        "mtime": times::rfc3339(u64::try_from(found.modified).unwrap_or(0)),
        "linkTarget": String::from_utf8_lossy(&found.link),
    });
    HeaderValue::try_from(STANDARD.encode(stat.to_string()))
        .map_err(|error| ApiError::internal(format!("cannot encode the properties of {path}: {error}")))
}

/// Converts `st_mode` to the bits of Go's `FileMode`.
pub(crate) fn go_mode(mode: u32) -> u32 {
    // Directory, symbolic link, block device, character device, pipe and socket.
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,
        0o120_000 => 1 << 27,
        0o060_000 => 1 << 26,
        0o020_000 => (1 << 26) | (1 << 21),
        0o010_000 => 1 << 25,
        0o140_000 => 1 << 24,
        _ => 0,
    };
    // Setuid, setgid and sticky bit.
    let special = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
    let mut converted = kind | (mode & 0o777);
    for (unix_bit, go_bit) in special {
        if mode & unix_bit != 0 {
            converted |= go_bit;
        }
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn modes_have_the_bits_of_go() {
        assert_eq!(go_mode(0o100_644), 0o644);
        assert_eq!(go_mode(0o041_777), (1 << 31) | (1 << 20) | 0o777);
        assert_eq!(go_mode(0o104_755), (1 << 23) | 0o755);
        assert_eq!(go_mode(0o120_777), (1 << 27) | 0o777);
        assert_eq!(go_mode(0o020_620), (1 << 26) | (1 << 21) | 0o620);
    }

    #[test]
    fn directories_without_a_name_get_one_in_the_archive() {
        for (path, name) in [
            ("/", "/"),
            ("/etc/..", "/"),
            ("/.", "."),
            (".", "."),
            ("/etc/.", "."),
            ("/etc/./", "."),
            ("/etc/.//", "."),
            ("./", "."),
            ("/etc//", ""),
            ("//", "/"),
            ("/etc/", ""),
            ("a/../b", ""),
        ] {
            assert_eq!(choose_archive_name(path), name, "{path}");
        }
    }

    #[test]
    fn the_properties_of_a_path_are_in_a_header() {
        let found = Found {
            size: 5,
            mode: 0o120_777,
            link: Bytes::from_static(b"b"),
            modified: 1000,
            ..Found::default()
        };
        let header = encode_stat_header("/etc/a/", &found).unwrap();
        let stat: Value = serde_json::from_slice(&STANDARD.decode(header.as_bytes()).unwrap()).unwrap();
        assert_eq!(
            (&stat["name"], &stat["size"], &stat["linkTarget"]),
            (&json!("a"), &json!(5), &json!("b"))
        );
        assert_eq!(stat["mtime"], json!("1970-01-01T00:00:01Z"));
        let root = encode_stat_header("/", &found).unwrap();
        let stat: Value = serde_json::from_slice(&STANDARD.decode(root.as_bytes()).unwrap()).unwrap();
        assert_eq!(stat["name"], json!("/"));
    }
}
