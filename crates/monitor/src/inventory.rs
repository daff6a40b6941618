//! A summary of a home directory without its secrets. It shows whether a backup is obsolete.

use std::collections::BTreeMap;
use std::fmt;

use cosigner_core::fs::shell_quote;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The fingerprint of each member's current certificate. Empty for a standalone signer.
    pub members: BTreeMap<u16, String>,
    /// The keys, by chain ID.
    pub keys: BTreeMap<String, KeyVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    /// Empty if a standalone signer's settings have no `public_key`.
    pub key_id: String,
    /// The generation of its shares.
    pub generation: u32,
    /// The chain's `first_id` setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_id: Option<String>,
}

/// The differences between two inventories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InventoryChanges {
    pub members: bool,
    /// Whether a member has a new certificate, after a rotation or a move to another machine.
    pub certificates: bool,
    pub added: Vec<String>,
    /// The added chains that have the very shares of an earlier one, as the old and the new ID.
    pub renamed: Vec<(String, String)>,
    pub removed: Vec<String>,
    pub reshared: Vec<String>,
}

impl Inventory {
    /// Returns the changes since `earlier`, or `None` if there are none.
    pub fn changes_since(&self, earlier: &Self) -> Option<InventoryChanges> {
        let mut changes = InventoryChanges {
            members: !self.members.keys().eq(earlier.members.keys()),
            certificates: self
                .members
                .iter()
                .any(|(id, now)| earlier.members.get(id).is_some_and(|then| then != now)),
            removed: earlier
                .keys
                .keys()
                .filter(|chain| !self.keys.contains_key(*chain))
                .cloned()
                .collect(),
            ..InventoryChanges::default()
        };

        for (chain, now) in &self.keys {
            match earlier.keys.get(chain).filter(|then| then.key_id == now.key_id) {
                None => {
                    let old = earlier.keys.iter().find(|(_, then)| *then == now);
                    changes.renamed.extend(old.map(|(old, _)| (old.clone(), chain.clone())));
                    changes.added.push(chain.clone());
                }
                Some(then) if then.generation < now.generation => {
                    changes.reshared.push(chain.clone())
                }
                Some(_) => {}
            }
        }

        (changes != InventoryChanges::default()).then_some(changes)
    }
}

impl InventoryChanges {
    /// Explains how to update a cosigner that was restored from a backup older than these changes.
    pub fn remedy(&self, member: u16) -> String {
        if !self.members && !self.certificates && self.added.is_empty() {
            return format!(
                "run `cosigner reshare` on another cosigner while cosigner {member} is running"
            );
        }

        let has_only_additions = !self.members && !self.certificates && self.reshared.is_empty();
        if let Some((from, to)) = self.renamed.first()
            && has_only_additions
            && self.renamed.len() == self.added.len()
        {
            return format!(
                "cosigner {member} catches up by itself once it reaches a threshold of the others. If \
                 it does not, `cosigner chain rename --chain-id {from} --to {to}` shows why",
                from = shell_quote(&from),
                to = shell_quote(&to)
            );
        }

        let import =
            if has_only_additions { "import the missing share files, or else " } else { "" };
        format!(
            "{import}stop cosigner {member} and empty its home directory, then restore a newer \
             backup or run `cosigner join` to replace it. Do not start a cosigner that has been removed or \
             replaced. See docs/recovery.md#an-obsolete-backup"
        )
    }
}

impl fmt::Display for InventoryChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.members {
            parts.push("members have joined or left".to_owned());
        }
        if self.certificates {
            parts.push("a cosigner was replaced or has a new certificate".to_owned());
        }

        for (chains, verb) in
            [(&self.added, "added"), (&self.removed, "removed"), (&self.reshared, "reshared")]
        {
            match chains.as_slice() {
                [] => {}
                [chain] => parts.push(format!("chain {chain} was {verb}")),
                several => parts.push(format!("{} chains were {verb}", several.len())),
            }
        }

        f.write_str(&parts.join(", and "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inventory(members: &str, keys: &[(&str, &str, u32)]) -> Inventory {
        let key = |(chain, id, generation): &(&str, &str, u32)| {
            (
                (*chain).to_owned(),
                KeyVersion { key_id: (*id).to_owned(), generation: *generation, first_id: None },
            )
        };
        Inventory {
            members: (1..).zip(members.chars().map(String::from)).collect(),
            keys: keys.iter().map(key).collect(),
        }
    }

    #[test]
    fn changes_since_a_backup_are_reported_with_the_right_remedy() {
        let backup = inventory("abc", &[("x", "k", 2)]);
        assert_eq!(backup.changes_since(&backup), None);
        assert_eq!(inventory("abc", &[("x", "k", 1)]).changes_since(&backup), None);

        for (now, description, remedy) in [
            (inventory("abc", &[("x", "k", 3)]), "chain x was reshared", "cosigner reshare"),
            (
                inventory("abcd", &[("x", "k", 3)]),
                "members have joined or left, and chain x was reshared",
                "cosigner join",
            ),
            (
                inventory("abz", &[("x", "k", 2)]),
                "a cosigner was replaced or has a new certificate",
                "cosigner join",
            ),
            (
                inventory("abc", &[("x", "l", 1), ("y", "m", 1)]),
                "2 chains were added",
                "cosigner join",
            ),
            (inventory("abc", &[("x", "k", 2), ("y", "k", 2)]), "chain y was added", "x --to y"),
            (
                inventory("abc", &[("x", "k", 2), ("y", "k", 3)]),
                "chain y was added",
                "cosigner join",
            ),
        ] {
            let changes = now.changes_since(&backup).unwrap();
            assert_eq!(changes.to_string(), description);
            assert!(changes.remedy(1).contains(remedy), "{description}");
        }
    }
}
