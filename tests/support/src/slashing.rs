//! A mock of the Cosmos SDK's slashing and staking modules, for [`super::rpc`].
//!
//! It encodes the protobuf replies by hand, so the first argument of `nested` and `number` is a
//! field number of the SDK's message.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bech32::{Bech32, Hrp};
use prost::encoding::{bytes, int64};
use serde_json::{Value, json};

/// One validator, on a chain that allows 20 misses in 40 blocks.
#[derive(Clone, Copy, Default)]
pub struct Slashing {
    pub missed: i64,
    pub start_height: i64,
    /// In Unix seconds. The validator is jailed unless this is 0.
    pub jailed_until: i64,
    pub is_tombstoned: bool,
}

fn nested(tag: u32, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut field = Vec::new();
    bytes::encode(tag, &Into::<Vec<u8>>::into(value), &mut field);
    field
}

fn number(tag: u32, value: impl Into<i64>) -> Vec<u8> {
    let mut field = Vec::new();
    int64::encode(tag, &value.into(), &mut field);
    field
}

impl Slashing {
    /// The result of an `/abci_query`. `address` is the validator's address in hex.
    pub fn answer(self, path: &str, address: &str, height: usize) -> Value {
        // The prefix differs from the default of `bech32_prefix`, so the cosigner must learn it
        // from the chain.
        let prefix = Hrp::parse("mockvalcons").unwrap();
        let valcons = bech32::encode::<Bech32>(prefix, &hex::decode(address).unwrap()).unwrap();
        let is_jailed = self.jailed_until != 0;

        let value = if path.contains("/Params") {
            // A window of 40 blocks, of which 0.5 (with 18 decimals) must be signed.
            nested(1, [number(1, 40), nested(2, "500000000000000000")].concat())
        } else if path.contains("/SigningInfos") || path.contains(&hex::encode(&valcons)) {
            // The address, start height, end of the jail time, tombstone flag and missed blocks.
            let fields = [
                nested(1, valcons),
                number(2, self.start_height),
                nested(4, number(1, self.jailed_until)),
                number(5, self.is_tombstoned),
                number(6, self.missed),
            ];
            nested(1, fields.concat())
        } else if path.contains("data=0x22") {
            // The staking store's operator address for a consensus address. Any value will do.
            vec![7; 20]
        } else if path.contains("data=0x21") {
            // The staking store's validator: its jailed flag, and status 2 (unbonding) or 3
            // (bonded).
            [number(3, is_jailed), number(4, if is_jailed { 2 } else { 3 })].concat()
        } else {
            // The SDK's error code for an unknown request.
            return json!({ "response": { "code": 6 } });
        };
        json!({ "response": { "code": 0, "value": STANDARD.encode(value), "height": height.to_string() } })
    }
}
