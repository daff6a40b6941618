//! Tests of the choice of coordinators and holders in 2-of-3 clusters.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The round trips between cosigners 1 and 2, 1 and 3, and 2 and 3.
fn distances(millis: [u64; 3]) -> Distances {
    let mut distances = Distances::default();
    for ((one, other), millis) in [(1, 2), (1, 3), (2, 3)].into_iter().zip(millis) {
        distances.record(id(one), id(other), ms(millis));
    }
    distances
}

fn layout(distances: &Distances) -> Layout<'_> {
    Layout::new(distances, &SlowDisks::new(), &quorum())
}

fn quorum() -> Quorum {
    Quorum { signers: [1, 2, 3].map(id).into(), threshold: 2, needs_coordinator: false }
}

/// A node beside the cosigner `site`, which all cosigners have dialled.
fn node(distances: &Distances, site: u64, holder: u64) -> NodeOptions {
    let distance = |member| (member, distances.between(id(site), member).unwrap());
    NodeOptions { holder: id(holder), distances: [1, 2, 3].map(id).map(distance).into() }
}

fn successors(distances: &Distances, nodes: &[NodeOptions], coordinator: u64) -> Vec<Option<u16>> {
    let moves = layout(distances).choose_holders(nodes, Some(id(coordinator)));
    moves.into_iter().map(|to| Some(to?.successor.get())).collect()
}

#[test]
fn slow_disk_moves_only_the_coordinator_of_a_whole_key() {
    let distances = distances([20; 3]);
    let slow = [(id(1), ms(500))].into();
    for (needs_coordinator, expected) in [(false, 1), (true, 2)] {
        let layout = Layout::new(&distances, &slow, &Quorum { needs_coordinator, ..quorum() });
        assert_eq!(layout.choose_coordinator(&[id(1)], id(1), None), id(expected));
    }
}

#[test]
fn holder_coordinates_if_that_is_clearly_faster() {
    let choose = |millis, holder, leader| {
        layout(&distances(millis)).choose_coordinator(&[id(holder)], id(leader), None).get()
    };
    assert_eq!(choose([20, 130, 130], 1, 3), 1);
    assert_eq!(choose([20, 130, 130], 1, 2), 1);
    assert_eq!(choose([1, 80, 80], 1, 2), 2, "one millisecond is no clear gain");
    assert_eq!(choose([0, 0, 0], 1, 3), 3);
}

#[test]
fn assigned_coordinator_stays_while_it_is_faster_than_the_leader() {
    let distances = distances([1, 80, 80]);
    let layout = layout(&distances);
    assert_eq!(layout.choose_coordinator(&[id(1)], id(2), Some(id(1))), id(1));
    assert_eq!(layout.choose_coordinator(&[id(2)], id(2), Some(id(1))), id(2));
}

#[test]
fn cosigner_that_cannot_sign_is_neither_coordinator_nor_successor() {
    let distances = distances([20, 130, 130]);
    let fit = Quorum { signers: [2, 3].map(id).into(), ..quorum() };
    let layout = Layout::new(&distances, &SlowDisks::new(), &fit);
    assert_eq!(layout.choose_coordinator(&[id(1)], id(3), None), id(2));
    assert_eq!(layout.choose_holders(&[node(&distances, 1, 2)], Some(id(2))), [None]);
}

#[test]
fn connection_moves_to_the_site_of_the_node_and_stays_there() {
    for millis in [[20, 130, 130], [70, 70, 70], [160, 200, 250]] {
        let distances = distances(millis);
        for (holder, expected) in [(1, None), (2, Some(1)), (3, Some(1))] {
            for coordinator in 1..=3 {
                let nodes = [node(&distances, 1, holder)];
                assert_eq!(successors(&distances, &nodes, coordinator), [expected], "{millis:?}");
            }
        }
    }
}

#[test]
fn inflated_distance_to_the_node_moves_nothing_on_a_local_network() {
    let distances = distances([0, 0, 0]);
    let mut node = node(&distances, 1, 1);
    node.distances.insert(id(1), ms(40));
    assert_eq!(successors(&distances, &[node], 1), [None]);
}

#[test]
fn nodes_are_spread_even_if_that_is_slower() {
    let distances = distances([20, 130, 130]);
    let at_one = || node(&distances, 1, 1);
    assert_eq!(successors(&distances, &[at_one(), at_one()], 1), [None, Some(2)]);
    assert_eq!(successors(&distances, &[at_one(), node(&distances, 1, 2)], 1), [None, None]);

    let crossed = [node(&distances, 1, 2), node(&distances, 2, 1)];
    assert_eq!(successors(&distances, &crossed, 1), [Some(1), Some(2)]);
}

#[test]
fn node_that_only_one_cosigner_dials_keeps_its_place() {
    let distances = distances([20, 130, 130]);
    let exclusive = NodeOptions { holder: id(1), distances: [(id(1), ms(50))].into() };
    assert_eq!(successors(&distances, &[node(&distances, 1, 1), exclusive], 1), [Some(2), None]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn one_round_of_moves_ends_in_a_stable_even_spread(
        near in 0..200_u64,
        far in 200..400_u64,
        placed in prop::collection::vec((1..=3_u64, 1..=3_u64), 1..6),
        coordinator in 1..=3_u64,
    ) {
        let distances = distances([near, far, far]);
        let mut nodes: Vec<_> =
            placed.iter().map(|&(site, holder)| node(&distances, site, holder)).collect();
        let moves = successors(&distances, &nodes, coordinator);
        for (node, successor) in nodes.iter_mut().zip(moves) {
            node.holder = successor.map_or(node.holder, |member| id(member.into()));
        }

        prop_assert!(successors(&distances, &nodes, coordinator).iter().all(Option::is_none));
        for member in [1, 2, 3].map(id) {
            let held = nodes.iter().filter(|node| node.holder == member).count();
            prop_assert!(held <= nodes.len().div_ceil(3));
        }
    }
}
