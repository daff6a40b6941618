//! Editions of the member list.

use std::collections::BTreeSet;

use super::{Cluster, MemberId, members_and_verb, name_members};

/// Which members there are, by one edition of the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edition {
    /// Its number.
    pub serial: u64,
    /// The members; empty if the release of who has this edition does not tell them.
    pub members: BTreeSet<MemberId>,
}

/// What a member does not know that has an earlier edition than another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outdated {
    /// Who has joined or left.
    pub since: String,
    /// What brings its list up to date.
    pub remedy: String,
}

impl Edition {
    /// The edition of a list.
    pub fn of(list: &Cluster) -> Self {
        Self { serial: list.serial(), members: list.members().keys().copied().collect() }
    }

    /// What `member`, who has this edition, does not know; `None` if it has the same members, or the later edition.
    pub fn outdated(&self, member: MemberId, later: &Self) -> Option<Outdated> {
        let is_known = !self.members.is_empty() && !later.members.is_empty();
        if !is_known || self.serial >= later.serial || self.members == later.members {
            return None;
        }
        let left: BTreeSet<MemberId> = self.members.difference(&later.members).copied().collect();
        let joined: BTreeSet<MemberId> = later.members.difference(&self.members).copied().collect();
        let (mut since, mut steps) = (Vec::new(), Vec::new());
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
    fn whoever_has_an_earlier_list_with_other_members_is_told_what_to_run() {
        let one = MemberId::FIRST;
        let earlier = edition(3, &[1, 2, 3, 4]);
        for (later, told) in [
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
            let expected = told.map(|(since, steps)| Outdated {
                since: since.to_owned(),
                remedy: format!("on cosigner 1, run {steps}"),
            });
            assert_eq!(found, expected, "{later:?}");
        }
    }
}
