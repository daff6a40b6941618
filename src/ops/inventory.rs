//! What a home holds, without its secrets: enough to tell whether a backup of it is obsolete.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The fingerprint of each member's present certificate. Empty for a standalone signer.
    pub members: BTreeMap<u16, String>,
    /// By chain.
    pub keys: BTreeMap<String, KeyVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    /// Empty if a standalone signer's settings have no `public_key`.
    pub key_id: String,
    /// The generation of its shares.
    pub generation: u32,
}

/// How a home has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InventoryChanges {
    pub members: bool,
    /// Members with another certificate, after a rotation or on another machine.
    pub certificates: bool,
    pub added: Vec<String>,
    pub removed: Vec<String>,
    pub reshared: Vec<String>,
}

impl Inventory {
    /// What has happened since `earlier`; `None` if nothing has.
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
                None => changes.added.push(chain.clone()),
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
    /// What brings a member that was restored from before these changes up to date.
    pub fn way_forward(&self, member: u16) -> String {
        if !self.members && !self.certificates && self.added.is_empty() {
            return format!(
                "run `cosigner reshare` on another cosigner while cosigner {member} is running"
            );
        }
        format!(
            "empty the home directory of cosigner {member} while it is stopped, and restore a newer \
             backup. If you \
             have none, run `cosigner join` there and pass its join request to `cosigner propose \
             --replace` on another cosigner. Do not start a cosigner that has been removed or \
             replaced. See docs/backups.md"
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
        for (chains, what) in
            [(&self.added, "added"), (&self.removed, "removed"), (&self.reshared, "reshared")]
        {
            match chains.as_slice() {
                [] => {}
                [chain] => parts.push(format!("chain {chain} was {what}")),
                several => parts.push(format!("{} chains were {what}", several.len())),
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
            ((*chain).to_owned(), KeyVersion { key_id: (*id).to_owned(), generation: *generation })
        };
        Inventory {
            members: (1..).zip(members.chars().map(String::from)).collect(),
            keys: keys.iter().map(key).collect(),
        }
    }

    #[test]
    fn each_change_is_named_and_only_a_reshare_is_repaired_by_another() {
        let backup = inventory("abc", &[("x", "k", 2)]);
        assert_eq!(backup.changes_since(&backup), None);
        assert_eq!(inventory("abc", &[("x", "k", 1)]).changes_since(&backup), None);

        for (now, says, way) in [
            (inventory("abc", &[("x", "k", 3)]), "chain x was reshared", "cosigner reshare"),
            (
                inventory("abcd", &[("x", "k", 3)]),
                "members have joined or left, and chain x was reshared",
                "--replace",
            ),
            (
                inventory("abz", &[("x", "k", 2)]),
                "a cosigner was replaced or has a new certificate",
                "--replace",
            ),
            (inventory("abc", &[("x", "l", 1), ("y", "m", 1)]), "2 chains were added", "--replace"),
        ] {
            let changes = now.changes_since(&backup).unwrap();
            assert_eq!(changes.to_string(), says);
            assert!(changes.way_forward(1).contains(way), "{says}");
        }
    }
}
