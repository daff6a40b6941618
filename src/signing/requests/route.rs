//! Which member coordinates a request.

use std::collections::BTreeSet;

use crate::types::MemberId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node coordinates it.
    Here,
    /// Another member does.
    To {
        member: MemberId,
        /// It is asked to coordinate although it does not lead.
        deputy: bool,
    },
}

/// Sends a request to the leader if it is able, else to a deputy. While there is no leader, that is
/// the `last` leader if it is able, because it knows which requests were begun, else the able
/// member with the lowest id. `able` are the reachable members, this one included, that have not
/// failed this request. `None` if there is none.
///
/// Any member may coordinate, because safety depends only on the rule of each cosigner. All members
/// choose the same deputy, which keeps requests in one order while no leader is known.
pub fn route(
    me: MemberId,
    leader: Option<MemberId>,
    last: Option<MemberId>,
    able: &BTreeSet<MemberId>,
) -> Option<Route> {
    let is_able = |member: &MemberId| able.contains(member);
    let last = if leader.is_none() { last } else { None };
    let leader = leader.filter(is_able);
    let member = leader.or(last.filter(is_able)).or_else(|| able.first().copied())?;
    let deputy = leader.is_none();
    Some(if member == me { Route::Here } else { Route::To { member, deputy } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    fn ids(numbers: &[u64]) -> BTreeSet<MemberId> {
        numbers.iter().map(|&number| id(number)).collect()
    }

    #[test]
    fn goes_to_the_leader_while_it_can_be_reached() {
        assert_eq!(route(id(2), Some(id(2)), None, &ids(&[1, 2, 3])), Some(Route::Here));
        let to_leader = Route::To { member: id(3), deputy: false };
        assert_eq!(route(id(2), Some(id(3)), None, &ids(&[1, 2, 3])), Some(to_leader));
    }

    #[test]
    fn all_members_name_the_same_deputy_while_there_is_no_leader() {
        let deputy = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(route(id(2), None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(3), None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(1), None, None, &ids(&[1, 2, 3])), Some(Route::Here));
    }

    #[test]
    fn who_led_last_goes_on_until_another_one_leads() {
        let last = Some(id(3));
        let to_last = Some(Route::To { member: id(3), deputy: true });
        assert_eq!(route(id(2), None, last, &ids(&[1, 2, 3])), to_last);
        assert_eq!(route(id(3), None, last, &ids(&[1, 2, 3])), Some(Route::Here));
        let lowest = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(route(id(2), None, last, &ids(&[1, 2])), lowest, "it is gone");
        assert_eq!(route(id(2), Some(id(4)), last, &ids(&[1, 2, 3])), lowest, "it leads no more");
    }

    #[test]
    fn an_unable_leader_counts_as_none() {
        assert_eq!(route(id(2), Some(id(1)), None, &ids(&[2, 3])), Some(Route::Here));
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(3), Some(id(1)), None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(3), Some(id(1)), None, &ids(&[3])), Some(Route::Here));
    }

    #[test]
    fn a_leader_that_is_not_able_itself_asks_a_deputy_and_nobody_if_there_is_none() {
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(1), Some(id(1)), None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(1), Some(id(1)), None, &ids(&[])), None);
    }
}
