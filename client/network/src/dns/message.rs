//! Reads the question of a DNS request and writes responses. All other records pass through without being parsed.

use std::net::Ipv4Addr;

use hickory_proto::op::{Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

use crate::callers::Protocol;

/// Short, because a bare name gets another address when the caller's job gains a group with that name.
const TTL_SECONDS: u32 = 5;
/// The size of a UDP response that every resolver accepts (RFC 1035).
const UDP_BYTES: u16 = 512;

/// A request with exactly one question.
#[derive(Debug)]
pub struct Request {
    header: Header,
    question: Query,
}

impl Request {
    /// Returns `None` for a response or a malformed request. Neither is answered, which prevents loops.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(bytes);
        let header = Header::read(&mut decoder).ok()?;
        if header.metadata.message_type != MessageType::Query || header.counts.queries != 1 {
            return None;
        }
        Some(Self { header, question: Query::read(&mut decoder).ok()? })
    }

    #[must_use]
    pub fn labels(&self) -> Vec<&[u8]> {
        self.question.name.iter().collect()
    }

    /// Returns false for updates, notifications and zone transfers, which name servers often allow by address.
    #[must_use]
    pub fn is_lookup(&self) -> bool {
        self.header.metadata.op_code == OpCode::Query
            && !matches!(self.question.query_type, RecordType::AXFR | RecordType::IXFR)
    }

    /// Returns the response for a name that exists. It is empty unless the question asks for an IPv4 address.
    #[must_use]
    pub fn answer(&self, address: Ipv4Addr) -> Option<Vec<u8>> {
        self.answer_all(&[address], Protocol::Udp)
    }

    /// Like [`Self::answer`]. If the addresses do not fit, the response is marked as truncated, and the caller's
    /// resolver asks again over TCP.
    pub(super) fn answer_all(&self, addresses: &[Ipv4Addr], protocol: Protocol) -> Option<Vec<u8>> {
        let mut response = self.response(ResponseCode::NoError);
        if (self.question.query_type, self.question.query_class) == (RecordType::A, DNSClass::IN) {
            for &address in addresses {
                let name = self.question.name.clone();
                response.add_answer(Record::from_rdata(name, TTL_SECONDS, RData::A(address.into())));
            }
        }

        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(if matches!(protocol, Protocol::Udp) { UDP_BYTES } else { u16::MAX });
        response.emit(&mut encoder).ok()?;

        // The buffer may end with a part of the record that did not fit.
        let length = encoder.offset();
        bytes.truncate(length);
        Some(bytes)
    }

    #[must_use]
    pub fn error(&self, code: ResponseCode) -> Option<Vec<u8>> {
        self.response(code).to_vec().ok()
    }

    fn response(&self, code: ResponseCode) -> Message {
        let mut response = Message::response(self.header.metadata.id, self.header.metadata.op_code);
        response.metadata = Metadata::response_from_request(&self.header.metadata);
        response.metadata.response_code = code;
        response.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        response.metadata.recursion_available = true;
        response.add_query(self.question.clone());
        response
    }
}

/// Returns whether a resolver would try its next name server after this response.
pub(super) fn is_server_failure(response: &[u8]) -> bool {
    use ResponseCode::{NotImp, Refused, ServFail};
    let header = Header::read(&mut BinDecoder::new(response));
    header.map_or(true, |header| matches!(header.metadata.response_code, ServFail | Refused | NotImp))
}

#[cfg(test)]
pub(super) mod tests {
    use hickory_proto::rr::Name;

    use super::*;

    pub(in crate::dns) fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message.to_vec().unwrap()
    }

    #[test]
    fn only_a_question_for_an_ipv4_address_gets_a_record() {
        for (kind, records) in [(RecordType::A, 1), (RecordType::AAAA, 0), (RecordType::SRV, 0)] {
            let question = query("Db.", kind);
            let bytes = Request::parse(&question).unwrap().answer(Ipv4Addr::new(198, 18, 0, 1)).unwrap();
            assert!(bytes[12..].starts_with(&question[12..]), "the question keeps its case");
            let Message { metadata, answers, .. } = Message::from_vec(&bytes).unwrap();
            assert_eq!((metadata.id, metadata.response_code), (7, ResponseCode::NoError));
            assert_eq!(answers.len(), records);
            assert!(Request::parse(&bytes).is_none(), "a response is never answered");
        }
    }

    #[test]
    fn long_answer_is_complete_only_over_tcp() {
        let addresses: Vec<Ipv4Addr> = (0..100).map(Ipv4Addr::from_bits).collect();
        let request = Request::parse(&query("tasks.db.", RecordType::A)).unwrap();
        for (protocol, records, is_truncated) in [(Protocol::Udp, 30, true), (Protocol::Tcp, 100, false)] {
            let bytes = request.answer_all(&addresses, protocol).unwrap();
            let Message { metadata, answers, .. } = Message::from_vec(&bytes).unwrap();
            assert_eq!((answers.len(), metadata.truncation), (records, is_truncated));
            assert_eq!(bytes.len(), 26 + 16 * records);
        }
    }

    #[test]
    fn truncated_and_looping_names_are_rejected() {
        let question = query("db.example.", RecordType::A);
        assert!((0..question.len()).all(|length| Request::parse(&question[..length]).is_none()));
        assert!(Request::parse(&[&question[..12], &[0xc0, 12, 0, 1, 0, 1]].concat()).is_none());
    }
}
