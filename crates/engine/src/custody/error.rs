//! The errors of key creation, import and resharing.
//!
//! Invariant I6 is defined in `docs/internals/design.md`.

use cosigner_core::frost::FrostError;
use cosigner_core::frost::dkg::DkgError;
use cosigner_core::types::{
    ChainId, ChainIdError, ClusterError, MemberId, MemberIdError, Threshold, ThresholdError,
    members_and_verb, name_members,
};

use crate::call::CallError;
use crate::wire_text::{AWAITS_OPERATOR, Refusal};

/// What an operator can do about [`CustodyError::StoppedAlone`].
pub const STOPPED_ALONE_REMEDY: &str = "lift that stop, unless the chain should stay paused. See \
    docs/membership.md#a-stop-on-one-cosigner";

/// Why a run created no shares or did not finish. The existing shares keep signing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CustodyError {
    #[error(transparent)]
    Chain(#[from] ChainIdError),
    #[error(transparent)]
    Member(#[from] MemberIdError),
    /// The threshold is unsafe (I6).
    #[error(transparent)]
    Threshold(#[from] ThresholdError),
    #[error(transparent)]
    List(#[from] ClusterError),
    /// Dealing or verifying the new shares failed.
    #[error(transparent)]
    Dkg(#[from] DkgError),
    /// The share data in the member list, or a received part, is invalid.
    #[error(transparent)]
    Frost(#[from] FrostError),
    #[error(transparent)]
    ShareStore(#[from] CallError),
    /// These cosigners refused or did not answer, for the given reasons.
    #[error("{}", .0.iter().map(|(member, reason)| format!(
        "cosigner {member} {reason}")).collect::<Vec<_>>().join("; "))]
    Members(Vec<(MemberId, String)>),
    #[error(
        "another cosigner has started creating shares of the same key. Run the command again, on \
         one cosigner only"
    )]
    NoSuchRun,
    #[error(
        "the cosigners received different contributions to the new shares. The network or a \
         cosigner altered them in transit"
    )]
    DifferentDealings,
    #[error(
        "{} and this cosigner have different member lists (cluster.toml). Run the same \
         `cosigner member` command (add or remove) on all cosigners, or finish the interrupted \
         command for the chains that differ. If a cosigner was restored from before another chain \
         was added, replace it, using an empty home directory. See \
         docs/membership.md#replace-a-cosigner",
        name_members(.0)
    )]
    DifferentLists(Vec<MemberId>),
    #[error(
        "chain {0} already has a key, and a new key would be a different validator. To get new \
         shares of the existing key, run `cosigner reshare`"
    )]
    HasKey(ChainId),
    #[error("the cluster has no split key for chain {0}")]
    NoSplitKey(ChainId),
    /// Only a cosigner with a current share can lead. The listed cosigners have one.
    #[error("this cosigner has stale shares of the key. Run the command on {}", name_members(.0))]
    Outdated(Vec<MemberId>),
    #[error(
        "cannot reshare from share generation {0}, which is from before a membership change. On \
         the cosigners that use it, cluster.toml and keys/ were rolled back. Restore both from a \
         later backup. If there is none, replace those cosigners by running `cosigner propose \
         --replace` on a current member"
    )]
    RetiredGeneration(u32),
    #[error(
        "{needed} cosigners with a share of the key are needed, but only {} one",
        members_and_verb(.holders, "has", "have")
    )]
    TooFewHolders {
        needed: u16,
        /// The cosigners that have a share.
        holders: Vec<MemberId>,
    },
    /// No cosigner may change the threshold or the holders on behalf of its peers.
    #[error("{AWAITS_OPERATOR}")]
    NotApproved,
    /// Peers may still be able to sign with shares that are being retired.
    #[error(
        "an earlier membership change or a state recovery is still unfinished on {}",
        name_members(.0)
    )]
    Unsettled(Vec<MemberId>),
    #[error(
        "{} not in the member list. To add a cosigner, propose it. If you started with `cosigner \
         member add`, run it on all cosigners first. See docs/membership.md#add-a-cosigner",
        members_and_verb(.0, "is", "are")
    )]
    Unlisted(Vec<MemberId>),
    /// The threshold is not a bare majority, for example because an earlier change was interrupted.
    #[error(
        "the threshold is currently {now}. Add --threshold to set how many of the {n} cosigners \
         must sign"
    )]
    AmbiguousThreshold {
        /// The current threshold.
        now: Threshold,
        /// The number of holders after the change.
        n: u16,
    },
    #[error(
        "a cosigner keeps reporting that it has not finished. Check the logs, then run the command \
         again"
    )]
    Unfinished,
    /// Too few holders would remain, or an intermediate step would tolerate fewer malicious
    /// cosigners than the start and the end.
    #[error(
        "this change cannot be made safely in one step. Remove and add cosigners one at a time, \
         with a separate command for each, or first lower the threshold using only --threshold"
    )]
    NoSafePath,
    /// These holders are not signing yet, but the next step needs them to reach its threshold.
    #[error(
        "{} needed for the next step but not signing yet. Once {} signing, run the same command \
         again on every cosigner",
        members_and_verb(.0, "is", "are"), if .0.len() == 1 { "it is" } else { "they are" }
    )]
    NotServing(Vec<MemberId>),
    /// These holders have a stop that their peers have not adopted. The change could spread it.
    #[error(
        "chain {chain} has a ceiling or stop that is only on {}, and this change could spread it. \
         Before you run this command again, {STOPPED_ALONE_REMEDY}",
        name_members(members)
    )]
    StoppedAlone { chain: ChainId, members: Vec<MemberId> },
    /// The leader of a run must keep its share.
    #[error("this cosigner has agreed. Run the same command on a cosigner that keeps its share")]
    LeaderHasNoShare,
    /// A generation or version number is higher than real runs could have reached.
    #[error(
        "reports an implausibly high share generation or membership version. Check that cosigner"
    )]
    Implausible,
    /// The call is late, or would return to an earlier generation.
    #[error("it already has newer shares")]
    HasNewerShares,
    #[error(
        "this shard belongs to cosigner {of}, but this is cosigner {me}. Import it on cosigner \
         {of}"
    )]
    WrongMemberForShard { of: MemberId, me: MemberId },
    #[error(
        "another cosigner already has a key for this chain, and this cosigner has no share of it. \
         If that cosigner imported its file while stopped, do the same on all the others"
    )]
    ImportedWhileStopped,
    #[error(
        "the key of chain {0} is already imported and may NOT be staged. An earlier run created \
         its shares and may have given it a state. Run `cosigner state show` on each cosigner to \
         see whether the key is active"
    )]
    NotStaged(ChainId),
    #[error(
        "an interrupted import gave the key of chain {0} an earlier state. It was not resumed, \
         because the key would immediately sign from that state. Stop the old signer and the \
         validator's node, and repeat that import with its original files. Then pass the old \
         signer's final state to `cosigner begin` on each cosigner before the node starts"
    )]
    EarlierState(ChainId),
    /// The shard has changed since the leader asked, or was lost in a restart.
    #[error("it no longer has the shard that was imported. Import its shard again")]
    ShardChanged,
    #[error(
        "the shards belong to different keys: {}. Import the correct shard on each cosigner that \
         has the wrong key",
        .0.iter().map(|(member, key)| format!(
            "cosigner {member} has {key}")).collect::<Vec<_>>().join(", ")
    )]
    DifferentKeys(Vec<(MemberId, String)>),
    /// A shard does not lie on the same polynomial as the other shards and the key.
    #[error(
        "the shards do not match: {} the shard of another chain or cosigner. Import the correct \
         shard on that cosigner",
        match .0 { Some(member) => format!("cosigner {member} has"), None =>
            "at least one cosigner has".to_owned() }
    )]
    MismatchedShard(Option<MemberId>),
    #[error(
        "the threshold of these shards is {t}. Import again on {} with --threshold {t}",
        name_members(members)
    )]
    WrongThreshold {
        /// The actual threshold of the shards.
        t: u16,
        /// The cosigners whose operators specified a different one.
        members: Vec<MemberId>,
    },
    /// If the state files were reset, trusting them could cause a double sign.
    #[error(
        "the state files of all cosigners say that this key has never signed. If that is true, \
         import one of the shards again with --state-height 1. If the key has signed, find the \
         real state files"
    )]
    NeverSigned,
    #[error("{} not confirmed having these shares", members_and_verb(.0, "has", "have"))]
    Unconfirmed(Vec<MemberId>),
}

crate::fail_calls_with!(CustodyError);

impl CustodyError {
    /// Returns a message for the operator if nothing has failed: the local operator has approved a
    /// change, and other operators have not yet.
    pub fn waits_for_others(&self) -> Option<String> {
        let awaits_operator =
            |refusal: &str| Refusal::from_peer(refusal) == Refusal::AwaitsOperator;
        match self {
            Self::LeaderHasNoShare => Some(self.to_string()),
            Self::Members(all) if all.iter().all(|(_, reason)| awaits_operator(reason)) => {
                let missing = name_members(all.iter().map(|(member, _)| member));
                Some(format!("this cosigner has approved. Now run the same command on {missing}"))
            }
            _ => None,
        }
    }
}
