//! State files of the signers that validators migrate from, signed as those signers would sign
//! them.

// Each test binary uses only part of this module.
#![allow(dead_code)]
// A panic in a helper fails the test, as intended.
#![allow(clippy::unwrap_used)]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::frost::deal::Dealt;
use cosigner::privval::{BlockId, Fields, Vote, VoteKind, sign_bytes};
use cosigner::types::{ChainId, Height, MemberId, Round, Timestamp};
use ed25519_dalek::{Signer as _, SigningKey};

/// A precommit in round 0, and a signature over it.
#[derive(Clone)]
pub struct Precommit {
    pub height: i64,
    pub sign_bytes: Vec<u8>,
    pub signature: Vec<u8>,
}

impl Precommit {
    /// Signs with the key of the `ceremony` module.
    pub fn new(chain: &str, height: i64, block: u8) -> Self {
        Self::from_seed(
            std::array::from_fn(|index| u8::try_from(index).unwrap()),
            chain,
            height,
            block,
        )
    }

    /// Signs with the key of another seed.
    pub fn from_seed(seed: [u8; 32], chain: &str, height: i64, block: u8) -> Self {
        let hash = Some([block; 32]);
        let fields = Fields::Vote(Vote {
            kind: VoteKind::Precommit,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: BlockId::new(hash, 1, hash),
            timestamp: Timestamp::new(1_700_000_000, 7).unwrap(),
        });
        let sign_bytes = sign_bytes(&ChainId::new(chain).unwrap(), &fields);
        let signature = SigningKey::from_bytes(&seed).sign(&sign_bytes).to_bytes().to_vec();
        Self { height, sign_bytes, signature }
    }

    pub fn signbytes(&self) -> String {
        hex::encode_upper(&self.sign_bytes)
    }

    fn signature_fields(&self) -> String {
        let signature = BASE64.encode(&self.signature);
        let bytes = self.signbytes();
        format!(r#""signature": "{signature}", "signbytes": "{bytes}""#)
    }

    /// CometBFT's `FilePVLastSignState`.
    pub fn cometbft(&self) -> String {
        format!(
            r#"{{"height": "{}", "round": 0, "step": 3, {}}}"#,
            self.height,
            self.signature_fields()
        )
    }

    /// The format of both of Horcrux's state files.
    pub fn horcrux(&self) -> String {
        format!(
            r#"{{"height": "{}", "round": "0", "step": 3, "nonce_public": null, {}}}"#,
            self.height,
            self.signature_fields()
        )
    }

    /// Horcrux's share state, whose signature is not valid for the whole key.
    pub fn share(&self) -> String {
        Self { signature: vec![9; 64], ..self.clone() }.horcrux()
    }

    /// The state that CometKMS replicates with Raft.
    pub fn cometkms(&self) -> String {
        format!(
            r#"{{"height": {}, "round": 0, "step": 3, {}}}"#,
            self.height,
            self.signature_fields()
        )
    }
}

/// The state file of tmkms, whose step numbers are one lower than CometBFT's.
pub fn tmkms(height: i64, step: u8) -> String {
    format!(r#"{{"height":"{height}","round":"0","step":{step},"block_id":null}}"#)
}

/// `CHAIN_shard.json`, as Horcrux writes it.
pub fn horcrux_shard(dealt: &Dealt, member: usize) -> String {
    let key = [&[0x0a, 0x20], dealt.public_key.as_bytes()].concat();
    let share = dealt.shares[&MemberId::new(u64::try_from(member).unwrap()).unwrap()].to_bytes();
    let key = BASE64.encode(key);
    let share = BASE64.encode(share.as_slice());
    format!(r#"{{"pubKey":"{key}","privateShard":"{share}","id":{member}}}"#)
}
