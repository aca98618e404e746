//! Changes records at a name server with dynamic updates (RFC 2136), which are signed with TSIG (RFC 8945).

mod addresses;

pub(super) use addresses::change_addresses;

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Error, Result, anyhow, bail};
use base64::{Engine, engine::general_purpose::STANDARD};
use hickory_resolver::proto::{
    op::{Message, Query, ResponseCode, update_message},
    rr::{
        Name, RData, Record, RecordSet, RecordType,
        rdata::{
            TXT,
            tsig::{TSIG, TsigAlgorithm, make_tsig_record, message_tbs},
        },
    },
};
use reqwest::Url;
use ring::hmac;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{DNS_PORT, RECORD_TTL};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Allowed difference of the clocks in seconds. RFC 8945 recommends it.
const CLOCK_TOLERANCE: u16 = 300;

/// Key that signs updates.
#[derive(Clone)]
pub(in crate::features::proxy) struct UpdateKey {
    name: Name,
    algorithm: TsigAlgorithm,
    secret: hmac::Key,
}

impl std::str::FromStr for UpdateKey {
    type Err = Error;

    /// Parses the form of `nsupdate -y`.
    fn from_str(text: &str) -> Result<Self> {
        let (algorithm, name, secret) = match text.split(':').collect::<Vec<_>>()[..] {
            [name, secret] => ("hmac-sha256", name, secret),
            [algorithm, name, secret] => (algorithm, name, secret),
            _ => bail!("rfc2136 needs --dns-credentials-file with ALGORITHM:NAME:SECRET"),
        };
        let (algorithm, hash) = match algorithm.to_ascii_lowercase().as_str() {
            "hmac-sha256" => (TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
            "hmac-sha384" => (TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
            "hmac-sha512" => (TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
            _ => bail!("the key's algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512"),
        };
        let name = Name::from_ascii(format!("{}.", name.trim_end_matches('.')));
        let name = name.ok().filter(|name| !name.is_root()).context("the key's name is no domain name")?;
        let secret = STANDARD.decode(secret).ok().filter(|secret| !secret.is_empty());
        let secret = hmac::Key::new(hash, &secret.context("the key's secret is not in Base64")?);
        Ok(UpdateKey { name: name.to_lowercase(), algorithm, secret })
    }
}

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
            let answer = ask(&server, &zone, RecordType::SOA).await?;
            let is_start = |record: &Record| record.record_type() == RecordType::SOA && record.name == zone;
            if answer.metadata.authoritative && answer.answers.iter().any(is_start) {
                return Ok(Zone { server, key, name: zone });
            }
            zone = zone.base_name();
        }
        Err(anyhow!("{server} has no zone with this name; --dns-url must name the zone's primary server"))
    }

    /// Signs and sends an update. The signature of the answer is not checked: a forged success changes no
    /// record.
    async fn send(&self, mut update: Message) -> Result<ResponseCode> {
        let Zone { server, key, .. } = self;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let id = update.metadata.id;
        let fields = TSIG::new(key.algorithm.clone(), now, CLOCK_TOLERANCE, Vec::new(), id, None, Vec::new());
        let signed = message_tbs(&update, &fields, &key.name).map_err(|error| anyhow!("{error}"))?;
        let fields = fields.set_mac(hmac::sign(&key.secret, &signed).as_ref().to_vec());
        update.signature = Some(Box::new(make_tsig_record(key.name.clone(), fields)));
        Ok(exchange(server, &update).await?.metadata.response_code)
    }

    /// Returns the error for a refused update of records with these types.
    fn explain_refusal(&self, code: ResponseCode, types: &str) -> Error {
        let Zone { server, key, name } = self;
        anyhow!(
            "{server} answers {code:?}; check the key {}, that it may update {types} records in the zone {name}, and the clocks",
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

/// Asks a server for its own records.
async fn ask(server: &str, name: &Name, kind: RecordType) -> Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = false;
    question.add_query(Query::query(name.clone(), kind));
    exchange(server, &question).await
}

/// Sends a message over TCP, and returns the answer.
async fn exchange(server: &str, message: &Message) -> Result<Message> {
    let send = async {
        let request = message.to_vec()?;
        let mut stream = TcpStream::connect(server).await?;
        // Over TCP, each DNS message is preceded by its length in two bytes.
        stream.write_all(&[&u16::try_from(request.len())?.to_be_bytes(), &request[..]].concat()).await?;
        let mut answer = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut answer).await?;
        anyhow::Ok(Message::from_vec(&answer)?)
    };
    let answer = timeout(REQUEST_TIMEOUT, send).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    answer.map_err(|error| anyhow!("the leader gets no answer from {server} over TCP: {error}"))
}
