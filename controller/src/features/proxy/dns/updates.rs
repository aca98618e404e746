//! Changes records at a name server with dynamic updates (RFC 2136).

mod addresses;
mod key;

pub(super) use addresses::change_addresses;
pub(in crate::features::proxy) use key::UpdateKey;

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Error, Result, anyhow};
use hickory_resolver::proto::{
    op::{Message, Query, ResponseCode, update_message},
    rr::{Name, RData, Record, RecordSet, RecordType, rdata::TXT},
};
use reqwest::Url;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{DNS_PORT, RECORD_TTL};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Zone at its primary server.
struct Zone {
    /// Address of the primary server, as `HOST:PORT`.
    server: String,
    key: UpdateKey,
    name: Name,
}

/// Record that was created at a name server.
pub(super) struct AddedRecord {
    zone: Zone,
    records: RecordSet,
}

impl AddedRecord {
    /// Creates a TXT record at the server with a URL such as `dns://ns1.example.org`. Other values of the
    /// name stay.
    pub(super) async fn add(url: &str, key: UpdateKey, name: &str, value: &str) -> Result<Self> {
        let name = parse_name(name)?;
        let zone = Zone::find(url, key, &name).await?;
        let record = Record::from_rdata(name, RECORD_TTL, create_text(value.to_owned())?);
        let added = AddedRecord { zone, records: record.into() };
        // The two flags are `must_exist` and `use_edns`.
        added
            .send(update_message::append(added.records.clone(), added.zone.name.clone(), false, false))
            .await?;
        Ok(added)
    }

    pub(super) async fn remove(self) -> Result<()> {
        self.send(update_message::delete_by_rdata(self.records.clone(), self.zone.name.clone(), false)).await
    }

    async fn send(&self, update: Message) -> Result<()> {
        match self.zone.send(update).await? {
            ResponseCode::NoError => Ok(()),
            code => Err(self.zone.explain_refusal(code, "TXT")),
        }
    }
}

impl Zone {
    /// Returns the innermost zone of a name that the server has.
    async fn find(url: &str, key: UpdateKey, name: &Name) -> Result<Zone> {
        let url = Url::parse(url).map_err(|error| anyhow!("{error}"))?;
        let server = format!("{}:{}", url.host_str().unwrap_or_default(), url.port().unwrap_or(DNS_PORT));
        let mut zone = name.clone();
        while !zone.is_root() {
            let answer = ask(&server, &key, &zone, RecordType::SOA).await?;
            let is_start = |record: &Record| record.record_type() == RecordType::SOA && record.name == zone;
            if answer.metadata.authoritative && answer.answers.iter().any(is_start) {
                return Ok(Zone { server, key, name: zone });
            }
            zone = zone.base_name();
        }
        Err(anyhow!("{server} has no zone with this name; --dns-url must name the zone's primary server"))
    }

    async fn send(&self, update: Message) -> Result<ResponseCode> {
        Ok(exchange(&self.server, &self.key, update).await?.metadata.response_code)
    }

    /// Returns the error for a refused update of records with these types.
    fn explain_refusal(&self, code: ResponseCode, types: &str) -> Error {
        let Zone { server, key, name } = self;
        anyhow!(
            "{server} answers {code:?}; check that the key {} may update {types} records in the zone {name}",
            key.name
        )
    }
}

fn parse_name(name: &str) -> Result<Name> {
    Name::from_ascii(format!("{name}.")).map_err(|error| anyhow!("{error}"))
}

fn create_text(text: String) -> Result<RData> {
    TXT::try_from(text).map(RData::TXT).map_err(|error| anyhow!("{error}"))
}

/// Asks a server for its own records. The query is signed like an update, because BIND can choose its view of
/// a zone by the key.
async fn ask(server: &str, key: &UpdateKey, name: &Name, kind: RecordType) -> Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = false;
    question.add_query(Query::query(name.clone(), kind));
    exchange(server, key, question).await
}

/// Signs a message, sends it over TCP, and returns the answer if its signature is valid.
async fn exchange(server: &str, key: &UpdateKey, mut message: Message) -> Result<Message> {
    let read_clock = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let request_mac = key.sign(&mut message, read_clock())?;
    let send = async {
        let request = message.to_vec()?;
        let mut stream = TcpStream::connect(server).await?;
        // Over TCP, each DNS message is preceded by its length in two bytes.
        stream.write_all(&[&u16::try_from(request.len())?.to_be_bytes(), &request[..]].concat()).await?;
        let mut bytes = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut bytes).await?;
        anyhow::Ok((Message::from_vec(&bytes)?, bytes))
    };
    let result = timeout(REQUEST_TIMEOUT, send).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let (answer, bytes) =
        result.map_err(|error| anyhow!("the leader gets no answer from {server} over TCP: {error}"))?;
    // Knot DNS does not sign its refusal of a name outside its zones, so the cause can also be the server.
    key.verify(&bytes, &request_mac, read_clock()).map_err(|reason| {
        anyhow!(
            "{server} answers {:?}, and {reason}; check the key {}, the clocks, and that --dns-url names the zone's primary server",
            answer.metadata.response_code,
            key.name
        )
    })?;
    Ok(answer)
}
