//! Masks the passwords and keys in the options of volumes, so that the options can be shown to users.

use std::collections::BTreeMap;

/// Mount options whose values are passwords or keys: of CIFS, and of Ceph.
const SECRET_OPTIONS: [&str; 4] = ["password", "password2", "pass", "secret"];
/// Parts of the names of plugins' options whose values are probably secret.
const SECRET_WORDS: [&str; 5] = ["pass", "secret", "key", "token", "credential"];
/// Text that replaces a password, as in Docker.
pub const MASK: &str = "********";

/// Replaces the passwords in a list of mount options, so that the list can be shown.
#[must_use]
pub fn mask_mount_options(list: &str) -> String {
    let mut shown: Vec<String> = Vec::new();
    // A comma in a password is written twice, so `password=a,,b` splits into `password=a`, an empty part, and
    // `b`. The last two parts belong to the password, and are dropped.
    let mut is_after_password = false;
    let mut is_after_double_comma = false;
    for part in list.split(',') {
        if is_after_double_comma {
            is_after_double_comma = false;
            continue;
        }
        if is_after_password && part.is_empty() {
            is_after_double_comma = true;
            continue;
        }
        let name = part.split_once('=').map(|(name, _)| name.trim());
        let secret_name =
            name.filter(|name| SECRET_OPTIONS.iter().any(|secret| secret.eq_ignore_ascii_case(name)));
        is_after_password = secret_name.is_some();
        shown.push(secret_name.map_or_else(|| part.to_owned(), |name| format!("{name}={MASK}")));
    }
    shown.join(",")
}

/// Replaces the passwords in the options of a volume (see [`super::VolumeSpec::options`]). In the mount
/// options `o`, only the passwords are masked. Any other value is masked completely if it may be secret: by
/// its name, because it is a list such as `user=a,token=b`, or because it is a URL with a password.
pub fn mask_volume_options(options: &mut BTreeMap<String, String>) {
    for (name, value) in options {
        if name == "o" {
            *value = mask_mount_options(value);
        } else if has_secret_word(name) || (value.contains('=') && has_secret_word(value)) || has_login(value)
        {
            MASK.clone_into(value);
        }
    }
}

/// Replaces the passwords in the mount options of a CSI volume.
pub fn mask_mount_flags(flags: &mut [String]) {
    for flag in flags {
        *flag = mask_mount_options(flag);
    }
}

/// Returns whether a name suggests that its value is secret.
pub fn has_secret_word(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// Returns whether a text is a URL with a user and a password.
fn has_login(text: &str) -> bool {
    text.split_once("://")
        .and_then(|(_, rest)| rest.split_once('@'))
        .is_some_and(|(login, _)| login.contains(':'))
}
