//! The home directory: its paths, permissions and lock, the loading and validation of its contents,
//! and the operations by which commands create it and move keys into and out of it.

pub mod add_chain;
mod added_chain;
mod addition;
mod approval;
pub mod backup;
mod certificates;
pub mod destination;
mod directory;
mod dropped_chains;
pub mod encryption;
mod history_files;
pub mod hooks;
mod incarnation_store;
pub mod key_health;
mod keys_secret;
mod load;
mod member_list;
mod noise_identity;
mod owner;
pub mod provision;
mod recovery_file;
mod removed_chains;
pub mod rotation;
mod seen_votes;
mod service_identity;
mod service_key;
mod settings_file;
pub mod share;
mod stored_shares;
mod volumes;

pub use crate::keystore::{HeldGeneration, KeysCipher};
pub use added_chain::AddedChain;
pub use addition::{
    AdditionError, InitialWatermark, KeyAddition, WatermarkWrite, settings_with_chain,
};
pub use approval::{Approval, NodeAddresses, read_approval, write_approval};
pub(crate) use certificates::create_next_certificate;
pub use certificates::{
    CertificateKeyError, read_certificate_key, read_certificates, render_certificates,
    use_next_certificate, write_certificates,
};
pub use directory::{Home, HomeError, HomeLock, read_cluster};
pub use dropped_chains::dropped_chain_warnings;
pub use history_files::{read_histories, write_history};
pub use incarnation_store::{
    IncarnationError, IncarnationStore, StoredIncarnations, check_owner, clear_proven_in,
    forget_incarnations, put_incarnation, put_lost, put_owner, put_proven_in, put_refuted,
    put_trusted, put_unproven, read_incarnations,
};
pub use keys_secret::{open_keys, read_keys_secret};
pub use load::{
    KnownMembers, LoadError, Loaded, LoadedChain, LoadedKey, LoadedService, LoadedServiceKey,
    LoadedWatermark, LockedState, Membership, check_without_lock, consensus_keys, identity_of,
    known_members, load, load_with, lock_state,
};
pub use member_list::{
    MemberChange, NewMember, change_member_list, list_without_key, without_ended_whole_keys,
};
pub use noise_identity::{NoiseIdentityError, create_noise_identity, read_noise_identity};
pub(crate) use owner::chown_command;
pub use recovery_file::{Arrival, highest_recovery_id, store_recovery};
pub use seen_votes::{EncodedVote, SeenVotesFile, StoredVotes};
pub use service_identity::{ServiceIdentity, ServiceIdentityError};
pub use service_key::{KeySetup, OpenKeyFn, ServiceKeyInfo};
pub use settings_file::SettingsFile;
pub use stored_shares::{KnownShares, StoredShares, generation_of, known_shares};
pub use volumes::check_volumes;
