//! Checks the first message of a stream: both cosigners must have the same protocol version and
//! member list hash, and the peer must run a supported release.

use std::time::Instant;

use cosigner_core::types::{MemberId, SetupHash};
use cosigner_engine::protocol::Hello;

use super::link::Link;
use super::release::{self, UnsupportedRelease};
use super::setup::Setup;
use super::wire::{self, Envelope, WireError};

/// Why two cosigners cannot work together. Both sides produce the same text, so their logs agree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(
        "cosigner {old} is out of date: it speaks protocol {old_protocol}, but cosigner {new} \
         speaks protocol {new_protocol}. Upgrade cosigner {old}"
    )]
    Protocol { old: MemberId, old_protocol: u32, new: MemberId, new_protocol: u32 },
    #[error(
        "cosigner {old} is out of date: it has membership version {old_serial}, but cosigner {new} \
         has version {new_serial} with different members or certificates. Copy the newer \
         cluster.toml to cosigner {old}"
    )]
    Members { old: MemberId, old_serial: u64, new: MemberId, new_serial: u64 },
    #[error(
        "cosigners {low} and {high} come from different key splits. Both have membership version \
         {serial}, but the member list's hash is {low_hash} on cosigner {low} and {high_hash} on \
         cosigner {high}. Use the cluster.toml from the same split on both"
    )]
    Splits { serial: u64, low: MemberId, low_hash: SetupHash, high: MemberId, high_hash: SetupHash },
    #[error("cosigner {peer} sent a malformed handshake: {error}")]
    Malformed { peer: MemberId, error: WireError },
    /// Only this side detects it, because the older release accepts this one.
    #[error(transparent)]
    Release(#[from] UnsupportedRelease),
}

/// Returns the peer's hello if its link may come up, and records whether its release is supported.
pub(super) fn receive(
    setup: &Setup,
    link: &Link,
    first: Envelope,
) -> Result<Hello, HandshakeError> {
    let result = compare(setup.me, &setup.current_hello(), link.peer, first);
    if let Err(HandshakeError::Release(release)) = &result {
        setup.unsupported.insert(release.clone(), Instant::now());
        link.report_unsupported_release();
    } else {
        setup.unsupported.remove(link.peer);
    }
    result
}

/// Compares the hellos of both cosigners, and returns the peer's. Member lists that differ only in
/// their edition are compatible, because a chain is added on one cosigner at a time, and each
/// message carries the hash of its own key.
fn compare(
    me: MemberId,
    mine: &Hello,
    peer: MemberId,
    first: Envelope,
) -> Result<Hello, HandshakeError> {
    let malformed = |error| HandshakeError::Malformed { peer, error };
    let protocol = wire::hello_protocol(&first).map_err(malformed)?;
    if protocol != mine.protocol {
        let ours = (mine.protocol, me);
        let theirs = (protocol, peer);
        let ((old_protocol, old), (new_protocol, new)) = ordered(ours, theirs);
        return Err(HandshakeError::Protocol { old, old_protocol, new, new_protocol });
    }

    let theirs = wire::decode_hello(first).map_err(malformed)?;
    release::check(peer, &theirs.software)?;
    if theirs.members_hash == mine.members_hash {
        return Ok(theirs);
    }

    if theirs.serial == mine.serial {
        let ((low, low_hash), (high, high_hash)) = if me < peer {
            ((me, mine.members_hash), (peer, theirs.members_hash))
        } else {
            ((peer, theirs.members_hash), (me, mine.members_hash))
        };
        return Err(HandshakeError::Splits { serial: mine.serial, low, low_hash, high, high_hash });
    }

    let ((old_serial, old), (new_serial, new)) = ordered((mine.serial, me), (theirs.serial, peer));
    Err(HandshakeError::Members { old, old_serial, new, new_serial })
}

fn ordered<T: Ord>(one: T, two: T) -> (T, T) {
    if one < two { (one, two) } else { (two, one) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cosigner_core::types::Incarnation;

    use super::*;

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    fn hello(protocol: u32, serial: u64, hash: u8) -> Hello {
        Hello {
            protocol,
            software: "0.4.0".into(),
            serial,
            member_ids: BTreeSet::new(),
            members_hash: SetupHash([hash; 32]),
            incarnation: Incarnation { number: 1, id: [2; 16] },
        }
    }

    /// Compares the hellos as cosigner 1 and as cosigner 2.
    fn both(one: &Hello, two: &Hello) -> [Result<Hello, HandshakeError>; 2] {
        [
            compare(id(1), one, id(2), wire::encode_hello(two)),
            compare(id(2), two, id(1), wire::encode_hello(one)),
        ]
    }

    #[test]
    fn handshake_accepts_the_same_members_at_different_versions() {
        let one = hello(1, 3, 7);
        let two = hello(1, 4, 7);
        assert_eq!(both(&one, &two), [Ok(two.clone()), Ok(one.clone())]);
    }

    #[test]
    fn both_ends_name_the_same_side_as_out_of_date() {
        let [one, two] = both(&hello(1, 3, 7), &hello(2, 3, 7)).map(Result::unwrap_err);
        assert_eq!(one, two);
        assert_eq!(
            one,
            HandshakeError::Protocol { old: id(1), old_protocol: 1, new: id(2), new_protocol: 2 }
        );

        let [one, two] = both(&hello(1, 4, 7), &hello(1, 3, 8)).map(Result::unwrap_err);
        assert_eq!(one, two);
        assert_eq!(
            one,
            HandshakeError::Members { old: id(2), old_serial: 3, new: id(1), new_serial: 4 }
        );

        let [one, two] = both(&hello(1, 3, 7), &hello(1, 3, 8)).map(Result::unwrap_err);
        assert_eq!(one, two);
        assert!(matches!(one, HandshakeError::Splits { serial: 3, .. }), "{one}");
    }

    #[test]
    fn hello_of_another_protocol_is_checked_only_for_its_version() {
        let mut theirs = hello(9, 3, 7);
        theirs.software = "x".repeat(64);
        let refused = compare(id(1), &hello(1, 3, 7), id(2), wire::encode_hello(&theirs));
        assert!(matches!(refused, Err(HandshakeError::Protocol { new_protocol: 9, .. })));

        let none = compare(id(1), &hello(1, 3, 7), id(2), Envelope::default());
        let malformed = HandshakeError::Malformed { peer: id(2), error: WireError::Hello };
        assert_eq!(none, Err(malformed));
    }
}
