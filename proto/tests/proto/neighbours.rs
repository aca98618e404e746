//! Tickets for blobs of other nodes.

use wharf_proto::neighbours::{is_valid_ticket, sign_ticket};
use wharf_proto::v1::ImageBlob;

#[test]
fn a_ticket_is_for_one_reader_and_one_blob_at_one_node() {
    let blob = |image: &str, target: &str, digest: &str| ImageBlob {
        image: image.to_owned(),
        target: target.to_owned(),
        digest: digest.to_owned(),
    };
    let own = blob("app", "t", "d");
    let ticket = sign_ticket(b"key", "1", &own);
    assert!(is_valid_ticket(b"key", "1", &own, &ticket));
    assert!(!is_valid_ticket(b"key", "2", &own, &ticket));
    assert!(!is_valid_ticket(b"other", "1", &own, &ticket));
    assert!(!is_valid_ticket(b"key", "1", &own, b""));
    for other in [blob("db", "t", "d"), blob("app", "u", "d"), blob("app", "t", "e"), blob("ap", "pt", "d")] {
        assert!(!is_valid_ticket(b"key", "1", &other, &ticket));
    }
}
