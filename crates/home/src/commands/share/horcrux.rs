//! The format of Horcrux shards. A shard is the same kind of share as ours, in plaintext.

use std::path::Path;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::fs::read_text_of;
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{Algorithm, ClusterKey, MemberId, PublicKey};
use cosigner_core::watermark::{Mark, Record, highest};
use cosigner_engine::custody::{Shard, SigningHistory};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{KeyImport, NewChainKey};
use crate::commands::hooks::Hooks;
use crate::config::NewChain;
use crate::failure::Failure;
use crate::keystore::HeldShare;

/// The contents of `CHAIN_shard.json`. The fields are borrowed, so that no unwiped copy of the
/// secret is left in memory.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ShardFile<'t> {
    /// Base64 of [`PROTOBUF_PREFIX`] or [`AMINO_PREFIX`], followed by the public key.
    pub_key: &'t str,
    /// Base64 of a little-endian scalar.
    private_shard: &'t str,
    id: u64,
}

/// The tag and length of the `ed25519` field of `tendermint.crypto.PublicKey`.
const PROTOBUF_PREFIX: [u8; 2] = [0x0a, 32];

/// Amino's type prefix and length, which older shards use.
const AMINO_PREFIX: [u8; 5] = [0x16, 0x24, 0xde, 0x64, 32];

/// A shard that was read from a file. The share is wiped on drop.
pub struct HorcruxShard {
    member: MemberId,
    public_key: PublicKey,
    share: KeyShare,
}

impl HorcruxShard {
    pub fn read(path: &Path, hooks: &Hooks) -> Result<Self, Failure> {
        let text = (hooks.open_input)(path)
            .and_then(read_text_of)
            .map_err(Failure::could_not("read", path))?;
        // Discard the parser's errors, because they could quote the secret.
        let not_a_shard = || {
            Failure::usage(format!(
                "{}: not a Horcrux shard. Expected a CHAIN_shard.json with pubKey, privateShard \
                 and id. If this is a share.json from Horcrux v2, run `horcrux config migrate` first",
                path.display()
            ))
        };

        let file: ShardFile<'_> = serde_json::from_str(&text).map_err(|_| not_a_shard())?;
        let public_key = BASE64.decode(file.pub_key).map_err(|_| not_a_shard())?;
        let bytes = public_key
            .strip_prefix(&PROTOBUF_PREFIX)
            .or_else(|| public_key.strip_prefix(&AMINO_PREFIX));
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(not_a_shard)?;
        let share =
            BASE64.decode(file.private_shard).map(Zeroizing::new).map_err(|_| not_a_shard())?;
        let share = share.as_slice().try_into().map_err(|_| not_a_shard())?;

        let refused = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
        let share = KeyShare::from_bytes(Algorithm::Ed25519, share)
            .map_err(|error| refused(error.to_string()))?;
        let member = MemberId::new(file.id).map_err(|error| refused(error.to_string()))?;
        Ok(Self { member, public_key: PublicKey::ed25519(bytes), share })
    }

    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The initial watermark covers everything that Horcrux may have signed. It is the `given` one,
    /// or else the highest of the `marks` in Horcrux's state files, if they show a signature.
    pub fn into_import(
        self,
        settings: &NewChain,
        threshold: u16,
        given: Option<Record>,
        marks: Vec<Option<Mark>>,
    ) -> KeyImport {
        let Self { member, public_key, share } = self;
        let chain = settings.chain.clone();
        let first =
            given.or_else(|| Some(Record::at_mark(highest(marks)?, SystemTime::now().into())));
        let past = first.as_ref().map(SigningHistory::from_record);

        #[expect(clippy::disallowed_methods, reason = "secret exit: a live import")]
        let shard = Shard::new(&chain, member, threshold, &public_key, &share, past);
        KeyImport {
            key: NewChainKey { chain, public_key, first, tables: settings.render() },
            shard,
        }
    }
}

/// Refuses what Horcrux cannot use: a key that is not Ed25519, or member IDs that are not 1 to n.
pub(super) fn check_compatible(cluster_key: &ClusterKey) -> Result<(), Failure> {
    let algorithm = cluster_key.public_key.algorithm();
    if algorithm != Algorithm::Ed25519 {
        return Err(Failure::refused(format!(
            "Horcrux supports only ed25519 keys, but this key is {algorithm}. Nothing was written"
        )));
    }

    let holders: Vec<u16> =
        cluster_key.verifying_shares.keys().map(|member| member.get()).collect();
    if (1..).zip(&holders).all(|(number, holder)| number == *holder) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "Horcrux needs consecutive IDs starting at 1, but the shares of chain {} belong to member \
         IDs {holders:?}. Use `cosigner propose` to remove the cosigners above the gap, then to \
         add new cosigners. They get the IDs after the highest remaining ID. Nothing was written",
        cluster_key.chain
    )))
}

/// This cosigner's share as a Horcrux shard.
pub(super) fn shard_file(me: MemberId, held: &HeldShare) -> Zeroizing<Vec<u8>> {
    #[expect(clippy::disallowed_methods, reason = "secret exit: a shard for Horcrux")]
    let share = held.share.expose_secret();
    let pub_key = BASE64.encode([PROTOBUF_PREFIX.as_slice(), held.public_key.as_bytes()].concat());
    let private_shard = Zeroizing::new(BASE64.encode(share));
    let id = me.get().into();
    let file = ShardFile { pub_key: &pub_key, private_shard: &private_shard, id };
    // Serializing strings and integers cannot fail.
    Zeroizing::new(serde_json::to_vec(&file).unwrap_or_default())
}
