//! Tests of reading and changing the Raft state of a stopped cosigner.

use super::cluster::{Cluster, TIMING, replicate, wait_for_entry};
use super::*;

#[tokio::test]
async fn settled_signatures_can_be_read_and_removed_offline() {
    let cluster = Cluster::new(Timing { snapshot_after: 20, keep_entries: 3, ..TIMING });
    let rafts = cluster.start_all().await;
    let other_chain = settled("chain-2", 1, 9);
    replicate(&rafts, &other_chain).await;
    for height in 1..=50 {
        replicate(&rafts, &settled("chain-1", height, 1)).await;
    }
    for (number, raft) in (1..).zip(rafts) {
        cluster.stop(number, raft).await;
    }

    let chain = |name: &str| ChainId::new(name).unwrap();
    let store = cluster.store(1).await;
    let found = read_settled_signatures(&store, &chain("chain-1"), &key()).unwrap();
    assert!(found.contains(&settled("chain-1", 50, 1)));
    assert!(found.iter().all(|settled| settled.chain == chain("chain-1")));
    assert!(
        read_settled_signatures(&store, &chain("chain-1"), &KeyId::from_bytes([6; 32]))
            .unwrap()
            .is_empty()
    );
    assert!(
        read_settled_signatures(&store, &chain("chain-2"), &key()).unwrap().contains(&other_chain)
    );
    drop(store);

    for member in 1..=3 {
        let store = cluster.store(member).await;
        remove_settled_signatures(&store, &chain("chain-1"), &key()).unwrap();
        assert!(read_settled_signatures(&store, &chain("chain-1"), &key()).unwrap().is_empty());
    }

    // Raft continues with the remaining entries, and a lower signature can become the newest again.
    let rafts = cluster.start_all().await;
    replicate(&rafts, &settled("chain-1", 2, 1)).await;
    for raft in &rafts {
        wait_for_entry(raft, &settled("chain-1", 2, 1)).await;
        assert_eq!(raft.settled(&chain("chain-2"), &key(), None), Some(other_chain.clone()));
    }
}
