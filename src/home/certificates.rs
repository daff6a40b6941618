//! Renewed certificates: this member's own with its key, and what it accepts from the others.
//!
//! `cluster.toml` and `keys/` keep the first certificates, to which shares and state are sealed. What
//! is here decides only who may connect.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::Path;

use serde::Deserialize;

use super::Home;
use crate::backend::{SecretFileError, read_secret_file};
use crate::config::ConfigError;
use crate::fs::{create, read_text, replace_private, sync_directory_of};
use crate::protocol::{Certificates, Identity, IdentityError, MemberCertificates};
use crate::types::{CertificatePin, Cluster, MemberId};

/// What a key file is called in errors.
const WHAT: &str = "certificate key file";
/// No such file is as long as this, in bytes.
const LONGEST_KEY_FILE: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    member: Vec<Row>,
    #[serde(default)]
    left: Vec<Left>,
}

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

/// Reads a member's own certificate with its key: `None` if there is no such file.
pub fn read_certificate_key(path: &Path) -> Result<Option<Identity>, CertificateKeyError> {
    let bytes = match read_secret_file(path, WHAT, LONGEST_KEY_FILE) {
        Err(SecretFileError::Missing { .. }) => return Ok(None),
        read => read?,
    };
    let path = path.display().to_string();
    let identity = Identity::from_bytes(&bytes);
    identity.map(Some).map_err(|why| CertificateKeyError::Content { path, why })
}

/// Keeps a certificate with its key as the next one of this member. It must have none.
pub fn create_next_certificate(home: &Home, identity: &Identity) -> io::Result<()> {
    create(&home.next_certificate_key(), &identity.to_bytes())
}

/// Makes the next certificate of this member its own, from its next start on. A crash leaves it as the
/// next one, or done.
pub fn use_next_certificate(home: &Home) -> io::Result<()> {
    let path = home.certificate_key();
    std::fs::rename(home.next_certificate_key(), &path)?;
    sync_directory_of(&path)
}

/// What this member accepts as the others' certificates.
/// Fails if the file cannot be read, or is of another cluster.
pub fn read_certificates(
    home: &Home,
    cluster: &Cluster,
    me: MemberId,
) -> Result<Certificates, ConfigError> {
    let path = home.certificates_toml();
    let mut certificates = Certificates::first(cluster);
    let text = match read_text(&path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(certificates),
        read => read.map_err(|why| ConfigError::from_io(&path, why))?,
    };
    let refused = |why: &dyn std::fmt::Display| {
        let remedy = "Move the file elsewhere, then run `cosigner certificate accept` for each \
            cosigner whose certificate was rotated";
        ConfigError::in_file(&path, format_args!("{why}. {remedy}"))
    };
    let file: File = toml::from_str(&text).map_err(|why| refused(&why.message()))?;
    let pin = |text: &String| text.parse::<CertificatePin>().map_err(|why| refused(&why));
    let id = |number| MemberId::new(number).map_err(|why| refused(&why));
    for row in file.member {
        let member = id(row.id)?;
        let stored = MemberCertificates {
            present: pin(&row.certificate)?,
            next: row.next.as_ref().map(pin).transpose()?,
            former: row.former.iter().map(pin).collect::<Result<_, _>>()?,
        };
        // What this member shows is in a file with the key; here is what it has had.
        let restored = match (certificates.present(member), member == me) {
            (Some(first), true) => certificates.set_own(me, first, stored.all()),
            (Some(_), false) => certificates.restore(member, stored),
            // It has left, as 0.1.0 and the first releases after it note that.
            (None, _) => {
                stored.all().for_each(|it| certificates.restore_left(member, it));
                Ok(())
            }
        };
        restored.map_err(|why| refused(&why))?;
    }
    for row in &file.left {
        for certificate in &row.certificates {
            certificates.restore_left(id(row.id)?, pin(certificate)?);
        }
    }
    Ok(certificates)
}

/// Stores what [`read_certificates`] reads. A crash leaves the former file or the new one.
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
    let first = Certificates::first(cluster);
    let is_renewed = |(member, now): &(MemberId, &MemberCertificates)| {
        first.of(*member).is_some_and(|first| first != *now)
    };
    let quoted = |pins: &[CertificatePin]| {
        let quoted: Vec<String> = pins.iter().map(|pin| format!("\"{pin}\"")).collect();
        quoted.join(", ")
    };
    for (member, it) in certificates.iter().filter(is_renewed) {
        // Writing to a String does not fail.
        let _ = writeln!(text, "\n[[member]]\nid = {member}\ncertificate = \"{}\"", it.present);
        if let Some(next) = it.next {
            let _ = writeln!(text, "next = \"{next}\"");
        }
        let _ = writeln!(text, "former = [{}]", quoted(&Vec::from_iter(it.former.iter().copied())));
    }
    let mut left: BTreeMap<MemberId, Vec<CertificatePin>> = BTreeMap::new();
    certificates.left().for_each(|(member, pin)| left.entry(member).or_default().push(pin));
    for (member, pins) in left {
        let _ = writeln!(text, "\n[[left]]\nid = {member}\ncertificates = [{}]", quoted(&pins));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::types::Member;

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
    fn what_a_member_accepts_outlives_its_process() {
        let root = tempfile::tempdir().unwrap();
        let (home, cluster) = (Home::new(root.path()), cluster(0));
        let read = || read_certificates(&home, &cluster, id(1)).unwrap();
        let mut certificates = read();
        assert_eq!(certificates, Certificates::first(&cluster), "without a file");
        let [two, three] = [CertificatePin([22; 32]), CertificatePin([33; 32])];
        certificates.accept(id(2), two).unwrap();
        certificates.accept(id(3), three).unwrap();
        certificates.used(id(2), two);
        write_certificates(&home, &cluster, &certificates).unwrap();
        assert_eq!(read(), certificates);
        // At member 2 its own row says what it has had, and another file what it shows.
        let of_two = read_certificates(&home, &cluster, id(2)).unwrap();
        assert_eq!(of_two.present(id(2)), Some(CertificatePin([2; 32])));
        assert!(of_two.of(id(2)).unwrap().has_had(two) && !of_two.accepts(id(2), two));

        // Members that leave are remembered.
        let members = cluster.members().values().take(2).cloned().collect();
        let smaller = Cluster::new(2, members, vec![]).unwrap();
        let kept = certificates.for_list(&smaller).unwrap();
        write_certificates(&home, &smaller, &kept).unwrap();
        let read = read_certificates(&home, &smaller, id(1)).unwrap();
        assert_eq!(read, kept);
        for certificate in [CertificatePin([3; 32]), three] {
            assert_eq!(read.former_member(certificate), Some(id(3)));
            read.check_new(certificate).unwrap_err();
        }
    }

    #[test]
    fn a_file_of_another_cluster_or_with_anything_else_in_it_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        let mut certificates = Certificates::first(&cluster(0));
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
    fn the_next_certificate_becomes_the_own_one_and_replaces_none_by_accident() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        let pin_of = |path: &Path| read_certificate_key(path).unwrap().map(|it| it.pin());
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
