//! Compares editions of the member list, to tell an outdated cosigner how to catch up.

use std::collections::BTreeSet;

use super::{Cluster, MemberId, members_and_verb, name_members};

/// The members in one edition of the member list. An *edition* is a version of the list, numbered
/// by its serial.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edition {
    /// The edition number.
    pub serial: u64,
    /// The members. Empty if the cosigner runs an older release that does not report them.
    pub members: BTreeSet<MemberId>,
}

/// The membership changes that a cosigner with an earlier edition has missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outdated {
    /// A description of which members have joined or left.
    pub since: String,
    /// The commands that bring its list up to date.
    pub remedy: String,
}

impl Edition {
    /// The edition of a list.
    pub fn from_cluster(list: &Cluster) -> Self {
        Self { serial: list.serial(), members: list.members().keys().copied().collect() }
    }

    /// Describes the changes that `member`, which has this edition, has missed. Returns `None` if
    /// `later` is not newer or has the same members, or if the members of either edition are
    /// unknown.
    pub fn outdated(&self, member: MemberId, later: &Self) -> Option<Outdated> {
        let is_known = !self.members.is_empty() && !later.members.is_empty();
        if !is_known || self.serial >= later.serial || self.members == later.members {
            return None;
        }

        let left: BTreeSet<MemberId> = self.members.difference(&later.members).copied().collect();
        let joined: BTreeSet<MemberId> = later.members.difference(&self.members).copied().collect();

        let mut since = Vec::new();
        let mut steps = Vec::new();
        if !left.is_empty() {
            let numbers: Vec<String> = left.iter().map(ToString::to_string).collect();
            since.push(format!("{} left", members_and_verb(&left, "has", "have")));
            steps.push(format!("`cosigner member remove {}`", numbers.join(" ")));
        }
        if !joined.is_empty() {
            since.push(format!("{} joined", members_and_verb(&joined, "has", "have")));
            steps.push(format!(
                "`cosigner member add` with the join request of {}",
                name_members(&joined)
            ));
        }

        let since = format!("{} since then", since.join(" and "));
        Some(Outdated {
            since,
            remedy: format!("on cosigner {member}, run {}", steps.join(" and ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edition(serial: u64, members: &[u64]) -> Edition {
        let members = members.iter().map(|id| MemberId::new(*id).unwrap()).collect();
        Edition { serial, members }
    }

    #[test]
    fn outdated_member_list_reports_the_commands_to_run() {
        let one = MemberId::FIRST;
        let earlier = edition(3, &[1, 2, 3, 4]);
        for (later, texts) in [
            (
                edition(4, &[1, 2, 3]),
                Some(("cosigner 4 has left since then", "`cosigner member remove 4`")),
            ),
            (
                edition(5, &[1, 2, 3, 5]),
                Some((
                    "cosigner 4 has left and cosigner 5 has joined since then",
                    "`cosigner member remove 4` and `cosigner member add` with the join \
                     request of cosigner 5",
                )),
            ),
            (edition(4, &[1, 2, 3, 4]), None),
            (edition(3, &[1, 2, 3]), None),
            (edition(2, &[1, 2, 3]), None),
            (edition(4, &[]), None),
        ] {
            let found = earlier.outdated(one, &later);
            let expected = texts.map(|(since, steps)| Outdated {
                since: since.to_owned(),
                remedy: format!("on cosigner 1, run {steps}"),
            });
            assert_eq!(found, expected, "{later:?}");
        }
    }
}
