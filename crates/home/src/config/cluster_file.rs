//! Parses and renders `cluster.toml`, the member list. The file is identical on every cosigner.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{
    Algorithm, CertificatePin, Cluster, ClusterKey, Member, MemberId, SetupHash, Threshold,
};
use serde::Deserialize;
use toml::Spanned;

use super::read::{Bytes32, Chain, Id, Parsed, PublicKeyText, public_key};
use super::text::{Lines, from_toml, quoted};
use super::{ConfigError, HostPort};

/// The only version of the file format.
const VERSION: u64 = 1;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    version: Spanned<u64>,
    serial: u64,
    /// The setup hash that identifies the cluster. Present once the membership has changed.
    cluster: Option<Parsed<Bytes32>>,
    #[serde(default)]
    member: Vec<RawMember>,
    #[serde(default)]
    key: Vec<RawKey>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMember {
    id: Id,
    address: Parsed<HostPort>,
    certificate: Parsed<CertificatePin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawKey {
    chain_id: Chain,
    /// Defaults to Ed25519.
    algorithm: Option<Parsed<Algorithm>>,
    public_key: Spanned<Parsed<PublicKeyText>>,
    threshold: Option<Spanned<u16>>,
    #[serde(default = "first_generation")]
    generation: u32,
    #[serde(default)]
    verifying_shares: BTreeMap<Id, Parsed<PublicShare>>,
}

/// A verifying share: a compressed curve point in base64, for BLS12-381 or Ed25519.
struct PublicShare(Vec<u8>);

impl std::str::FromStr for PublicShare {
    type Err = <Bytes32 as std::str::FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match BASE64.decode(text) {
            Ok(bytes) if Some(bytes.len()) == Algorithm::Bls12381.public_share_bytes() => {
                Ok(Self(bytes))
            }
            _ => text.parse().map(|Bytes32(bytes)| Self(bytes.to_vec())),
        }
    }
}

/// The default generation. A whole key has no shares, so it never has a later one.
const fn first_generation() -> u32 {
    1
}

pub fn parse_cluster(text: &str, file: &Path) -> Result<Cluster, ConfigError> {
    let raw: File = toml::from_str(text).map_err(|error| from_toml(file, text, &error))?;
    let lines = Lines::new(file, text);

    let version = *raw.version.get_ref();
    if version != VERSION {
        return Err(lines.line(&raw.version).refuse(format_args!(
            "unknown version {version} (this release reads version {VERSION}). Use the release \
             that wrote this file, or a later one"
        )));
    }

    let members: Vec<Member> = raw
        .member
        .into_iter()
        .map(|member| Member {
            id: member.id.0,
            address: member.address.0.to_string(),
            certificate: member.certificate.0,
        })
        .collect();

    let mut keys = Vec::new();
    for key in raw.key {
        // After a membership change, not every member necessarily holds a share.
        let share_count = match raw.cluster {
            Some(_) => key.verifying_shares.len(),
            None => members.len(),
        };
        keys.push(cluster_key(key, share_count, &lines)?);
    }

    let cluster = match raw.cluster {
        Some(name) => Cluster::changed(SetupHash(name.0.0), raw.serial, members, keys),
        None => Cluster::new(raw.serial, members, keys),
    };
    cluster.map_err(|error| {
        let problem =
            format!("{error}. Copy the file from another cosigner; it is the same on all of them");
        ConfigError::in_file(file, problem)
    })
}

fn cluster_key(
    raw: RawKey,
    share_count: usize,
    lines: &Lines<'_>,
) -> Result<ClusterKey, ConfigError> {
    let algorithm = raw.algorithm.map_or(Algorithm::Ed25519, |algorithm| algorithm.0);
    let public_key = public_key(&raw.public_key, algorithm, lines)?;

    // I6: a threshold with 2t ≤ n is refused wherever it appears.
    let n = u16::try_from(share_count).unwrap_or(u16::MAX);
    let threshold = raw
        .threshold
        .map(|t| Threshold::new(*t.get_ref(), n).map_err(|error| lines.line(&t).refuse(error)));

    let verifying_shares =
        raw.verifying_shares.into_iter().map(|(id, share)| (id.0, share.0.0)).collect();
    Ok(ClusterKey {
        chain: raw.chain_id.0,
        public_key,
        threshold: threshold.transpose()?,
        generation: raw.generation,
        verifying_shares,
    })
}

/// Renders `cluster.toml`. The same member list always gives the same bytes.
pub fn render_cluster(cluster: &Cluster) -> String {
    let mut text = String::from(
        "# The members of this cluster, the same bytes on every node. Written by `cosigner`, never by hand:\n\
         # its hashes (addresses apart) are sealed in keys/ and compared by all members.\n",
    );
    // Writing to a String does not fail.
    let _ = writeln!(text, "version = {VERSION}\nserial = {}", cluster.serial());
    if let Some(SetupHash(name)) = cluster.name() {
        let _ = writeln!(text, "cluster = \"{}\"", BASE64.encode(name));
    }

    for member in cluster.members().values() {
        let _ = writeln!(
            text,
            "\n[[member]]\nid = {}\naddress = {}\ncertificate = \"{}\"",
            member.id,
            quoted(&member.address),
            member.certificate
        );
    }

    for key in cluster.keys().values() {
        render_key(&mut text, key);
    }
    text
}

fn render_key(text: &mut String, key: &ClusterKey) {
    let _ = writeln!(
        text,
        "\n[[key]]\nchain_id = {}\npublic_key = \"{}\"",
        quoted(&key.chain),
        key.public_key.base64()
    );

    let algorithm = key.public_key.algorithm();
    if algorithm != Algorithm::Ed25519 {
        let _ = writeln!(text, "algorithm = \"{algorithm}\"");
    }

    if let Some(threshold) = key.threshold {
        let share =
            |(id, share): (&MemberId, &Vec<u8>)| format!("{id} = \"{}\"\n", BASE64.encode(share));
        let shares: String = key.verifying_shares.iter().map(share).collect();
        // Write the shares as a sub-table of the [[key]] above, because TOML 1.0 has no multi-line
        // inline tables.
        let _ = write!(
            text,
            "threshold = {}\ngeneration = {}\n\n[key.verifying_shares]\n{shares}",
            threshold.t(),
            key.generation
        );
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{ChainId, PublicKey};

    use super::*;

    fn cluster() -> Cluster {
        let id = |id| MemberId::new(id).unwrap();
        let member = |n: u8| Member {
            id: id(u64::from(n)),
            address: format!("10.0.0.{n}:2222"),
            certificate: CertificatePin([n; 32]),
        };
        let key = ClusterKey {
            chain: ChainId::new("a\"b-4").unwrap(),
            public_key: PublicKey::ed25519([9; 32]),
            threshold: Some(Threshold::new(2, 3).unwrap()),
            generation: 1,
            verifying_shares: (1..=3).map(|n| (id(n), vec![n as u8; 32])).collect(),
        };
        Cluster::new(1, (1..=3).map(member).collect(), vec![key]).unwrap()
    }

    fn refusal(text: &str) -> String {
        parse_cluster(text, Path::new("cluster.toml")).unwrap_err().to_string()
    }

    #[test]
    fn cluster_file_round_trips() {
        let text = render_cluster(&cluster());
        let read = parse_cluster(&text, Path::new("cluster.toml")).unwrap();
        assert_eq!(read, cluster());
        assert_eq!(render_cluster(&read), text);

        // A fourth member has joined, but has no share yet.
        let fourth = Member {
            id: MemberId::new(4).unwrap(),
            address: "10.0.0.4:2222".into(),
            certificate: CertificatePin([4; 32]),
        };
        let members = cluster().members().values().cloned().chain([fourth]).collect();
        let grown = cluster().with_members(members).unwrap();
        assert_eq!(
            parse_cluster(&render_cluster(&grown), Path::new("cluster.toml")).unwrap(),
            grown
        );
    }

    #[test]
    fn verifying_shares_render_as_a_table_and_also_parse_inline() {
        let mut keys: Vec<ClusterKey> = cluster().keys().values().cloned().collect();
        keys.push(ClusterKey { chain: ChainId::new("b").unwrap(), ..keys[0].clone() });
        let members = cluster().members().values().cloned().collect();
        let two = Cluster::new(1, members, keys).unwrap();
        let text = render_cluster(&two);

        assert_eq!(text.matches("\n[key.verifying_shares]\n1 = \"").count(), 2, "{text}");
        // TOML 1.0: no line break inside { … }.
        assert!(!text.contains('{'), "{text}");

        // Convert the text to the older format, which has an inline table.
        let mut inline = String::new();
        for line in text.lines() {
            let share = line.starts_with(|first: char| first.is_ascii_digit());
            inline.push_str(&match line {
                "[key.verifying_shares]" => "verifying_shares = {\n".to_owned(),
                _ if share && line.starts_with('3') => format!("    {line},\n}}\n"),
                _ if share => format!("    {line},\n"),
                _ => format!("{line}\n"),
            });
        }

        let read = parse_cluster(&inline, Path::new("cluster.toml")).unwrap();
        assert_eq!(read, two);
        for chain in two.keys().keys() {
            assert_eq!(read.key_hash(chain), two.key_hash(chain));
        }
        assert_eq!(render_cluster(&read), text);
    }

    #[test]
    fn whole_key_of_every_algorithm_round_trips_in_the_cluster_file() {
        for algorithm in Algorithm::ALL {
            let mut key = cluster().keys().values().next().unwrap().clone();
            let bytes = vec![2; algorithm.public_key_bytes()];
            key.public_key = PublicKey::new(algorithm, bytes).unwrap();
            (key.threshold, key.verifying_shares) = (None, BTreeMap::new());
            let members = cluster().members().values().cloned().collect();
            let whole = Cluster::new(1, members, vec![key]).unwrap();

            let text = render_cluster(&whole);
            let named = text.contains(&format!("algorithm = \"{algorithm}\""));
            assert_eq!(named, algorithm != Algorithm::Ed25519, "{text}");
            assert_eq!(parse_cluster(&text, Path::new("cluster.toml")).unwrap(), whole);

            if algorithm == Algorithm::MlDsa65 {
                let other = text.replace("ml_dsa_65", "mldsa65");
                assert_eq!(parse_cluster(&other, Path::new("cluster.toml")).unwrap(), whole);
                let refused = refusal(&text.replace("ml_dsa_65", "secp256k1"));
                assert!(
                    refused.contains("secp256k1 public keys have 33 bytes, not 1952"),
                    "{refused}"
                );
                assert!(refusal(&text.replace("ml_dsa_65", "rsa")).contains("found \"rsa\""));
            }
        }
    }

    #[test]
    fn threshold_for_an_unsplittable_key_is_refused() {
        let text = render_cluster(&cluster());
        let key = BASE64.encode([9; 32]);
        let other = format!("{}\"\nalgorithm = \"secp256k1", BASE64.encode([2; 33]));
        let refused = refusal(&text.replace(&key, &other));
        assert!(
            refused.contains("is secp256k1") && refused.contains("only Ed25519 and BLS12-381 keys"),
            "{refused}"
        );
        assert!(refused.contains("`cosigner init`"), "{refused}");
    }

    #[test]
    fn refuses_a_threshold_that_allows_two_signatures() {
        let text = render_cluster(&cluster()).replace("threshold = 2", "threshold = 1");
        let refused = refusal(&text);
        assert!(refused.contains("1-of-3 threshold is unsafe"), "{refused}");
        let line = text.lines().position(|line| line == "threshold = 1").unwrap() + 1;
        assert!(refused.starts_with(&format!("cluster.toml:{line}: ")), "{refused}");
    }

    #[test]
    fn cluster_file_with_unknown_or_invalid_fields_is_refused() {
        let text = render_cluster(&cluster());
        for (from, to, expected) in [
            ("version = 1", "version = 2", "unknown version 2"),
            ("serial = 1", "serail = 1", "did you mean `serial`?"),
            ("serial = 1\n", "", "missing field `serial`"),
            ("sha256:01", "sha256:1", "64 hex digits"),
            ("sha256:01", "md5:01", "64 hex digits"),
            ("10.0.0.1:2222", "0.0.0.0:2222", "cannot be dialled"),
            ("10.0.0.1:2222", "10.0.0.2:2222", "the same address"),
            ("\n2 = ", "\n16 = ", "16"),
            ("generation = 1", "generation = -1", "-1"),
        ] {
            let refused = refusal(&text.replace(from, to));
            assert!(refused.contains(expected), "{to}: {refused}");
        }
    }
}
