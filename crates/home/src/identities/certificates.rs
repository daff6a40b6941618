//! Stores rotated certificates: this cosigner's own with its key, and the ones that it accepts from
//! peers.
//!
//! `cluster.toml` and `keys/` keep the original certificates, to which the shares and the state are
//! sealed. The files here only decide who may connect.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::Path;

use cosigner_core::fs::{create, read_text, replace_private, sync_directory_of};
use cosigner_core::types::{CertificatePin, Cluster, MemberId};
use cosigner_engine::protocol::{Certificates, Identity, IdentityError, MemberCertificates};
use serde::Deserialize;

use crate::backend::{SecretFileError, read_secret_file};
use crate::config::ConfigError;
use crate::directory::Home;

const FILE_DESCRIPTION: &str = "certificate key file";
const MAX_KEY_FILE_BYTES: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    member: Vec<Row>,
    #[serde(default)]
    left: Vec<Left>,
}

/// The certificates of a member that has left.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Left {
    id: u64,
    certificates: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    id: u64,
    certificate: String,
    next: Option<String>,
    former: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateKeyError {
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("{path}: {why}. Move the file elsewhere and run `cosigner certificate renew`")]
    Content { path: String, why: IdentityError },
}

/// Reads a cosigner's own certificate with its key. Returns `None` if the file does not exist.
pub fn read_certificate_key(path: &Path) -> Result<Option<Identity>, CertificateKeyError> {
    let bytes = match read_secret_file(path, FILE_DESCRIPTION, MAX_KEY_FILE_BYTES) {
        Err(SecretFileError::Missing { .. }) => return Ok(None),
        read => read?,
    };
    let path = path.display().to_string();
    let identity = Identity::from_bytes(&bytes);
    identity.map(Some).map_err(|why| CertificateKeyError::Content { path, why })
}

/// Stores a certificate with its key as this cosigner's next one. Fails if there already is one.
pub(crate) fn create_next_certificate(home: &Home, identity: &Identity) -> io::Result<()> {
    create(&home.next_certificate_key(), &identity.to_bytes())
}

/// Makes the next certificate the current one, from the next start on. The change is atomic, even
/// in a crash.
pub fn use_next_certificate(home: &Home) -> io::Result<()> {
    let path = home.certificate_key();
    std::fs::rename(home.next_certificate_key(), &path)?;
    sync_directory_of(&path)
}

/// Reads the certificates that this cosigner accepts from its peers. Fails if the file cannot be
/// read, or belongs to another cluster.
pub fn read_certificates(
    home: &Home,
    cluster: &Cluster,
    me: MemberId,
) -> Result<Certificates, ConfigError> {
    let path = home.certificates_toml();
    let mut certificates = Certificates::from_cluster(cluster);
    let text = match read_text(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(certificates),
        read => read.map_err(|error| ConfigError::from_io(&path, error))?,
    };

    let refused = |error: &dyn std::fmt::Display| {
        let remedy = "Move the file elsewhere, then run `cosigner certificate accept` for each \
            cosigner whose certificate was rotated";
        ConfigError::in_file(&path, format_args!("{error}. {remedy}"))
    };
    let file: File = toml::from_str(&text).map_err(|error| refused(&error.message()))?;
    let pin = |text: &String| text.parse::<CertificatePin>().map_err(|error| refused(&error));
    let id = |number| MemberId::new(number).map_err(|error| refused(&error));

    for row in file.member {
        let member = id(row.id)?;
        let stored = MemberCertificates {
            current: pin(&row.certificate)?,
            next: row.next.as_ref().map(pin).transpose()?,
            previous: row.former.iter().map(pin).collect::<Result<_, _>>()?,
        };
        // This cosigner's current certificate is in its key file. Its row only lists the
        // certificates that it has had.
        let restored = match (certificates.current(member), member == me) {
            (Some(first), true) => certificates.set_own(me, first, stored.all()),
            (Some(_), false) => certificates.restore(member, stored),
            // The member has left. 0.1.0 and the first releases after it record that in a
            // `[[member]]` row.
            (None, _) => {
                stored
                    .all()
                    .for_each(|fingerprint| certificates.restore_departed(member, fingerprint));
                Ok(())
            }
        };
        restored.map_err(|error| refused(&error))?;
    }

    for row in &file.left {
        for certificate in &row.certificates {
            certificates.restore_departed(id(row.id)?, pin(certificate)?);
        }
    }

    Ok(certificates)
}

/// Writes the file that [`read_certificates`] reads. A crash leaves either the old file or the new
/// one.
pub fn write_certificates(
    home: &Home,
    cluster: &Cluster,
    certificates: &Certificates,
) -> io::Result<()> {
    replace_private(
        &home.certificates_toml(),
        render_certificates(cluster, certificates).as_bytes(),
    )
}

/// The text of `certificates.toml`.
pub fn render_certificates(cluster: &Cluster, certificates: &Certificates) -> String {
    let mut text = String::from(
        "# The certificates of members that were renewed, or have left; cluster.toml keeps their first ones.\n\
         # Written by the node and by `cosigner certificate`, never by hand.\n",
    );

    let first = Certificates::from_cluster(cluster);
    let is_rotated = |(member, now): &(MemberId, &MemberCertificates)| {
        first.get(*member).is_some_and(|first| first != *now)
    };
    let quoted = |pins: &[CertificatePin]| {
        let quoted: Vec<String> = pins.iter().map(|pin| format!("\"{pin}\"")).collect();
        quoted.join(", ")
    };

    for (member, known) in certificates.iter().filter(is_rotated) {
        // Writing to a String does not fail.
        let _ = writeln!(text, "\n[[member]]\nid = {member}\ncertificate = \"{}\"", known.current);
        if let Some(next) = known.next {
            let _ = writeln!(text, "next = \"{next}\"");
        }
        let _ = writeln!(
            text,
            "former = [{}]",
            quoted(&Vec::from_iter(known.previous.iter().copied()))
        );
    }

    let mut left: BTreeMap<MemberId, Vec<CertificatePin>> = BTreeMap::new();
    certificates.departed().for_each(|(member, pin)| left.entry(member).or_default().push(pin));
    for (member, pins) in left {
        let _ = writeln!(text, "\n[[left]]\nid = {member}\ncertificates = [{}]", quoted(&pins));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cosigner_core::types::Member;

    use super::*;

    fn id(number: u8) -> MemberId {
        MemberId::new(number.into()).unwrap()
    }

    fn cluster(first: u8) -> Cluster {
        let member = |number: u8| Member {
            id: id(number),
            address: format!("10.0.0.{number}:2222"),
            certificate: CertificatePin([first + number; 32]),
        };
        Cluster::new(1, (1..=3).map(member).collect(), vec![]).unwrap()
    }

    #[test]
    fn accepted_certificates_survive_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        let cluster = cluster(0);
        let read = || read_certificates(&home, &cluster, id(1)).unwrap();
        let mut certificates = read();
        assert_eq!(certificates, Certificates::from_cluster(&cluster), "without a file");

        let [two, three] = [CertificatePin([22; 32]), CertificatePin([33; 32])];
        certificates.accept(id(2), two).unwrap();
        certificates.accept(id(3), three).unwrap();
        certificates.record_use(id(2), two);
        write_certificates(&home, &cluster, &certificates).unwrap();
        assert_eq!(read(), certificates);

        // On member 2, its own row lists the certificates that it has had. The current one is in
        // another file.
        let of_two = read_certificates(&home, &cluster, id(2)).unwrap();
        assert_eq!(of_two.current(id(2)), Some(CertificatePin([2; 32])));
        assert!(of_two.get(id(2)).unwrap().has_had(two) && !of_two.accepts(id(2), two));

        // Members that leave are remembered.
        let members = cluster.members().values().take(2).cloned().collect();
        let smaller = Cluster::new(2, members, vec![]).unwrap();
        let kept = certificates.for_cluster(&smaller).unwrap();
        write_certificates(&home, &smaller, &kept).unwrap();
        let read = read_certificates(&home, &smaller, id(1)).unwrap();
        assert_eq!(read, kept);
        for certificate in [CertificatePin([3; 32]), three] {
            assert_eq!(read.previous_owner(certificate), Some(id(3)));
            read.check_new(certificate).unwrap_err();
        }
    }

    #[test]
    fn foreign_or_malformed_certificates_file_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        let mut certificates = Certificates::from_cluster(&cluster(0));
        certificates.accept(id(2), CertificatePin([22; 32])).unwrap();
        write_certificates(&home, &cluster(0), &certificates).unwrap();
        let refused = || read_certificates(&home, &cluster(100), id(1)).unwrap_err().to_string();
        assert!(refused().contains("cosigner 2 never had"), "{}", refused());

        for text in [
            "[[member]]\nid = 2\n",
            "renewed = 1",
            "[[member]]\nid = 2\ncertificate = \"x\"\nformer = []",
        ] {
            fs::write(home.certificates_toml(), text).unwrap();
            assert!(refused().contains("cosigner certificate accept"), "{}", refused());
        }
    }

    #[test]
    fn next_certificate_is_activated_and_never_overwritten() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        let pin_of =
            |path: &Path| read_certificate_key(path).unwrap().map(|identity| identity.pin());
        let [first, second] = [(); 2].map(|()| Identity::generate().unwrap());

        create_next_certificate(&home, &first).unwrap();
        create_next_certificate(&home, &second).unwrap_err();
        assert_eq!(pin_of(&home.certificate_key()), None);

        use_next_certificate(&home).unwrap();
        assert_eq!(pin_of(&home.certificate_key()), Some(first.pin()));
        assert_eq!(pin_of(&home.next_certificate_key()), None);
        use_next_certificate(&home).unwrap_err();

        create_next_certificate(&home, &second).unwrap();
        use_next_certificate(&home).unwrap();
        assert_eq!(pin_of(&home.certificate_key()), Some(second.pin()));

        fs::write(home.certificate_key(), "x").unwrap();
        let damaged = read_certificate_key(&home.certificate_key()).unwrap_err();
        assert!(matches!(damaged, CertificateKeyError::Content { .. }));
    }
}
