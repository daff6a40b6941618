//! `frost`: splits a key 2-of-3, signs with two shares, and verifies the ordinary Ed25519
//! signature.
//!
//!     cargo run --example frost

use std::collections::BTreeMap;
use std::error::Error;

use cosigner::frost::{HedgeSecret, SigningPackage, VerifyingKey, commit, deal::deal, sign};
use cosigner::types::Threshold;
use getrandom::SysRng;

fn main() -> Result<(), Box<dyn Error>> {
    let dealt = deal(&[7; 32], Threshold::new(2, 3)?, &mut SysRng)?;
    let key = VerifyingKey::from_public_key(&dealt.public_key)?;

    // Round one needs no message. Each signer keeps its nonces and publishes its commitment.
    let hedge = HedgeSecret::random(&mut SysRng)?;
    let mut signers = Vec::new();
    let mut commitments = BTreeMap::new();
    for (&member, share) in dealt.shares.iter().take(2) {
        let (nonces, commitment) = commit(&hedge, &mut SysRng)?;
        signers.push((member, share, nonces));
        commitments.insert(member, commitment);
    }

    // Round two: each signer makes a signature share, and the coordinator aggregates the shares.
    let package = SigningPackage::new(&key, &commitments, b"message")?;
    let mut shares = BTreeMap::new();
    for (member, share, nonces) in signers {
        shares.insert(member, sign(nonces, member, share, &package)?);
    }

    let signature = package.aggregate(&shares, &dealt.verifying_shares)?;
    key.verify(b"message", &signature)?;
    println!("{}", hex::encode(signature));
    Ok(())
}
