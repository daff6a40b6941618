//! Creates new home directories and share files.
//!
//! Either all of them are written or none is. Existing files are never replaced.

mod first_watermark;
mod identity;
mod members;
mod new_key;
mod out;
mod share_files;
mod split;
mod whole_key;
mod write;

pub use first_watermark::FirstWatermark;
pub use identity::{create_pending_identity, read_pending_identity, remove_pending_identity};
pub use members::{
    Cosigner, check_absent, check_out, cosigners, has_homes, home_of, listed_cosigner,
};
pub use new_key::{DealtKey, NewKey};
pub(crate) use out::{StagedOutput, write_file};
pub use share_files::{ShareFiles, share_file_name};
pub use split::KeyToSplit;
pub use whole_key::{public_key_in, relative_to_home};
pub(crate) use write::write_empty_state;
pub(crate) use write::write_standalone_state;
pub use write::{
    NewCluster, check_home_unused, write_cluster_without_key, write_joining, write_one_member,
    write_standalone_home,
};
