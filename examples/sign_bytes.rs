//! `privval`: prints the bytes that a validator signs for a vote, as CometBFT encodes them.
//!
//!     cargo run --example sign_bytes

use std::error::Error;

use cosigner::privval::{Fields, Vote, VoteKind, parse_sign_bytes, sign_bytes};
use cosigner::types::{ChainId, Height, Round, Timestamp};

fn main() -> Result<(), Box<dyn Error>> {
    let chain = ChainId::new("cosmoshub-4")?;
    let nil_vote = Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: Height::new(19_000_000)?,
        round: Round::new(0)?,
        block_id: None,
        timestamp: Timestamp::new(1_700_000_000, 0)?,
    });

    let bytes = sign_bytes(&chain, &nil_vote);
    println!("{}", hex::encode(&bytes));
    println!("{:?}", parse_sign_bytes(&bytes)?);
    Ok(())
}
