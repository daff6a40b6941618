//! `invite`: prints an invitation, which lists the current members for a new machine.
//!
//! An invitation contains no secret and grants no access, so it never expires and can be reused.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cosigner_daemon::roster_of;
use cosigner_engine::custody::Roster;
use cosigner_home::Home;
use sha2::{Digest as _, Sha256};

use super::members;
use crate::cli::{Failure, note, print};
use crate::fs::read_text;
use crate::types::{CertificatePin, HostPort, MemberId, SetupHash};

const PREFIX: &str = "cosigner-1-";

/// The length of the checksum that detects a truncated or mistyped invitation.
const CHECKSUM_BYTES: usize = 4;

/// More words than the longest invitation has, even if it is wrapped and quoted.
const MAX_WORDS: usize = 500;

/// Print an invitation for a new cosigner to join this cluster
///
/// Pass the invitation to `cosigner join` on each new machine. It lists the current cosigners and
/// contains no secrets. This command changes nothing.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner invite --home /var/lib/cosigner")]
pub(in crate::cli) struct Args {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Invitation {
    pub(super) roster: Roster,
    pub(super) addresses: BTreeMap<MemberId, String>,
}

pub(in crate::cli) fn run(home: &Home, _: &Args) -> Result<(), Failure> {
    let known = members(home)?;
    let addresses = known
        .cluster
        .members()
        .values()
        .map(|member| (member.id, member.address.clone()))
        .collect();
    print(&format!(
        "{}\n",
        Invitation { roster: roster_of(&known.cluster, &known.certificates), addresses }
    ))?;

    note(format_args!(
        "On each new machine, run `cosigner join --address HOST:PORT INVITATION` with this \
         invitation."
    ));
    Ok(())
}

/// Encodes the cluster's identifier, then each member's ID, certificate fingerprint and
/// newline-terminated address, and finally the checksum.
impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.roster.name.0.to_vec();
        for ((member, certificate), address) in
            self.roster.members.iter().zip(self.addresses.values())
        {
            bytes.extend(member.get().to_be_bytes());
            bytes.extend(certificate.0);
            bytes.extend(address.bytes().chain([b'\n']));
        }

        let checksum = Sha256::digest(&bytes);
        bytes.extend(checksum.iter().take(CHECKSUM_BYTES));
        write!(f, "{PREFIX}{}", BASE64.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = &'static str;

    /// Accepts an invitation that a mail client has wrapped or quoted, or that other text
    /// surrounds.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (_, rest) = text
            .split_once(PREFIX)
            .ok_or("not an invitation. Run `cosigner invite` on an existing cosigner")?;

        // Append one word at a time. A valid checksum marks the end of the invitation.
        let mut encoded = String::new();
        for word in rest.split_whitespace().take(MAX_WORDS) {
            encoded.extend(word.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)));
            if let Some(invitation) = BASE64.decode(&encoded).ok().and_then(|bytes| decode(&bytes))
            {
                return Ok(invitation);
            }
        }
        Err("the invitation is incomplete or damaged. Copy the whole line from `cosigner invite`")
    }
}

/// Parses an invitation, or the path of a file that contains one, for clap.
pub(super) fn text_or_file(argument: &str) -> Result<Invitation, String> {
    let path = Path::new(argument);
    if !path.is_file() {
        return argument.parse().map_err(str::to_owned);
    }
    read_text(path).map_err(|error| error.to_string())?.parse().map_err(str::to_owned)
}

fn decode(bytes: &[u8]) -> Option<Invitation> {
    let (bytes, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if !Sha256::digest(bytes).starts_with(checksum) {
        return None;
    }
    let (name, mut rest) = bytes.split_first_chunk()?;

    let mut members = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    while let Some((member, more)) = rest.split_first_chunk() {
        let member = MemberId::new(u16::from_be_bytes(*member).into()).ok()?;
        let (certificate, more) = more.split_first_chunk()?;
        let (address, more) =
            more.split_at_checked(more.iter().position(|byte| *byte == b'\n')?)?;
        members.insert(member, CertificatePin(*certificate));
        addresses
            .insert(member, str::from_utf8(address).ok()?.parse::<HostPort>().ok()?.to_string());
        rest = more.get(1..)?;
    }

    Some(Invitation { roster: Roster { name: SetupHash(*name), members }, addresses })
}

/// For tests/fuzz: checks that an accepted invitation round-trips.
#[cfg(fuzzing)]
pub fn fuzz_invitation(text: &str) {
    if let Ok(invitation) = text.parse::<Invitation>() {
        assert_eq!(invitation.to_string().parse(), Ok(invitation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_is_parsed_from_pasted_text_and_refused_if_truncated() {
        let ids = [1, 2, 10].map(|id| MemberId::new(id).unwrap());
        let members = ids.iter().map(|id| (*id, CertificatePin([10; 32]))).collect();
        let addresses = ids
            .into_iter()
            .zip(["10.0.0.1:2222", "[fd00::1]:1", "a.example:2"].map(str::to_owned))
            .collect();
        let invitation =
            Invitation { roster: Roster { name: SetupHash([3; 32]), members }, addresses };
        let line = invitation.to_string();
        let (first, second) = line.split_at(70);

        for text in [
            line.clone(),
            format!("Hello,\n{line}\nOn each new machine, run"),
            format!("> \"{first}\r\n> {second}\"."),
        ] {
            assert_eq!(text.parse(), Ok(invitation.clone()));
        }

        for end in 0..line.len() {
            assert!(line.get(..end).unwrap().parse::<Invitation>().is_err(), "{end}");
        }
    }
}
