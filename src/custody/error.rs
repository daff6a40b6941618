//! Why members have made no shares.

use crate::frost::FrostError;
use crate::frost::dkg::DkgError;
use crate::types::{
    ChainId, ChainIdError, ClusterError, MemberId, MemberIdError, Threshold, ThresholdError,
    members_and_verb, name_members,
};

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
    #[error("{}", .0.iter().map(|(member, why)| format!("member {member} {why}")).collect::<Vec<_>>().join("; "))]
    Members(Vec<(MemberId, String)>),
    #[error(
        "another member has begun to make shares of the same key since: run the command again, on one member only"
    )]
    NoSuchRun,
    #[error(
        "the members have received different dealings: the network or a member has changed them on the way"
    )]
    DifferentDealings,
    #[error(
        "{} and this member have different editions of the member list (cluster.toml). With several chains, an earlier release \
         always seems to: update it first. Otherwise run the same \
         `cosigner member add` or `member remove` on all, or finish what was begun with the chains that differ. One that was \
         restored from before another chain was added has to become the same member again, in an empty home: `cosigner member replace`",
        name_members(.0)
    )]
    DifferentLists(Vec<MemberId>),
    #[error(
        "chain {0} has a key already. `cosigner reshare` renews its shares; a new key would be another validator"
    )]
    HasKey(ChainId),
    #[error("the cluster has no split key for chain {0}")]
    NoSplitKey(ChainId),
    /// Only a member with the present shares can lead.
    #[error("this member has former shares of the key: run the command on {}", name_members(.0))]
    Outdated(Vec<MemberId>),
    #[error(
        "the shares of generation {0} are from before the holders of the key changed: cluster.toml and keys/ have gone back on these \
         members, and no new shares are made of them. Put a later backup of both back. Without one, the members of the present list \
         replace these: `cosigner propose --replace`"
    )]
    Over(u32),
    #[error("{needed} members with a share of the key are needed, and only {} one", members_and_verb(.holders, "has", "have"))]
    TooFew {
        needed: u16,
        /// Who has one.
        holders: Vec<MemberId>,
    },
    /// No member changes the threshold, or takes shares away, for the others.
    #[error("waits for its own operator: run the same command on it, too")]
    NotAgreed,
    /// Others may still sign with shares that are to go.
    #[error("has not finished an earlier change of who holds shares, or may not sign yet: {}", name_members(.0))]
    Unsettled(Vec<MemberId>),
    #[error("{} not in the member list: run `cosigner member add` on all members first", members_and_verb(.0, "is", "are"))]
    Unlisted(Vec<MemberId>),
    /// An earlier change may have stopped in between.
    #[error("{now} sign now, so say how many of the {n} shall sign: add --threshold")]
    WhichThreshold {
        /// Those that sign now.
        now: Threshold,
        /// How many shall have shares.
        n: u16,
    },
    #[error(
        "a member says again and again that it has not finished: look at the logs, and run the command again"
    )]
    Unfinished,
    /// Too few holders would stay, or fewer could lie on the way than before and after.
    #[error(
        "there is no safe way there at once: remove and add members one after the other, each with a command of its own, or \
         lower the threshold with --threshold alone first"
    )]
    NoWay,
    /// These have shares, and so many are needed that they are, too.
    #[error(
        "{} not sign yet, and would be needed: when {}, run the same command again on every cosigner",
        members_and_verb(.0, "does", "do"), if .0.len() == 1 { "it does" } else { "they do" }
    )]
    Idle(Vec<MemberId>),
    /// The member that leads has to keep its share.
    #[error("this member agrees; run the same command on one that keeps its share, too")]
    Leaves,
    /// A number that no run has come to.
    #[error("claims a number that is far above that of the others; look at that member")]
    Implausible,
    /// It has come too late, or would go back.
    #[error("has later shares already")]
    Later,
    #[error("this is the shard of member {of}, and this node is member {me}: import it there")]
    ShardOf { of: MemberId, me: MemberId },
    #[error(
        "another member has a key for this chain already, and this one has no share of it. If that one has imported its file while it was \
         stopped, do the same on all others"
    )]
    ImportedWhileStopped,
    #[error(
        "the key of chain {0} is there, but it need NOT wait: an earlier run has made its shares, and may have given it a state. \
         `cosigner state show` on each member says whether it signs"
    )]
    DoesNotWait(ChainId),
    #[error(
        "an earlier run has given the key of chain {0} an earlier state, and broke off. It is not finished now: the key would sign from \
         there at once. Stop the old signer and the validator's node, and repeat that run with its own files. Then give the old \
         signer's last state to `cosigner begin` on each cosigner, before the node starts"
    )]
    EarlierState(ChainId),
    /// A shard has changed since the leader asked, or was forgotten in a restart.
    #[error("has not the shard that it had: import its shard again")]
    OtherShard,
    #[error(
        "the shards are not of one key: {}. Import the right one where another stands",
        .0.iter().map(|(member, key)| format!("that of member {member} is of {key}")).collect::<Vec<_>>().join(", ")
    )]
    DifferentKeys(Vec<(MemberId, String)>),
    /// These do not lie on one polynomial with the others and the key.
    #[error(
        "the shards do not fit together: {} that of another chain or member. Import the right one there",
        match .0 { Some(member) => format!("member {member} has"), None => "some member has".to_owned() }
    )]
    UnfitShard(Option<MemberId>),
    #[error(
        "{t} of these shards sign together: import again on {} with --threshold {t}",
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
        "the states of all members say that this key has never signed. If that is really so, import one of the shards again \
         with --state-height 1; if it has signed, find the real state files"
    )]
    NeverSigned,
    #[error("{} not these shares", members_and_verb(.0, "has", "have"))]
    NotAtAll(Vec<MemberId>),
}

impl CustodyError {
    /// Nothing has failed: the operator of this member has agreed to a change, and others have yet to. Returns what to tell him.
    pub fn waits_for_others(&self) -> Option<String> {
        let not_agreed = Self::NotAgreed.to_string();
        match self {
            Self::Leaves => Some(self.to_string()),
            Self::Members(all) if all.iter().all(|(_, why)| why.ends_with(&not_agreed)) => {
                let each = all.iter().map(|(member, _)| format!("member {member} {not_agreed}"));
                Some(format!("this member agrees; {}", each.collect::<Vec<_>>().join("; ")))
            }
            _ => None,
        }
    }
}
