//! Reads the text files of users, in each form in which editors and shells save them.

use std::io::{self, ErrorKind, Read};

use encoding_rs::{DecoderResult, UTF_8};

/// Size limit for a file that has no limit of its own, such as a token or a certificate.
pub const MAX_TEXT_BYTES: usize = 1 << 20;

/// Reads UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it. The mark is removed.
///
/// # Errors
/// If `source` fails, has more than `max_bytes` ([`ErrorKind::FileTooLarge`]), or is no such text
/// ([`ErrorKind::InvalidData`]). The caller adds the name of the file.
pub fn read_text(source: impl Read, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    // One more byte shows that the file is too large.
    source.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it is longer than {max_bytes} bytes")));
    }
    let mut decoder = UTF_8.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.ok_or(ErrorKind::FileTooLarge)?);
    // This stops at the first invalid byte, so a binary file costs next to nothing.
    let (result, _) = decoder.decode_to_string_without_replacement(&bytes, &mut text, /* last */ true);
    if result != DecoderResult::InputEmpty {
        let line = text.matches('\n').count() + 1;
        let message = format!("line {line} is not text in UTF-8 or UTF-16; save it as UTF-8");
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_text_is_read_alike() {
        let text = "a: é😀\r\n";
        let marked = format!("\u{feff}{text}");
        let forms: [Vec<u8>; 4] = [
            text.into(),
            marked.as_str().into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for bytes in forms {
            assert_eq!(read_text(bytes.as_slice(), bytes.len()).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(read_text(io::empty(), 0).unwrap(), "");
    }

    #[test]
    fn other_bytes_and_endless_input_are_refused() {
        let latin = read_text(b"a\nb: caf\xe9\n".as_slice(), 100).unwrap_err();
        assert_eq!(latin.to_string(), "line 2 is not text in UTF-8 or UTF-16; save it as UTF-8");
        let after_replacement = read_text(b"\xef\xbf\xbd\n\n\xff\n".as_slice(), 100).unwrap_err();
        assert!(after_replacement.to_string().starts_with("line 3 "), "{after_replacement}");
        assert_eq!(read_text(b"\xff\xfea\0b".as_slice(), 100).unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(read_text(io::repeat(b'x'), 100).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
