//! Parses and encodes DNS messages (RFC 1035), with the size limits of RFC 6891. The node's DNS server for
//! containers uses this module.

use hickory_resolver::proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_resolver::proto::rr::Record;
use hickory_resolver::proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

/// Size limit for responses over UDP in bytes, which the server also announces for queries. It is the minimum
/// MTU of IPv6 (1280 bytes) less 48 bytes for the headers, so that no link with IPv6 fragments the datagrams.
const MAX_DATAGRAM: u16 = 1232;
/// Size limit in bytes for responses over UDP to clients that announce no limit.
const DEFAULT_DATAGRAM: u16 = 512;

/// Transport protocol of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// A single datagram. Records that don't fit are left out, and the client queries again over TCP.
    Udp,
    /// A TCP stream.
    Tcp,
}

/// Result of parsing a received message.
#[derive(Debug)]
pub enum ParsedMessage {
    /// A query.
    Query(DnsQuery),
    /// An invalid or unsupported message, with the response to it.
    Rejected(Vec<u8>),
    /// A message that gets no response, because its header is truncated or it is a response itself.
    Ignored,
}

/// Query, with the properties that the response depends on.
#[derive(Debug)]
pub struct DnsQuery {
    /// The requested name and record type.
    pub query: Query,
    metadata: Metadata,
    /// Size limit for datagrams that the client announced, if any.
    max_datagram: Option<u16>,
}

/// Contents of a response.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Answer {
    /// Response code.
    pub code: ResponseCode,
    /// Set if the answer comes from the cluster's data.
    pub authoritative: bool,
    /// The requested records.
    pub answers: Vec<Record>,
    /// Set if the first of these records must stay the first, because it is the client's own address.
    pub keeps_first_record: bool,
    /// Authority section.
    pub authorities: Vec<Record>,
    /// Additional records, which the client would query next.
    pub additionals: Vec<Record>,
}

impl Answer {
    /// Returns an answer without records.
    pub fn without_records(code: ResponseCode) -> Self {
        Answer { code, ..Answer::default() }
    }
}

/// Parses a received message.
pub fn parse(bytes: &[u8]) -> ParsedMessage {
    let Ok(header) = Header::read(&mut BinDecoder::new(bytes)) else { return ParsedMessage::Ignored };
    let metadata = header.metadata;
    if metadata.message_type == MessageType::Response {
        return ParsedMessage::Ignored;
    }
    if metadata.op_code != OpCode::Query {
        return reject(&metadata, ResponseCode::NotImp);
    }
    let Ok(message) = Message::from_vec(bytes) else { return reject(&metadata, ResponseCode::FormErr) };
    let max_datagram = message.edns.as_ref().map(Edns::max_payload);
    match <[Query; 1]>::try_from(message.queries) {
        Ok([query]) => ParsedMessage::Query(DnsQuery { query, metadata, max_datagram }),
        Err(_) => reject(&metadata, ResponseCode::FormErr),
    }
}

fn reject(query: &Metadata, code: ResponseCode) -> ParsedMessage {
    Message::error_msg(query.id, query.op_code, code)
        .to_vec()
        .map_or(ParsedMessage::Ignored, ParsedMessage::Rejected)
}

impl DnsQuery {
    /// Encodes the response. Records that don't fit are left out, and the response is marked as truncated.
    pub fn encode_response(&self, answer: Answer, transport: Transport) -> Vec<u8> {
        let mut message = Message::response(self.metadata.id, OpCode::Query);
        message.metadata = Metadata::response_from_request(&self.metadata);
        message.metadata.recursion_available = true;
        message.metadata.authoritative = answer.authoritative;
        message.metadata.response_code = answer.code;
        message.queries = vec![self.query.clone()];
        message.answers = answer.answers;
        message.authorities = answer.authorities;
        message.additionals = answer.additionals;
        // A response may have an EDNS record (RFC 6891) only if the query had one.
        if self.max_datagram.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_DATAGRAM);
            message.set_edns(edns);
        }
        let max_size = match transport {
            Transport::Udp => self.max_datagram.unwrap_or_default().clamp(DEFAULT_DATAGRAM, MAX_DATAGRAM),
            Transport::Tcp => u16::MAX,
        };
        let mut bytes = Vec::with_capacity(usize::from(DEFAULT_DATAGRAM));
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(max_size);
        if let Err(error) = message.emit(&mut encoder) {
            tracing::warn!(%error, name = %self.query.name, "cannot encode a DNS response");
            let failed = Message::error_msg(self.metadata.id, OpCode::Query, ResponseCode::ServFail);
            return failed.to_vec().unwrap_or_default();
        }
        bytes
    }
}
