//! The ways in which a peer can misbehave. Each has one reason code, which is the same in metrics,
//! logs and docs.

use std::fmt;

/// A kind of misbehaviour. An honest peer can cause some of them too, if it is slow or
/// misconfigured. The only consequence for signing is therefore that other peers are asked first.
///
/// The variants' doc comments become the rows of docs/reference/codes.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Misbehaviour {
    /// A share that does not verify.
    WrongShare,
    /// An approval for other bytes, another coordinator or another incarnation.
    WrongApproval,
    /// A signature that does not verify, forwarded as a valid one.
    WrongSignature,
    /// An unsolicited answer.
    UnaskedAnswer,
    /// No answer in time.
    Late,
    /// A denial or failure for a request that others signed.
    Refusal,
    /// An invalid nonce commitment.
    BadCommitment,
    /// A nonce commitment that any cosigner has sent before.
    ReplayedCommitment,
    /// More than 256 unused commitments.
    TooManyCommitments,
    /// A request with a nonce that is unknown, already used, or belongs to another connection.
    UnknownNonce,
    /// An invalid signing request: signing sets of the wrong size or with unknown members, or an
    /// extension without a precommit.
    InvalidRequest,
    /// A request for a height too far ahead.
    HeightJump,
    /// Raw bytes that are forbidden or could be a vote.
    ForbiddenBytes,
    /// An implausible answer during state recovery.
    WrongRecoveryAnswer,
    /// More than 256 unread messages, 256 answers awaiting the disk, 64 forwarded requests, 4 long
    /// extensions or 8 raw requests.
    TooManyRequests,
    /// A malformed or oversized message.
    MalformedMessage,
    /// An unsigned incarnation, or a recovery request in another's name.
    ForgedIncarnation,
    /// A backlog of 1024 messages or 16 MiB that it has not read.
    NotReading,
    /// More than ten new streams per second for two seconds.
    Reconnects,
}

impl Misbehaviour {
    pub const ALL: [Self; 19] = [
        Self::WrongShare,
        Self::WrongApproval,
        Self::WrongSignature,
        Self::UnaskedAnswer,
        Self::Late,
        Self::Refusal,
        Self::BadCommitment,
        Self::ReplayedCommitment,
        Self::TooManyCommitments,
        Self::UnknownNonce,
        Self::InvalidRequest,
        Self::HeightJump,
        Self::ForbiddenBytes,
        Self::WrongRecoveryAnswer,
        Self::TooManyRequests,
        Self::MalformedMessage,
        Self::ForgedIncarnation,
        Self::NotReading,
        Self::Reconnects,
    ];

    /// The reason code used in metrics, logs and docs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::WrongShare => "wrong_share",
            Self::WrongApproval => "wrong_grant",
            Self::WrongSignature => "wrong_signature",
            Self::UnaskedAnswer => "unasked_answer",
            Self::Late => "late",
            Self::Refusal => "refusal",
            Self::BadCommitment => "bad_commitment",
            Self::ReplayedCommitment => "replayed_commitment",
            Self::TooManyCommitments => "too_many_commitments",
            Self::UnknownNonce => "unknown_nonce",
            Self::InvalidRequest => "wrong_order",
            Self::HeightJump => "height_jump",
            Self::ForbiddenBytes => "forbidden_bytes",
            Self::WrongRecoveryAnswer => "wrong_fence",
            Self::TooManyRequests => "too_much",
            Self::MalformedMessage => "nonsense",
            Self::ForgedIncarnation => "forged_incarnation",
            Self::NotReading => "not_reading",
            Self::Reconnects => "reconnects",
        }
    }

    /// Whether this is a message that no release ever sends. The peer must then wait before it
    /// opens its next stream.
    pub const fn is_malformed(self) -> bool {
        matches!(self, Self::MalformedMessage | Self::ForgedIncarnation)
    }

    /// Whether a slow or misconfigured peer can cause this too, without a bug in its software.
    pub const fn is_common(self) -> bool {
        matches!(self, Self::Late | Self::Refusal | Self::TooManyRequests | Self::HeightJump)
    }
}

impl fmt::Display for Misbehaviour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongShare => "it sent a share that does not verify",
            Self::WrongApproval => "it sent an invalid approval",
            Self::WrongSignature => "it forwarded a signature that does not verify",
            Self::UnaskedAnswer => "it sent an unsolicited answer",
            Self::Late => "it was slow, so other cosigners were asked instead",
            Self::Refusal => "it refused a request that other cosigners signed",
            Self::BadCommitment => "it sent an invalid nonce commitment",
            Self::ReplayedCommitment => "it reused a nonce commitment",
            Self::TooManyCommitments => "it sent more nonce commitments than it was asked for",
            Self::UnknownNonce => {
                "it requested a share with a nonce that is unknown or already used"
            }
            Self::InvalidRequest => "it sent an invalid request",
            Self::HeightJump => "it requested a signature for a height that is too far ahead",
            Self::ForbiddenBytes => "it requested a signature over bytes that are forbidden here",
            Self::WrongRecoveryAnswer => "it sent an implausible answer to a state recovery",
            Self::TooManyRequests => "it exceeded the limit on concurrent requests",
            Self::MalformedMessage => "it sent a malformed message",
            Self::ForgedIncarnation => "it sent an incarnation without a valid signature",
            Self::NotReading => "it is not reading the messages sent to it",
            Self::Reconnects => "it keeps reconnecting",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_misbehaviour_has_a_unique_name_and_description() {
        let names: BTreeSet<&str> = Misbehaviour::ALL.iter().map(|kind| kind.name()).collect();
        let sentences: BTreeSet<String> =
            Misbehaviour::ALL.iter().map(ToString::to_string).collect();

        assert_eq!(names.len(), Misbehaviour::ALL.len());
        assert_eq!(sentences.len(), Misbehaviour::ALL.len());
        let is_word = |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        assert!(names.iter().all(is_word));
    }
}
