//! Fuzz target for files that SOPS has encrypted.

use std::path::Path;

use wharf_compose::{LoadInput, convert, load};
use wharf_sops::{EncryptedFile, Identity, unlock};

const KEY: &str = include_str!("../../../crates/clients/compose/tests/sops/key.txt");

/// Decrypts the bytes as a secret and as an env file. Nothing may panic, and no message may contain a value
/// of the seeds.
pub fn check(data: &[u8]) {
    let Ok(Some(file)) = EncryptedFile::parse("file", data) else { return };
    let Ok(Some(key)) = unlock(&Identity::parse_all(KEY), file.encrypted_keys()) else { return };
    let mut messages = file.decrypt(&key).err().map(|error| error.to_string()).unwrap_or_default();
    let compose = b"services: {web: {image: a, env_file: .env}}".as_slice();
    let files = |path: &Path| Ok(if path.ends_with(".env") { data } else { compose }.to_vec());
    let input =
        LoadInput { files: vec!["a.yaml".into()], working_dir: "/work".into(), ..LoadInput::default() };
    messages += &match load(&input, &files) {
        Ok(mut loaded) => match convert::decrypt_variables(&mut loaded.project, &[key, key]) {
            Ok(decrypted) => decrypted.warnings.concat(),
            Err(error) => format!("{error:#}"),
        },
        Err(diagnostics) => diagnostics.to_string(),
    };
    let is_plain = data.windows(5).any(|bytes| bytes == b"xyzzy");
    assert!(is_plain || !messages.contains("xyzzy"), "{messages}");
}

/// Returns the files of the loader's own tests.
pub fn seeds() -> Vec<Vec<u8>> {
    crate::read_files("crates/clients/compose/tests/sops")
}
