//! Creates key shares on running cosigners: for a new key (DKG), for an imported key, or in a
//! reshare while the key keeps signing.
//!
//! Each of these is one *run*. The cosigner on which the command runs leads it, and calls all
//! cosigners step by step: [`Member::new_key`], [`Member::adopt`], [`Member::reshare`]. Each
//! cosigner responds in [`Member::answer`]. It never relies on what the leader says about its
//! peers, and asks them itself.
//!
//! During a run, the cosigners hold several [generations](Generation) of shares. Three rules ensure
//! that they always have one generation in common, wherever the run stops:
//!
//! - A cosigner activates a generation only when all cosigners hold it.
//! - It wipes earlier generations only when all cosigners have activated the new one.
//! - It never returns to an earlier generation.
//!
//! A run cannot cause a double sign, because any two signing sets of these generations overlap, and
//! a cosigner has one watermark for all generations of a key. The sets always overlap if the share
//! holders stay the same. Otherwise, one cosigner joins or leaves at a time (see `holders`). The
//! next step starts only when the change is *settled*, which means that all holders know what was
//! signed with the retired shares.
//!
//! The module also has the rules for the other commands that several operators must approve:
//! `begin`, `chain_action`, `change` and `rename`. `proposal` compares them. `cluster_recovery`
//! runs on stopped cosigners.

mod adopt;
mod begin;
mod call;
mod ceremony;
mod chain_action;
mod change;
pub mod cluster_recovery;
mod completion;
mod error;
mod holders;
mod last_signed;
mod member;
mod proposal;
mod rename;
mod repeat;
mod secret;

pub use adopt::{Adoption, ImportExtras, PublicShard, Shard, SigningHistory};
pub use begin::{AbortCheck, ApprovedStates, BeginReplies, BeginReply, LateState, StaleStateError};
pub use call::{Call, CallReply, Generation, Holding, Proposal, SplitKey};
pub use chain_action::{
    APPROVAL_TIMEOUT, ChainAction, ChainApprovals, ChainProposal, ExportError, HolderReport,
    HolderReports, HolderState,
};
pub use change::{Change, ChangeError, Machine, Role, Roster};
pub use completion::{Completions, Goal, MissedAction};
pub use error::{CustodyError, STOPPED_ALONE_REMEDY};
pub use holders::ReshareRequest;
pub use last_signed::LastSigned;
pub use member::{LocalKeyState, Member, Peers, ShareStore};
pub use proposal::{Action, ChoiceError, Pending, Selection, choose};
pub use rename::{
    ApprovedRename, Rename, RenameApprovals, RenameProgress, RenameReply, RenameReport, RenameStage,
};
pub use repeat::{FirstUse, Form, RepeatError, Stop, check_repeat, is_spent};
pub use secret::Bytes;
pub use secret::{Secret, SecretJson};

#[cfg(test)]
mod tests;
