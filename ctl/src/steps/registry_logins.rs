//! Reads the host and the password of a login to a registry.

use crate::failure::{Failure, Result};
use std::io::{Read, stdin};
use wharf_image::ImageName;
use wharf_model::explicit_registry;
use wharf_units::read_text;

/// Maximum size of a password in bytes. The cluster has the same limit.
const MAX_PASSWORD_BYTES: usize = 16 << 10;

/// Parses the HOST[:PORT] of a registry, in the form that is used in image names. URLs are accepted as well,
/// since users copy them from browsers.
///
/// # Errors
/// If the text is not a registry.
pub fn parse_host(text: &str) -> Result<String> {
    let bare = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    // Only the parser of image names knows the rules for registries, so append a dummy repository and parse
    // that name.
    let name = format!("{bare}/any");
    let has_registry = !bare.contains('/') && explicit_registry(&name).is_some();
    match name.parse::<ImageName>() {
        Ok(name) if has_registry => Ok(name.registry().to_owned()),
        _ => Err(Failure::usage(format!("{text:?} is not a registry; use HOST or HOST:PORT"))),
    }
}

/// Reads a password from standard input, without the line break at its end.
///
/// # Errors
/// If standard input cannot be read, or contains no valid password.
pub fn read_password() -> Result<String> {
    read_password_from(stdin().lock())
}

fn read_password_from(input: impl Read) -> Result<String> {
    // A line break may follow the password.
    let max_size = MAX_PASSWORD_BYTES + "\r\n".len();
    let text = read_text(input, max_size).map_err(|error| {
        Failure::usage(format!(
            "cannot read the password from standard input: {error}; check which file or command it comes from"
        ))
    })?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_read_completely_or_not_at_all() {
        let longest = "x".repeat(MAX_PASSWORD_BYTES);
        for line_end in ["", "\n", "\r\n"] {
            let input = format!("{longest}{line_end}");
            assert_eq!(read_password_from(input.as_bytes()).unwrap(), longest);
        }
        let too_long = read_password_from(std::io::repeat(b'x')).unwrap_err();
        assert!(too_long.message.contains("longer than 16386 bytes"), "{}", too_long.message);
        assert!(read_password_from(&[0xff][..]).is_err());
    }

    #[test]
    fn registries_have_the_form_of_image_names() {
        for (text, expected) in [
            ("docker.io", "docker.io"),
            ("https://index.docker.io/", "docker.io"),
            ("r.lan:5000", "r.lan:5000"),
            ("https://r.io/", "r.io"),
            ("localhost", "localhost"),
            ("[::1]:5000", "[::1]:5000"),
        ] {
            assert_eq!(parse_host(text).unwrap(), expected, "{text}");
        }
        for bad in ["", "team", "r.io/team", "r.io:x", "a b.c"] {
            assert!(parse_host(bad).is_err(), "{bad}");
        }
    }
}
