//! Shares made by members that run: of a new key, of one that another program has split, or new ones of a key
//! that signs meanwhile.
//!
//! The member on which the command runs leads, and asks all members step by step: [`Member::new_key`],
//! [`Member::adopt`], [`Member::renew`]. Each member answers with [`Member::answer`], and relies on nothing that the leader
//! says of others: it asks them itself. For a while the members hold several generations of shares.
//! Three rules see to it that there is always one that all of them hold, wherever a run ends:
//!
//! - a member puts a generation in force only if all members hold it,
//! - it forgets earlier ones only if all members have this one in force,
//! - and it never goes back to an earlier one.
//!
//! No two contents are signed at one height meanwhile: any two signing sets of these generations have a
//! member in common, and a member's watermark belongs to the key. For the same holders that is always so. Where others
//! get shares, one member joins or leaves at a time (`holders`), and the next step begins when all holders know what was
//! signed with the shares that are gone.

mod adopt;
mod begin;
mod call;
mod ceremony;
mod chain_action;
mod change;
mod error;
mod holders;
mod last_signed;
mod member;
mod secret;

pub use adopt::{Adoption, Brought, Past, PublicShard, Shard};
pub use begin::{ApprovedStates, BeginReplies, BeginReply, LateState, NotTheLast, WayBack};
pub use call::{Call, CallReply, Generation, Holding, Proposal, SplitKey};
pub use chain_action::{
    APPROVAL_TIMEOUT, ChainAction, ChainApprovals, ChainProposal, ExportError, HolderReport,
    HolderReports, HolderState,
};
pub use change::{Change, ChangeError, Machine, Role, Roster};
pub use error::CustodyError;
pub use holders::Wish;
pub use last_signed::LastSigned;
pub use member::{Local, Member, Peers, Vault};
pub use secret::Bytes;
pub use secret::{Secret, SecretJson};

#[cfg(test)]
mod tests;
