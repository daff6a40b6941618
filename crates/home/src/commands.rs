//! The operations by which commands create a home directory, change it, and move keys into and out
//! of it.

pub mod add_chain;
pub mod backup;
pub mod destination;
pub mod encryption;
pub mod hooks;
pub mod key_health;
mod member_list;
pub mod provision;
pub mod rotation;
pub mod share;
pub mod state;
mod volumes;

pub use member_list::{
    MemberChange, NewMember, change_member_list, list_without_key, without_ended_whole_keys,
};
pub use volumes::check_volumes;
