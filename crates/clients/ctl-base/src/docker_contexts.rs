//! Writes the certificates of Docker contexts. `wharf context docker` creates such a context, so that the
//! `docker` CLI can reach a cluster with the credentials of the user's Wharf context (`ClientContext`).

use crate::failure::{Failure, Result};
use std::{
    env, fs,
    path::{Path, PathBuf},
};
use wharf_files::if_exists;
use wharf_identity::{ClientContext, file::write_private};
use wharf_image::Digest;

/// File with the client's certificate.
const CERTIFICATE_FILE: &str = "cert.pem";

/// Returns the directory with the Docker contexts.
///
/// # Errors
/// If no environment variable says where it is.
pub fn contexts_directory() -> Result<PathBuf> {
    let given = env::var_os("DOCKER_CONFIG").filter(|path| !path.is_empty()).map(PathBuf::from);
    let home = || env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker"));
    let directory = given.or_else(home).ok_or_else(|| {
        Failure::usage("cannot find the configuration directory of docker: set HOME or DOCKER_CONFIG")
    })?;
    Ok(directory.join("contexts"))
}

/// Returns the ID of a Docker context, which names its directories.
pub fn hash_name(context: &str) -> String {
    Digest::of(context.as_bytes()).hex()
}

/// Returns the directory with the certificates of the context with this ID. `contexts` is the directory of
/// all contexts.
pub fn certificate_directory(contexts: &Path, id: &str) -> PathBuf {
    contexts.join("tls").join(id).join("docker")
}

/// Writes the certificates and the key of a cluster's context into a directory.
///
/// # Errors
/// If a file cannot be written.
pub fn write_certificates(directory: &Path, context: &ClientContext) -> Result<()> {
    let files =
        [("ca.pem", &context.ca_pem), ("key.pem", &context.key_pem), (CERTIFICATE_FILE, &context.cert_pem)];
    for (file, content) in files {
        let path = directory.join(file);
        write_private(&path, content.as_bytes()).map_err(Failure::of_file("write", &path))?;
    }
    Ok(())
}

/// Writes the renewed certificate and the key of `context` to all Docker contexts that use `old_certificate`.
///
/// # Errors
/// If a file cannot be read or written.
pub fn replace_certificates(old_certificate: &str, context: &ClientContext) -> Result<()> {
    // Without a home directory, `docker` has no contexts.
    let Ok(contexts) = contexts_directory() else { return Ok(()) };
    for id in list_users(&contexts, old_certificate)? {
        write_certificates(&certificate_directory(&contexts, &id), context)?;
    }
    Ok(())
}

/// Removes all Docker contexts that use a certificate. Returns whether there was one.
///
/// # Errors
/// If a file cannot be read or removed.
pub fn remove_contexts(certificate: &str) -> Result<bool> {
    let Ok(contexts) = contexts_directory() else { return Ok(false) };
    let ids = list_users(&contexts, certificate)?;
    for id in &ids {
        for part in ["meta", "tls"] {
            if_exists(fs::remove_dir_all(contexts.join(part).join(id)))?;
        }
    }
    Ok(!ids.is_empty())
}

/// Returns the IDs of the Docker contexts that use a certificate.
fn list_users(contexts: &Path, certificate: &str) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    for entry in if_exists(fs::read_dir(contexts.join("tls")))?.into_iter().flatten() {
        let id = entry?.file_name().to_string_lossy().into_owned();
        let found = fs::read_to_string(certificate_directory(contexts, &id).join(CERTIFICATE_FILE));
        // Contexts for other servers may lack this file, so an error only means that the context is not ours.
        if found.is_ok_and(|found| found == certificate) {
            ids.push(id);
        }
    }
    Ok(ids)
}
