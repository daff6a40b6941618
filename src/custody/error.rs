//! Why members have made no shares.

use crate::frost::FrostError;
use crate::frost::dkg::DkgError;
use crate::types::{
    ChainId, ChainIdError, ClusterError, MemberId, MemberIdError, Threshold, ThresholdError,
    members_and_verb, name_members,
};
use crate::wire_text::{AWAITS_OPERATOR, Refusal};

/// Why members have made no shares, or have not finished. The shares from before go on signing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CustodyError {
    #[error(transparent)]
    Chain(#[from] ChainIdError),
    #[error(transparent)]
    Member(#[from] MemberIdError),
    /// I6.
    #[error(transparent)]
    Threshold(#[from] ThresholdError),
    #[error(transparent)]
    List(#[from] ClusterError),
    /// What was dealt.
    #[error(transparent)]
    Dkg(#[from] DkgError),
    /// What the member list says of the shares, or a part that came.
    #[error(transparent)]
    Frost(#[from] FrostError),
    #[error("{0}")]
    Vault(String),
    #[error("{}", .0.iter().map(|(member, why)| format!(
        "cosigner {member} {why}")).collect::<Vec<_>>().join("; "))]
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
        "{} and this cosigner have different member lists (cluster.toml). With several chains, an \
         older release always appears to differ, so upgrade it first. Otherwise, run the same \
         `cosigner member add` or `cosigner member remove` on all cosigners, or finish the \
         interrupted command for the chains that differ. If a cosigner was restored from before \
         another chain was added, replace it with `cosigner propose --replace`, using an empty \
         home directory",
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
    /// Only a member with the present shares can lead.
    #[error("this cosigner has stale shares of the key. Run the command on {}", name_members(.0))]
    Outdated(Vec<MemberId>),
    #[error(
        "cannot reshare from share generation {0}, which is from before a membership change. On \
         the cosigners that use it, cluster.toml and keys/ were rolled back. Restore both from a \
         later backup. If there is none, replace those cosigners by running `cosigner propose \
         --replace` on a current member"
    )]
    Over(u32),
    #[error(
        "{needed} cosigners with a share of the key are needed, but only {} one",
        members_and_verb(.holders, "has", "have")
    )]
    TooFew {
        needed: u16,
        /// Who has one.
        holders: Vec<MemberId>,
    },
    /// No member changes the threshold, or takes shares away, for the others.
    #[error("{AWAITS_OPERATOR}")]
    NotAgreed,
    /// Others may still sign with shares that are to go.
    #[error(
        "an earlier membership change or a state recovery is still unfinished on {}",
        name_members(.0)
    )]
    Unsettled(Vec<MemberId>),
    #[error(
        "{} not in the member list. To add a cosigner, use `cosigner propose --add`. If you \
         started with `cosigner member add`, run it on all cosigners first",
        members_and_verb(.0, "is", "are")
    )]
    Unlisted(Vec<MemberId>),
    /// An earlier change may have stopped in between.
    #[error(
        "the threshold is currently {now}. Add --threshold to set how many of the {n} cosigners \
         must sign"
    )]
    WhichThreshold {
        /// Those that sign now.
        now: Threshold,
        /// How many shall have shares.
        n: u16,
    },
    #[error(
        "a cosigner keeps reporting that it has not finished. Check the logs, then run the command \
         again"
    )]
    Unfinished,
    /// Too few holders would stay, or fewer could lie on the way than before and after.
    #[error(
        "this change cannot be made safely in one step. Remove and add cosigners one at a time, \
         with a separate command for each, or first lower the threshold using only --threshold"
    )]
    NoWay,
    /// These have shares, and so many are needed that they are, too.
    #[error(
        "{} needed for the next step but not signing yet. Once {} signing, run the same command \
         again on every cosigner",
        members_and_verb(.0, "is", "are"), if .0.len() == 1 { "it is" } else { "they are" }
    )]
    Idle(Vec<MemberId>),
    /// The member that leads has to keep its share.
    #[error("this cosigner has agreed. Run the same command on a cosigner that keeps its share")]
    Leaves,
    /// A number that no run has come to.
    #[error(
        "reports an implausibly high share generation or membership version. Check that cosigner"
    )]
    Implausible,
    /// It has come too late, or would go back.
    #[error("it already has newer shares")]
    Later,
    #[error(
        "this shard belongs to cosigner {of}, but this is cosigner {me}. Import it on cosigner \
         {of}"
    )]
    ShardOf { of: MemberId, me: MemberId },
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
    DoesNotWait(ChainId),
    #[error(
        "an interrupted import gave the key of chain {0} an earlier state. It was not resumed, \
         because the key would immediately sign from that state. Stop the old signer and the \
         validator's node, and repeat that import with its original files. Then pass the old \
         signer's final state to `cosigner begin` on each cosigner before the node starts"
    )]
    EarlierState(ChainId),
    /// A shard has changed since the leader asked, or was forgotten in a restart.
    #[error("it no longer has the shard that was imported. Import its shard again")]
    OtherShard,
    #[error(
        "the shards belong to different keys: {}. Import the correct shard on each cosigner that \
         has the wrong key",
        .0.iter().map(|(member, key)| format!(
            "cosigner {member} has {key}")).collect::<Vec<_>>().join(", ")
    )]
    DifferentKeys(Vec<(MemberId, String)>),
    /// These do not lie on one polynomial with the others and the key.
    #[error(
        "the shards do not match: {} the shard of another chain or cosigner. Import the correct \
         shard on that cosigner",
        match .0 { Some(member) => format!("cosigner {member} has"), None =>
            "at least one cosigner has".to_owned() }
    )]
    UnfitShard(Option<MemberId>),
    #[error(
        "the threshold of these shards is {t}. Import again on {} with --threshold {t}",
        name_members(members)
    )]
    OtherThreshold {
        /// What the shards say.
        t: u16,
        /// Who was told otherwise.
        members: Vec<MemberId>,
    },
    /// A double sign could follow if the states were reset.
    #[error(
        "the state files of all cosigners say that this key has never signed. If that is true, \
         import one of the shards again with --state-height 1. If the key has signed, find the \
         real state files"
    )]
    NeverSigned,
    #[error("{} not confirmed having these shares", members_and_verb(.0, "has", "have"))]
    NotAtAll(Vec<MemberId>),
}

impl CustodyError {
    /// Nothing has failed: the operator of this member has agreed to a change, and others have yet to. Returns what to tell him.
    pub fn waits_for_others(&self) -> Option<String> {
        let awaits_operator =
            |refusal: &str| Refusal::from_peer(refusal) == Refusal::AwaitsOperator;
        match self {
            Self::Leaves => Some(self.to_string()),
            Self::Members(all) if all.iter().all(|(_, why)| awaits_operator(why)) => {
                let missing = name_members(all.iter().map(|(member, _)| member));
                Some(format!("this cosigner has approved. Now run the same command on {missing}"))
            }
            _ => None,
        }
    }
}
