//! The identity of a machine that is not a member yet, which waits in `member.key`.

use cosigner_core::fs::remove_secret;
use cosigner_engine::protocol::Identity;

use super::{StagedOutput, write_file};
use crate::commands::hooks::Hooks;
use crate::directory::Home;
use crate::failure::Failure;
use crate::identities::read_certificate_key;

/// Reads the identity from `member.key`, where it is stored until the home directory is set up.
pub fn read_pending_identity(home: &Home) -> Result<Option<Identity>, Failure> {
    read_certificate_key(&home.member_key()).map_err(Failure::refused)
}

pub fn create_pending_identity(home: &Home, hooks: &Hooks) -> Result<Identity, Failure> {
    let identity = Identity::generate().map_err(Failure::failed)?;
    let out = StagedOutput::create(home.root(), hooks.note)?;
    write_file(&Home::new(&out.unfinished).member_key(), identity.to_bytes())?;
    out.finish(&["member.key".to_owned()])?;
    Ok(identity)
}

pub fn remove_pending_identity(home: &Home) -> Result<(), Failure> {
    let path = home.member_key();
    remove_secret(&path).map(drop).map_err(Failure::could_not("delete", &path))
}
