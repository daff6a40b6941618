//! `state rejoin`: replaces a lost `state/` with an empty one, which state recovery then fills.

use cosigner_core::types::MemberId;

use crate::commands::hooks::Hooks;
use crate::commands::provision::write_empty_state;
use crate::directory::Home;
use crate::failure::Failure;
use crate::load::identity_of;

/// Returns the ID of the cosigner that has got an empty state.
pub fn rejoin(
    home: &Home,
    confirm: impl FnOnce(MemberId) -> Result<(), Failure>,
    hooks: &Hooks,
) -> Result<MemberId, Failure> {
    let path = home.state();
    if path.exists() {
        return Err(Failure::refused(format!(
            "{}: the state already exists. If it is intact and belongs to this cosigner, just \
             start the cosigner, which runs state recovery automatically. If it is unusable, move \
             it out of the home directory, never put it back, and run this command again",
            path.display()
        )));
    }
    let Some((me, certificate)) = identity_of(home)? else {
        return Err(Failure::refused(
            "this is a standalone signer, so no other cosigner knows what it has signed. Create a \
             new home directory with `cosigner restore` or from the key, and set --state-height \
             to a height that the chain has not reached",
        ));
    };

    confirm(me)?;
    write_empty_state(home, me, certificate, hooks)?;
    Ok(me)
}
