//! Writes a watermark as CometBFT's `priv_validator_state.json`.
//!
//! FilePV (`privval/file.go`, `CheckHRS`) refuses everything lower. Without sign bytes it also
//! refuses exactly this height, round and step ("no `SignBytes` found"). With sign bytes but
//! without a signature it would panic, so both are written or neither.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::Hrs;
use serde::Serialize;

/// `FilePVLastSignState`, its fields in CometBFT's order and types.
#[derive(Serialize)]
struct File {
    height: String,
    round: i32,
    step: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    signature: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signbytes: Option<String>,
}

/// Returns the text of the file. `signed` has the sign bytes and the signature over them, if both
/// are known. A floor (`Record::floor`) is written as the last round and step that FilePV can hold,
/// 2147483647 and 3, so that it refuses all of that height. A floor at height 0 means that the key
/// may sign from height 1 on. It is written as the file of a key that never signed, because no
/// chain has a height 0.
#[must_use]
pub fn to_cometbft_state(hrs: Option<Hrs>, signed: Option<(&[u8], &[u8])>) -> String {
    let hrs = hrs.filter(|hrs| hrs.height.get() > 0 || signed.is_some());
    let (height, round, step) =
        hrs.map_or((0, 0, 0), |hrs| (hrs.height.get(), hrs.round.get(), hrs.step.number()));

    let file = File {
        height: height.to_string(),
        round,
        step,
        signature: signed.map(|(_, signature)| BASE64.encode(signature)),
        signbytes: signed.map(|(sign_bytes, _)| hex::encode_upper(sign_bytes)),
    };

    // Strings and numbers can always be encoded.
    let mut text = serde_json::to_string_pretty(&file).unwrap_or_default();
    text.push('\n');
    text
}
