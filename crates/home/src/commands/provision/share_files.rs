//! Splits keys into one encrypted share file for each member of an existing cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use cosigner_core::fs::read_up_to;
use cosigner_core::types::{Cluster, MemberId, Threshold};
use cosigner_core::watermark::{FileError, Stored};
use zeroize::Zeroizing;

use super::{DealtKey, KeyToSplit, NewKey, StagedOutput, check_absent, write_file};
use crate::commands::add_chain::{already_added, extended};
use crate::commands::hooks::{Note, ReadPassphrase};
use crate::config::{parse_cluster, render_cluster};
use crate::failure::Failure;
use crate::keystore::{MAX_SHARE_FILE_BYTES, ShareContent, ShareHead, open_share, seal_share};

pub struct ShareFiles<'a> {
    pub out: &'a Path,
    /// The file from which `current` was read.
    pub list_path: &'a Path,
    pub current: &'a Cluster,
    pub threshold: Threshold,
    pub whole_keys: &'a [KeyToSplit],
}

impl ShareFiles<'_> {
    /// Writes the files, and returns the member list in them. Returns `None` if an earlier run has
    /// written them.
    pub fn write(
        &self,
        existing_passphrase: ReadPassphrase<'_>,
        new_passphrase: ReadPassphrase<'_>,
        note: Note,
    ) -> Result<Option<Cluster>, Failure> {
        let Self { out, list_path, current, threshold, whole_keys } = *self;
        let members: BTreeSet<MemberId> = current.members().keys().copied().collect();
        let keys: Vec<NewKey> = whole_keys.iter().map(|whole| whole.key().clone()).collect();

        let names: Vec<String> = members.iter().map(|&id| share_file_name(id)).collect();
        if let Err(exists) = check_absent(names.iter().map(|name| out.join(name)), "--out") {
            let is_repeated = existing_passphrase().is_ok_and(|passphrase| {
                members
                    .iter()
                    .all(|id| has_file(out, (current, *id), (&keys, threshold), &passphrase))
            });
            return if is_repeated { Ok(None) } else { Err(exists) };
        }
        if let Some(key) = keys.iter().find(|key| is_listed(current, key, threshold)) {
            return Err(already_added(list_path, key.chain()));
        }

        // Prompt now, because testing the signing sets can take several seconds.
        let passphrase = new_passphrase()?;

        let mut next = current.clone();
        let mut files: BTreeMap<MemberId, Vec<ShareContent>> = BTreeMap::new();
        for whole in whole_keys {
            let key = whole.key();
            let DealtKey { listed, shares } = whole.split(threshold, &members, note)?;
            next = extended(&next, listed)?;

            let chain = key.chain().clone();
            let floor =
                Stored { chain, key: key.public_key().id(), seq: 0, record: key.record().clone() }
                    .to_bytes()
                    .map_err(|fault| Failure::failed(FileError { path: out.to_owned(), fault }))?;
            for (member, share) in shares {
                // Preallocate, because reallocation would leave unwiped copies of the shares.
                files.entry(member).or_insert_with(|| Vec::with_capacity(keys.len())).push(
                    ShareContent {
                        #[expect(
                            clippy::disallowed_methods,
                            reason = "secret exit: an encrypted share file"
                        )]
                        share: share.to_bytes(),
                        floor: floor.clone(),
                        list: String::new(),
                        settings: key.settings().render().to_string(),
                    },
                );
            }
        }

        let staged = StagedOutput::create(out, note)?;
        for (&member, contents) in &mut files {
            let Some((first, key)) = contents.first_mut().zip(keys.first()) else { continue };
            first.list = render_cluster(&next);
            let chain = key.chain().clone();
            let head =
                ShareHead { member, members: next.members_hash(), serial: next.serial(), chain };
            let file = seal_share(&head, contents, passphrase.as_str())
                .map_err(|error| Failure::failed(format!("{}: {error}", out.display())))?;
            write_file(&staged.unfinished.join(share_file_name(member)), file)?;
        }
        staged.finish(&names)?;
        Ok(Some(next))
    }
}

fn is_listed(list: &Cluster, key: &NewKey, threshold: Threshold) -> bool {
    let listed = list.keys().get(key.chain());
    listed.is_some_and(|listed| {
        listed.public_key == *key.public_key() && listed.threshold == Some(threshold)
    })
}

/// Whether an earlier run has written a member's file, with these keys, states and settings.
fn has_file(
    out: &Path,
    (current, member): (&Cluster, MemberId),
    (keys, threshold): (&[NewKey], Threshold),
    passphrase: &Zeroizing<String>,
) -> bool {
    let path = out.join(share_file_name(member));
    let file = File::open(&path).and_then(|file| read_up_to(file, MAX_SHARE_FILE_BYTES));
    #[expect(clippy::disallowed_methods, reason = "secret exit: only compared")]
    let opened = file.ok().flatten().and_then(|file| open_share(&file, passphrase.as_str()).ok());
    let Some((head, contents)) = opened else { return false };
    let list = contents.first().and_then(|first| parse_cluster(&first.list, &path).ok());

    let matches = |(key, content): (&NewKey, &ShareContent)| {
        let is_same_state = |Stored { record, .. }| {
            (record.state(), record.mark()) == (key.record().state(), key.record().mark())
        };
        list.as_ref().is_some_and(|list| is_listed(list, key, threshold))
            && content.settings == *key.settings().render()
            && Stored::from_bytes(&content.floor).is_some_and(is_same_state)
    };
    (head.member, head.members, contents.len()) == (member, current.members_hash(), keys.len())
        && keys.iter().zip(&contents).all(matches)
}

pub fn share_file_name(member: MemberId) -> String {
    format!("cosigner-{member}.share")
}
