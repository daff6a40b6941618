//! Members get other certificates while their cluster signs.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::thread;

use crate::support::asker::Asker;
use crate::support::certificates::{
    accept, certificate, next, others, shown_by_others, wait_renewed,
};
use crate::support::cluster::{Cluster, Shape};
use crate::support::votes::{Stop, vote_until};
use crate::support::wait;
use crate::support::wait::TIMEOUT;

/// With its former certificate nobody takes a member in.
fn former_certificate_is_refused(cluster: &mut Cluster, id: usize) {
    let told = format!("former certificate of member {id}");
    let (key, away) = (cluster.home(id).join("certificate.key"), cluster.home(id).join("away"));
    cluster.terminate(id);
    fs::rename(&key, &away).unwrap();
    cluster.start(id);
    let refused = || others(id).all(|other| cluster.log(other).contains(&told));
    wait::until(TIMEOUT, || "the former certificate to be refused".into(), refused);
    let linked = cluster.status(id)["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["connected"] == true)
        .count();
    assert!(linked <= 1, "it is connected to nobody but itself");
    cluster.terminate(id);
    fs::rename(&away, &key).unwrap();
    cluster.start(id);
    cluster.wait_ready(id);
    cluster.wait_all_linked();
}

#[test]
fn a_cluster_signs_while_all_its_members_get_other_certificates() {
    let mut validator = Asker::listen();
    let shape = Shape::new(2, 3).validator_of_all(&validator.address());
    let mut cluster = Cluster::new(shape);
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    let list = fs::read(cluster.home(1).join("cluster.toml")).unwrap();
    let stopped = AtomicBool::new(false);
    let votes = thread::scope(|scope| {
        let votes = scope.spawn(|| vote_until(&stopped, &mut validator));
        let stop = Stop(&stopped);

        // Member 1, as the manual has it; `use` does nothing before all others are ready for it.
        let new = next(&cluster, 1);
        assert_eq!(next(&cluster, 1), new, "the same when it is run again");
        let refused = certificate(&cluster, 1, &["use"]).unwrap_err();
        assert!(refused.contains("cosigner 2: it does not accept the certificate"), "{refused}");
        accept(&cluster, 1, &new);
        certificate(&cluster, 1, &["use"]).unwrap();
        cluster.terminate(1);
        cluster.start(1);
        cluster.wait_ready(1);
        cluster.wait_all_linked();
        wait_renewed(&cluster, 1, &new);

        // Member 2: both sides are killed on the way, and it is finished afterwards.
        let new = next(&cluster, 2);
        accept(&cluster, 2, &new);
        for id in [3, 2] {
            cluster.restart(id);
            cluster.wait_ready(id);
            cluster.wait_all_linked();
        }
        assert!(shown_by_others(&cluster, 2).iter().all(|it| it.contains("next, not used yet")));
        certificate(&cluster, 2, &["use"]).unwrap();
        cluster.restart(2);
        cluster.restart(2);
        cluster.wait_ready(2);
        cluster.wait_all_linked();
        wait_renewed(&cluster, 2, &new);

        // Member 3: begun, taken back, begun again.
        let new = next(&cluster, 3);
        accept(&cluster, 3, &new);
        certificate(&cluster, 3, &["cancel"]).unwrap();
        for other in others(3) {
            certificate(&cluster, other, &["cancel", "3"]).unwrap();
        }
        let newer = next(&cluster, 3);
        assert_ne!(newer, new);
        accept(&cluster, 3, &newer);
        certificate(&cluster, 3, &["use"]).unwrap();
        cluster.restart(3);
        cluster.wait_ready(3);
        cluster.wait_all_linked();

        former_certificate_is_refused(&mut cluster, 3);
        drop(stop);
        votes.join().unwrap().len()
    });
    println!("{votes} votes, none lost");
    for id in cluster.ids() {
        assert_eq!(fs::read(cluster.home(id).join("cluster.toml")).unwrap(), list, "as it was");
    }
}

#[test]
fn a_member_that_was_away_is_told_what_to_run() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    cluster.terminate(3);
    let new = next(&cluster, 2);
    certificate(&cluster, 1, &["accept", "2", &new]).unwrap();
    let refused = certificate(&cluster, 2, &["use"]).unwrap_err();
    assert!(refused.contains("cosigner 3: it is not listening"), "{refused}");
    certificate(&cluster, 2, &["use", "--without", "3"]).unwrap();
    cluster.restart(2);
    cluster.wait_ready(2);
    cluster.start(3);
    // Member 3 is dialled by member 2, and dials it for Raft.
    let told = || cluster.log(3).contains("use `cosigner certificate accept`");
    wait::until(TIMEOUT, || "member 3 to say what to run".into(), told);
    certificate(&cluster, 3, &["accept", "2", &new]).unwrap();
    cluster.wait_all_linked();
    // A stopped member is told for its next start.
    cluster.terminate(1);
    let next = next(&cluster, 3);
    certificate(&cluster, 1, &["accept", "3", &next]).unwrap();
    assert!(certificate(&cluster, 1, &["show"]).unwrap().contains(&next));
}
