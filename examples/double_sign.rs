//! `watermark`: applies the double-sign rule to conflicting votes at one height, round and step.
//!
//!     cargo run --example double_sign

use std::error::Error;

use cosigner::privval::{BlockId, Fields, Vote, VoteKind};
use cosigner::types::{ChainId, Height, Round, Timestamp, UnixMillis};
use cosigner::watermark::{Decision, JumpLimit, Record, decide};

fn vote(block: u8) -> Result<Fields, Box<dyn Error>> {
    Ok(Fields::Vote(Vote {
        kind: VoteKind::Prevote,
        height: Height::new(5)?,
        round: Round::new(0)?,
        block_id: BlockId::new(Some([block; 32]), 1, Some([block; 32])),
        timestamp: Timestamp::new(1_700_000_000, 0)?,
    }))
}

fn main() -> Result<(), Box<dyn Error>> {
    let chain = ChainId::new("test-1")?;
    let now = UnixMillis(1_700_000_000_000);
    let mut record = Record::never_signed(now);

    for block in [1, 1, 2] {
        match decide(&record, &chain, &vote(block)?, now, JumpLimit::default()) {
            // A real signer first writes this record to disk, as `durable_watermark.rs` does.
            Ok(Decision::Advance(next)) => {
                println!("block {block}: may be signed");
                record = *next;
            }
            Ok(Decision::Again) => println!("block {block}: was signed, and may be signed again"),
            Err(denial) => println!("block {block}: {denial}"),
        }
    }

    Ok(())
}
