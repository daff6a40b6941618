//! The fields of the SDK's protobuf messages that show whether a validator is bonded, jailed or
//! tombstoned, and how many blocks it has missed and may miss. All functions are pure, and return
//! `None` for a value that the SDK cannot have sent.

use bech32::Hrp;
use cosigner_engine::standing::{Allowance, SigningRecord, StakingRecord};
use prost::Message;

/// The last of the three values of `BondStatus`, after unbonded and unbonding.
const BONDED: i32 = 3;

/// The first byte of a rotation entry for a key that is no longer in use.
const ROTATED_FROM: u8 = 1;

#[derive(Message)]
pub(super) struct SigningInfoRequest {
    #[prost(string, tag = "1")]
    pub(super) cons_address: String,
}

#[derive(Message)]
pub(super) struct SigningInfosRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) pagination: Option<PageRequest>,
}

#[derive(Message)]
pub(super) struct PageRequest {
    #[prost(uint64, tag = "3")]
    pub(super) limit: u64,
}

#[derive(Message)]
struct ParamsResponse {
    #[prost(message, optional, tag = "1")]
    params: Option<Params>,
}

#[derive(Message)]
struct Params {
    #[prost(int64, tag = "1")]
    signed_blocks_window: i64,
    /// The digits of an SDK decimal.
    #[prost(string, tag = "2")]
    min_signed_per_window: String,
}

/// The response to both `SigningInfo` and `SigningInfos`, which have the same encoding.
#[derive(Message)]
struct SigningInfos {
    #[prost(message, repeated, tag = "1")]
    infos: Vec<SigningInfo>,
}

#[derive(Message)]
struct SigningInfo {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(int64, tag = "2")]
    start_height: i64,
    #[prost(message, optional, tag = "4")]
    jailed_until: Option<Timestamp>,
    #[prost(bool, tag = "5")]
    tombstoned: bool,
    #[prost(int64, tag = "6")]
    missed_blocks_counter: i64,
}

#[derive(Message)]
struct Timestamp {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Message)]
struct Validator {
    #[prost(bool, tag = "3")]
    jailed: bool,
    #[prost(int32, tag = "4")]
    status: i32,
}

pub(super) fn allowance(value: &[u8]) -> Option<Allowance> {
    let params = ParamsResponse::decode(value).ok()?.params?;
    let window = params.signed_blocks_window.try_into().ok()?;
    Allowance::new(window, params.min_signed_per_window.parse().ok()?)
}

/// The prefix of the addresses in a list of signing records.
pub(super) fn prefix(value: &[u8]) -> Option<Hrp> {
    let infos = SigningInfos::decode(value).ok()?.infos;
    infos.iter().find_map(|info| Some(bech32::decode(&info.address).ok()?.0))
}

pub(super) fn signing_record(value: &[u8], address: &[u8]) -> Option<SigningRecord> {
    let [info] = <[SigningInfo; 1]>::try_from(SigningInfos::decode(value).ok()?.infos).ok()?;
    record_of(info, address)
}

pub(super) fn stored_signing_record(value: &[u8], address: &[u8]) -> Option<SigningRecord> {
    record_of(SigningInfo::decode(value).ok()?, address)
}

/// Refuses the record of another address, which a cache that ignores the query could serve. The
/// prefix may differ, because a record keeps the one that the chain had when it was created.
fn record_of(info: SigningInfo, address: &[u8]) -> Option<SigningRecord> {
    if !info.address.is_empty() && bech32::decode(&info.address).ok()?.1 != address {
        return None;
    }

    Some(SigningRecord {
        start_height: info.start_height,
        missed_blocks: info.missed_blocks_counter.try_into().ok()?,
        jailed_until: info.jailed_until?.seconds,
        is_tombstoned: info.tombstoned,
    })
}

pub(super) fn staking_record(value: &[u8]) -> Option<StakingRecord> {
    let Validator { jailed, status } = Validator::decode(value).ok()?;
    let record = StakingRecord::Validator { is_jailed: jailed, is_bonded: status == BONDED };
    (1..=BONDED).contains(&status).then_some(record)
}

/// Checks the whole form, because another SDK version may use this key for something else.
pub(super) fn is_rotated_away(value: &[u8]) -> bool {
    matches!(value, [ROTATED_FROM, length @ 1..=u8::MAX, operator @ ..] if operator.len() == usize::from(*length))
}
