//! Changes the A and AAAA records of a host name with one dynamic update (RFC 2136).
//!
//! Each address that the cluster adds gets a *mark* that shows its owner: a TXT record at `_wharf.HOST` with
//! the text `wharf-cluster=ID ADDRESS`. The update is a compare-and-swap: its prerequisites are the records
//! that were read before. In an update message, the answer section holds the prerequisites, and the authority
//! section holds the changes.

use std::{collections::BTreeSet, net::IpAddr};

use anyhow::{Result, bail};
use hickory_resolver::proto::{
    op::{Message, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA},
    },
};

use super::{UpdateKey, Zone, ask, create_text, parse_name};
use crate::features::proxy::dns::MARK_PREFIX;
use wharf_leader::routing::addresses::{FoundRecords, RecordPlan};
use wharf_model::DnsApi;

/// Reads the addresses of a name, and changes them as `decide` says, in one update.
pub(in crate::features::proxy::dns) async fn change_addresses(
    url: &str,
    key: UpdateKey,
    host: &str,
    mark: &str,
    decide: impl FnOnce(&FoundRecords) -> RecordPlan,
) -> Result<RecordPlan> {
    let name = parse_name(host)?;
    // A star is a wildcard only as the first label, so the marks of `*.example.org` get a name without it.
    let marks_name = parse_name(&match host.strip_prefix("*.") {
        Some(domain) => format!("_wharf-wildcard.{domain}"),
        None => format!("_wharf.{host}"),
    })?;
    let zone = Zone::find(url, key, &name).await?;
    let mut records = zone.read(&name, RecordType::A).await?;
    records.extend(zone.read(&name, RecordType::AAAA).await?);
    // Records that come from a wildcard do not belong to this name.
    if !records.is_empty() && !zone.has_name(&name).await? {
        records.clear();
    }
    let marks = zone.read(&marks_name, RecordType::TXT).await?;
    let found = read_records(&records, &marks);
    let plan = decide(&found);
    if plan.add.is_empty() && plan.remove.is_empty() {
        return Ok(plan);
    }

    let mut update = zone.begin_update();
    add_prerequisites(&mut update, &name, &records);
    add_deletions(&mut update, &plan, &found, &records, &marks);
    // Add each new address with its mark.
    let ttl = u32::try_from(DnsApi::Rfc2136.address_ttl().as_secs())?;
    for address in &plan.add {
        let data = match *address {
            IpAddr::V4(address) => RData::A(A(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA(address)),
        };
        update.add_authority(Record::from_rdata(name.clone(), ttl, data));
        let text = create_text(format!("{MARK_PREFIX}{mark} {address}"))?;
        update.add_authority(Record::from_rdata(marks_name.clone(), ttl, text));
    }
    match zone.send(update).await? {
        ResponseCode::NoError => Ok(plan),
        // A prerequisite has failed.
        ResponseCode::YXRRSet | ResponseCode::NXRRSet => bail!("somebody else is changing the records"),
        code => Err(zone.explain_refusal(code, "A, AAAA and TXT")),
    }
}

/// Requires that a name still has exactly the `records` that were read. The server then refuses the update if
/// somebody has changed the addresses meanwhile.
fn add_prerequisites(update: &mut Message, name: &Name, records: &[Record]) {
    for kind in [RecordType::A, RecordType::AAAA, RecordType::CNAME] {
        let of_kind: Vec<&Record> = records.iter().filter(|record| record.record_type() == kind).collect();
        if of_kind.is_empty() {
            // The class `NONE` means that no record of the type may exist.
            update.add_answer(with_class(Record::update0(name.clone(), 0, kind), DNSClass::NONE));
        }
        for record in of_kind {
            update.add_answer(with_class(record.clone(), DNSClass::IN));
        }
    }
}

/// Deletes the records and marks of the addresses that a plan changes, and the marks that have no address. An
/// address that the plan adds is deleted first too, because it may exist with the mark of another owner.
fn add_deletions(
    update: &mut Message,
    plan: &RecordPlan,
    found: &FoundRecords,
    records: &[Record],
    marks: &[Record],
) {
    let changed: BTreeSet<IpAddr> = &plan.add | &plan.remove;
    let old_records = records
        .iter()
        .filter(|record| read_address(record).is_some_and(|address| changed.contains(&address)));
    let is_obsolete = |address: &IpAddr| changed.contains(address) || !found.addresses.contains_key(address);
    let old_marks =
        marks.iter().filter(|record| read_mark(record).is_some_and(|(address, _)| is_obsolete(&address)));
    for record in old_records.chain(old_marks) {
        // In a change, the class `NONE` deletes the record.
        update.add_authority(with_class(record.clone(), DNSClass::NONE));
    }
}

impl Zone {
    /// Returns the records of a name with this type, or its CNAME. They may come from a wildcard.
    async fn read(&self, name: &Name, kind: RecordType) -> Result<Vec<Record>> {
        let answer = ask(&self.server, &self.key, name, kind).await?;
        let code = answer.metadata.response_code;
        if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
            bail!("{} answers a query for {name} with {code:?}", self.server);
        }
        if !answer.metadata.authoritative {
            bail!("the zone {} delegates {name} to another server", self.name);
        }
        Ok(answer.answers.into_iter().filter(|record| record.name == *name).collect())
    }

    /// Returns whether a name has records of its own. Unlike a query, the prerequisite of an update ignores
    /// wildcards.
    async fn has_name(&self, name: &Name) -> Result<bool> {
        let mut update = self.begin_update();
        update.add_answer(with_class(Record::update0(name.clone(), 0, RecordType::ANY), DNSClass::ANY));
        match self.send(update).await? {
            ResponseCode::NoError => Ok(true),
            ResponseCode::NXDomain => Ok(false),
            code => Err(self.explain_refusal(code, "A, AAAA and TXT")),
        }
    }

    /// Returns an empty update. Its answers are the prerequisites, and its authorities are the changes (RFC
    /// 2136, 2).
    fn begin_update(&self) -> Message {
        let mut update = Message::query();
        update.metadata.op_code = OpCode::Update;
        update.metadata.recursion_desired = false;
        update.add_query(Query::query(self.name.clone(), RecordType::SOA));
        update
    }
}

/// Returns a record as a prerequisite or a deletion. The class says which.
fn with_class(mut record: Record, class: DNSClass) -> Record {
    record.dns_class = class;
    record.ttl = 0;
    record
}

fn read_address(record: &Record) -> Option<IpAddr> {
    match &record.data {
        RData::A(address) => Some(address.0.into()),
        RData::AAAA(address) => Some(address.0.into()),
        _ => None,
    }
}

/// Returns the address that a TXT record marks, and the id of the cluster.
fn read_mark(record: &Record) -> Option<(IpAddr, String)> {
    let RData::TXT(text) = &record.data else { return None };
    let text = std::str::from_utf8(text.txt_data.first()?).ok()?;
    let (cluster, address) = text.strip_prefix(MARK_PREFIX)?.split_once(' ')?;
    Some((address.parse().ok()?, cluster.to_owned()))
}

fn read_records(records: &[Record], marks: &[Record]) -> FoundRecords {
    let find_mark = |address: IpAddr| {
        marks.iter().filter_map(read_mark).find(|(marked, _)| *marked == address).map(|(_, cluster)| cluster)
    };
    let alias = records.iter().find_map(|record| match &record.data {
        RData::CNAME(target) => Some(target.0.to_ascii().trim_end_matches('.').to_owned()),
        _ => None,
    });
    let addresses = records.iter().filter_map(read_address).map(|address| (address, find_mark(address)));
    FoundRecords { addresses: addresses.collect(), alias }
}
