//! Creates this member's next certificate, and switches to it once the peers accept it.

use std::io;

use cosigner_core::types::{CertificatePin, MemberId};
use cosigner_engine::protocol::Identity;

use crate::config::CosignerSettings;
use crate::directory::Home;
use crate::failure::Failure;
use crate::identities::{create_next_certificate, read_certificate_key, use_next_certificate};
use crate::load::{KnownMembers, open_keys};

/// The identity that this member presents to its peers.
pub fn current_identity(home: &Home, node: &CosignerSettings) -> Result<Identity, Failure> {
    Ok(match read_certificate_key(&home.certificate_key()).map_err(Failure::failed)? {
        Some(rotated) => rotated,
        None => {
            let saved = open_keys(home, node)?.identity().map_err(Failure::failed)?;
            Identity::from_bytes(&saved).map_err(Failure::failed)?
        }
    })
}

pub fn read_next_certificate(home: &Home) -> Result<Option<Identity>, Failure> {
    read_certificate_key(&home.next_certificate_key()).map_err(Failure::refused)
}

/// Returns this member's next certificate, and creates it if there is none.
pub fn next_or_new(home: &Home) -> Result<Identity, Failure> {
    if let Some(next) = read_next_certificate(home)? {
        return Ok(next);
    }

    let identity = Identity::generate().map_err(Failure::failed)?;
    let path = home.next_certificate_key();
    create_next_certificate(home, &identity).map_err(Failure::could_not("write", &path))?;
    Ok(identity)
}

/// Switches to the next certificate, if all peers except `without` accept it. `probe` returns the
/// peers that do not, each with the reason. Returns `None` if there is no next certificate.
pub fn switch_certificate(
    home: &Home,
    known: &KnownMembers,
    without: &[MemberId],
    probe: impl FnOnce(&Identity) -> io::Result<Vec<(MemberId, String)>>,
) -> Result<Option<CertificatePin>, Failure> {
    let KnownMembers { me, certificates, .. } = known;
    let Some(next) = read_next_certificate(home)? else { return Ok(None) };

    let pin = next.pin();
    // Apply the change to a copy, to check that the next start will accept it.
    certificates.clone().set_own(*me, pin, []).map_err(Failure::refused)?;

    let refusing = probe(&next).map_err(Failure::failed)?;
    let refusing = refusing.into_iter().filter(|(member, _)| !without.contains(member));
    let refusing: Vec<String> =
        refusing.map(|(member, reason)| format!("cosigner {member}: {reason}")).collect();
    if !refusing.is_empty() {
        return Err(Failure::failed(format!(
            "some cosigners do not accept {pin} yet: {}. Run `cosigner certificate accept {me} \
             {pin}` there, then run this command again. To skip an offline cosigner, use \
             `--without ID`. Nothing was changed",
            refusing.join("; ")
        )));
    }

    let path = home.certificate_key();
    use_next_certificate(home).map_err(Failure::could_not("write", &path))?;
    Ok(Some(pin))
}
