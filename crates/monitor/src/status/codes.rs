//! The names in `/status` that programs and peers rely on.

use cosigner_engine::code_enum;

code_enum! {
    /// What a finding is about, or why a cosigner is not ready. Findings of equal severity are
    /// listed in this order, and a cause comes before everything that it can explain.
    ///
    /// The paragraphs `Reason:` and `Finding:` become the rows of docs/reference/codes.md.
    pub enum Code {
        /// Reason: The signing loop is not responding. Read the log and restart the cosigner.
        NotAlive,
        /// Finding: This cosigner was removed from the cluster. It reports nothing else.
        Removed,

        /// Finding: The chain has permanently removed the validator for a double sign.
        Tombstoned,

        // Another signer may be using the key.
        /// Finding: A block contains evidence that the key double-signed.
        DoubleSignEvidence,
        /// Finding: A block contains a vote that the cosigners did not make. The key is not
        /// suspended.
        ForeignVote,
        /// Reason: The key is suspended here, but not on the other cosigners. [Find the other
        /// signer](../chain-check.md#when-a-key-is-suspended).
        ///
        /// Finding: A key is suspended, because the chain contains a vote that the cosigners did
        /// not make.
        KeySuspended,
        /// Finding: A block contains a vote that [too few cosigners have answered
        /// for](../chain-check.md#when-it-cannot-tell).
        VoteUnexplained,
        /// Finding: [One height is not being signed](../chain-halts.md), because the RPC shows an
        /// unknown vote there.
        HeightHeld,

        // Cosigners and their connections.
        /// Finding: A cosigner is offline or unreachable.
        MemberAway,
        /// Finding: A cosigner lacks a share or cannot recover, and its home directory predates a
        /// reshare, membership change, certificate rotation or new chain.
        HomeObsolete,
        /// Finding: A cosigner's `cluster.toml` has an outdated member list.
        EarlierList,
        /// Finding: A cosigner is answering at another's address.
        WrongAddress,
        /// Finding: A cosigner rejects another's certificate, member list or release.
        LinkRefused,
        /// Finding: A cosigner misbehaved in the last ten minutes.
        MemberMisbehaves,
        /// Finding: Two other cosigners are running but not connected.
        MembersApart,
        /// Finding: An approved membership change is unfinished.
        ChangeWaits,
        /// Reason: A watermark could not be written. Repair the disk and restart the cosigner.
        StateFailed,
        /// Reason: State recovery is waiting for [other
        /// cosigners](../recovery.md#when-the-other-cosigners-are-offline). The text names the way out.
        StateFenced,
        /// Reason: The whole key is unusable here, but other cosigners may still sign. A cause
        /// follows, as in `key_unavailable unreachable: …`. See
        /// [PKCS#11](../pkcs11.md#troubleshooting), [AWS KMS](../awskms.md#troubleshooting) or
        /// [Vault](../vault.md#troubleshooting).
        KeyUnavailable,
        /// Reason: The cosigner has [no key yet](../members-first.md).
        NoKey,
        /// Reason: The share is stale. Run `cosigner reshare` on another cosigner.
        FormerShare,
        /// Reason: The other cosigners serve a chain whose key this cosigner lacks, for example
        /// after [an obsolete backup](../recovery.md#an-obsolete-backup). A chain that is only
        /// missing from `cosigner.toml` is the finding `member_unable` instead.
        ShareMissing,
        /// Finding: A running cosigner cannot sign for a chain, for example because its share is
        /// stale or its disk has failed.
        MemberUnable,
        /// Reason: The watermark is above the chain's height here, but not on the other cosigners.
        /// Wait for the chain to pass it.
        ///
        /// Finding: A watermark was raised above the chain's height.
        WatermarkAhead,
        /// Reason: Fewer cosigners can sign than the threshold (a majority for a whole key). Start
        /// the named cosigners. It also appears briefly after a start, until the peers have
        /// reported.
        BelowThreshold,
        /// Finding: Raft has stopped on a cosigner. Signing continues.
        RaftStopped,
        /// Reason: No Raft leader is known, and too few cosigners can sign. Start the named
        /// cosigners.
        ///
        /// Finding: A cosigner, or the whole cluster, has no Raft leader. Signing continues unless
        /// `/readyz` also reports `no_quorum`.
        NoQuorum,
        /// Finding: A cosigner reports a reason code that this release does not know.
        NotReady,

        // Nodes and their requests.
        /// Reason: A node's requests contradict the chain ID, extension setting or `vote_encoding`.
        /// Correct the setting. The code clears after a valid request, or after ten minutes.
        ValidatorMismatch,
        /// Finding: The validator is jailed or not bonded. The text and the remedy follow its
        /// [standing](../monitoring.md#the-validators-standing), if that is known.
        NotInSet,
        /// Finding: A node's last vote named another validator's address. It was signed, but counts
        /// as failed. Only Ed25519 and ML-DSA keys are compared.
        OtherValidator,
        /// Finding: Cosigners dial one `noise://` node with different identities.
        IdentityDiffers,
        /// Finding: A [relay](../relay.md) is stopped or unreachable.
        RelayAway,
        /// Finding: A relay or `noise://` node refuses the cosigner's identity, or is not the one
        /// that its address names.
        HandshakeRefused,
        /// Finding: A relay is running, but its node is stopped or listens elsewhere.
        RelayWithoutNode,
        /// Reason: No node of an active chain is reachable.
        NoValidator,
        /// Finding: One chain's node is unreachable or not configured.
        ValidatorAway,
        /// Finding: A node is listening, but has accepted no cosigner for 30 s.
        NodeOccupied,
        /// Finding: The latest request exceeded [the height limit](../nodes.md#the-height-limit).
        HeightJump,
        /// Finding: The latest request for [raw bytes](raw-bytes.md) was refused.
        RawBytesRefused,

        // The chain check.
        /// Finding: The RPC is failing or lagging.
        RpcSilent,
        /// Finding: More than 50 blocks remain to be fetched.
        RpcBehind,
        /// Finding: A cosigner's first [chain check](../chain-check.md) has not succeeded.
        ChainUnchecked,
        /// Finding: The chain check [cannot read the blocks or judge a
        /// vote](../chain-check.md#when-it-cannot-tell).
        ChainCheckBlind,
        /// Finding: A block lists a vote that no cosigner signed, without a signature that can be
        /// verified.
        VoteUnverified,
        /// Finding: The cosigners could not confirm a vote in the last ten minutes, and sign only
        /// above it.
        VoteUnconfirmed,

        // Maintenance.
        /// Finding: The validator has used up at least half of the misses that the chain allows.
        JailNear,
        /// Finding: No cosigner can read the [standing](../monitoring.md#the-validators-standing),
        /// so `jail_near` cannot appear.
        StandingUnreadable,
        /// Finding: A cosigner has less than 100 MiB free.
        DiskSpace,
        /// Finding: Clocks differ by more than 2 s.
        ClockDiffers,
        /// Finding: Cosigners differ in a chain's ceiling, `give_up_after`, `privval_version`,
        /// `non_rp_extensions`, `raw_bytes`, `vote_encoding`, `bech32_prefix`, `chain_check` or
        /// `height_jump`, or one still has a removed chain.
        SettingsDiffer,
        /// Finding: A cutover, `chain` command, key import or reload is unfinished.
        ActionPending,
        /// Reason: The key is paused, staged or handed over here, but not on the other cosigners.
        /// Follow the remedy in `cosigner status`.
        ///
        /// Finding: A chain is paused, or its key was handed over. A handover is a problem while a
        /// node still requests votes.
        CeilingReached,
        /// Finding: A [cluster recovery](../recovery.md#recover-the-cluster) has stopped a key until
        /// `begin --recovery`.
        KeyRecovered,
        /// Finding: A key is staged.
        KeyStaged,
        /// Finding: The last backup predates a reshare, membership change, certificate rotation or
        /// new chain. It also names the only cosigner without a backup.
        BackupObsolete,
        /// Finding: A link, a disk or a starved cosigner [keeps votes
        /// slow](../placement.md#slow-cosigners).
        SlowRoute,
        /// Finding: Another cosigner should serve a node, but [the handover could stall
        /// it](../placement.md#when-a-connection-does-not-move).
        Placement,

        // Symptoms of almost anything above.
        /// Finding: A node's last request is more than ten blocks below the chain's height, as
        /// `rpc` or another node shows it.
        NodeBehind,
        /// Finding: No vote was requested for five block times (between 10 s and 2 minutes).
        VotesStopped,
        /// Finding: More than 5% of the last 100 votes were missed, and at least three. It is a
        /// problem after three in a row, or while a request keeps failing. Misses that the slashing
        /// module no longer counts are left out.
        VotesMissed,
    }
}

impl Code {
    /// The codes that `/readyz` can report, in its order.
    pub const REASONS: [Self; 13] = [
        Self::NoQuorum,
        Self::BelowThreshold,
        Self::KeyUnavailable,
        Self::StateFailed,
        Self::StateFenced,
        Self::CeilingReached,
        Self::NoValidator,
        Self::ValidatorMismatch,
        Self::NoKey,
        Self::FormerShare,
        Self::KeySuspended,
        Self::ShareMissing,
        Self::WatermarkAhead,
    ];

    /// Whether this says that a peer is offline or cannot be connected to.
    pub const fn is_connection_issue(&self) -> bool {
        matches!(self, Self::MemberAway | Self::LinkRefused | Self::WrongAddress)
    }
}

code_enum! {
    /// Why the cluster deliberately does not sign for a chain. If the cosigners differ, the variant
    /// that is listed last applies.
    pub enum Stop {
        /// The chain has reached its ceiling.
        Paused,
        Staged,
        HandedOver,
        Suspended,
        Recovered,
        /// Too few cosigners serve the chain, and the key is inactive on those that do.
        Removed,
    }
}

code_enum! {
    /// The state of a key on one cosigner.
    pub enum KeyStateCode {
        Staged,
        Active,
        HandedOver,
        Suspended,
        Recovered,
    }
}

code_enum! {
    /// The state of the connection to a node.
    pub enum NodeState {
        Dialling,
        /// The connection is in the node's listen backlog.
        Waiting,
        Connected,
    }
}

code_enum! {
    /// The reasons for a denial that findings depend on.
    pub enum DenialCode {
        HeightJump,
        CeilingReached,
    }
}

code_enum! {
    /// The values of the setting `chain_check`.
    pub enum CheckMode {
        Off,
        Warn,
        On,
        Required,
    }
}
