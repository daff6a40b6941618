//! A cosigner's answer to a relay's ping. It carries a [`RouteReport`] in extra fields of the
//! `PingResponse`, which a relay of 0.3.0 ignores.

use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::signing::RouteReport;
use prost::Message;

/// The part of privval's `Message` that holds a `PingResponse`.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "8")]
    pong: Option<Pong>,
}

#[derive(Message)]
struct Pong {
    #[prost(uint32, tag = "1000")]
    member: u32,
    #[prost(uint32, optional, tag = "1001")]
    best_cost_micros: Option<u32>,
    #[prost(uint32, optional, tag = "1002")]
    distance_micros: Option<u32>,
    #[prost(uint32, tag = "1003")]
    final_denials: u32,
}

/// Encodes the answer with its length prefix.
pub fn encode(report: Option<RouteReport>) -> Vec<u8> {
    let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    let pong = report.map(|report| Pong {
        member: report.member.get().into(),
        best_cost_micros: report.best_cost.map(micros),
        distance_micros: report.distance.map(micros),
        final_denials: report.final_denials.into(),
    });
    Envelope { pong: Some(pong.unwrap_or_default()) }.encode_length_delimited_to_vec()
}

pub fn parse(message: &[u8]) -> Option<RouteReport> {
    let pong = Envelope::decode(message).ok()?.pong?;
    let time = |micros: u32| Duration::from_micros(micros.into());
    Some(RouteReport {
        member: MemberId::new(pong.member.into()).ok()?,
        best_cost: pong.best_cost_micros.map(time),
        distance: pong.distance_micros.map(time),
        final_denials: u16::try_from(pong.final_denials).ok().filter(|count| *count > 0)?,
    })
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{Reply, proto};

    use super::*;

    #[test]
    fn report_travels_in_an_ordinary_ping_response() {
        let report = RouteReport {
            member: MemberId::new(3).unwrap(),
            best_cost: Some(Duration::ZERO),
            distance: None,
            final_denials: 2,
        };
        let frame = encode(Some(report));
        assert_eq!(parse(&frame[1..]), Some(report));
        let message = proto::Message::decode(&frame[1..]).unwrap();
        assert!(matches!(message.sum, Some(proto::message::Sum::PingResponse(_))));

        assert_eq!(encode(None), Reply::Ping.encode());
        assert_eq!(parse(&encode(None)[1..]), None);
    }
}
