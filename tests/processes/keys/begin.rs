//! A key waits while its old signer signs, and begins when enough operators have said where that one has stopped.

use std::fs;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner::custody::LastSigned;
use cosigner::home::Home;
use cosigner::node::{BeginRequest, ControlReply, ControlRequest, NodeCall};
use cosigner::types::{ChainId, Height, UnixMillis};
use cosigner::watermark::Record;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::{run, told};
use crate::support::cluster::{CHAIN, Cluster, Shape, edit};
use crate::support::findings::found;
use crate::support::holders::{admit, all_reshare};
use crate::support::rpc::{Chain, serve, set_rpc};
use crate::support::staged::{wait_proven, waits};
use crate::support::states::Precommit;
use crate::support::votes::{signs, started};
use crate::support::wait::TIMEOUT;
use crate::support::{disk, key, ports, wait};

/// A cosigner that dials has reached its validator by then, and one that may begin has begun.
const SOON: Duration = Duration::from_secs(2);

/// The last height of the old signer.
const LAST: i64 = 21_000_000;

/// Cosigners that hold a key, their validator, and the state file of the old signer.
struct Move {
    cluster: Cluster,
    asker: Asker,
    state: String,
}

impl Move {
    fn prepared(shape: Shape) -> Self {
        let (mut asker, directory) = (Asker::listen(), tempfile::tempdir().unwrap());
        let file = directory.path().join("key.json");
        let seed = key::write_with_seed(&file);
        let shape = if shape.is_split() { shape.key_file(file) } else { shape };
        let state = if shape.is_split() {
            Precommit::by(seed, CHAIN, LAST, 1).cometbft()
        } else {
            String::new()
        };
        let mut cluster = Cluster::new(shape.state_later().validator_of_all(&asker.address()));
        asker.verify_with(cluster.public_key());
        cluster.ids().into_iter().for_each(|id| cluster.start(id));
        cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
        Self { cluster, asker, state }
    }

    fn begin(&self, id: usize) -> String {
        told(self.cluster.home(id), &["begin", "--state-file", "-"], &self.state)
    }

    #[track_caller]
    fn assert_waits(&mut self) {
        assert!(self.asker.ask_public_key(SOON).is_none(), "a cosigner has dialled the validator");
        assert!(self.cluster.ids().into_iter().all(|id| waits(self.cluster.home(id))));
        assert_eq!(self.cluster.status(1)["chains"][0]["key_state"], "staged");
    }

    #[track_caller]
    fn assert_begun(&mut self) {
        let ending = self.asker.ask(&Ask::new(Kind::Precommit, LAST, [2; 32]), TIMEOUT);
        assert!(matches!(&ending, Ending::Refused(why) if !why.contains("ceiling")), "{ending:?}");
        signs(&mut self.asker, LAST + 1);
    }
}

fn wait_begun(cluster: &Cluster, id: usize) {
    wait::until(TIMEOUT, || cluster.log(id), || !waits(cluster.home(id)));
}

/// What `begin` and `approve --withdraw` send, while the node is stalled.
fn queued(cluster: &Cluster, id: usize, request: BeginRequest) -> NodeCall {
    NodeCall::begin(&Home::new(cluster.home(id)), &ControlRequest::Begin(request)).unwrap()
}

fn approval() -> BeginRequest {
    let floor = Record::floor(Height::new(LAST).unwrap(), UnixMillis(1));
    let chain = ChainId::new(CHAIN).unwrap();
    let last = LastSigned::of(&chain, floor.mark().unwrap());
    BeginRequest::Approve(chain, last)
}

#[test]
fn a_state_whose_command_has_ended_is_not_approved_afterwards() {
    let mut it = Move::prepared(Shape::file(1));
    it.cluster.stop(1);
    drop(queued(&it.cluster, 1, approval()));
    it.cluster.cont(1);
    let log = || it.cluster.log(1);
    wait::until(TIMEOUT, log, || log().contains("approved"));
    it.assert_waits();
}

#[test]
fn a_begin_without_an_answer_does_not_let_the_old_signer_go_on() {
    let mut it = Move::prepared(Shape::file(1));
    it.cluster.terminate(1);
    // A node that dies with the request in its hands.
    let socket = Home::new(it.cluster.home(1)).control_socket();
    let node = UnixListener::bind(socket).unwrap();
    let dies = std::thread::spawn(move || drop(node.accept()));
    let (code, said) = run(it.cluster.home(1), &["begin", "--state-height", "7"], "");
    assert!(
        code == 1 && said.contains("old signer unless `cosigner approve --withdraw`"),
        "{said}"
    );
    dies.join().unwrap();
}

#[test]
fn a_withdrawal_takes_back_an_approval_that_is_still_on_its_way() {
    let mut it = Move::prepared(Shape::new(2, 3));
    // The approval waits for the answer of this one, and the withdrawal overtakes it.
    it.cluster.stop(3);
    it.cluster.stop(1);
    let calls = [approval(), BeginRequest::Withdraw].map(|request| queued(&it.cluster, 1, request));
    it.cluster.cont(1);
    let [approved, _] = calls.map(|mut call| call.next(TIMEOUT).unwrap().unwrap());
    assert!(
        matches!(&approved, ControlReply::Unfit { why } if why.contains("withdrawn")),
        "{approved:?}"
    );
    it.cluster.cont(3);
    let again = queued(&it.cluster, 1, approval()).next(TIMEOUT).unwrap();
    assert!(matches!(again, Some(ControlReply::Beginning(_))), "{again:?}");
}

#[test]
fn a_restart_beside_a_key_that_waits_needs_no_member_that_is_away() {
    let mut it = Move::prepared(Shape::new(2, 3));
    it.cluster.kill(3);
    it.cluster.restart(1);
    wait_proven(&it.cluster, 1);
    it.assert_waits();
}

#[test]
fn a_key_waits_until_as_many_operators_as_sign_have_approved_one_state() {
    let mut it = Move::prepared(Shape::new(2, 3));
    let finding = found(&it.cluster, 3, "ceiling_reached");
    assert!(
        finding.contains("the key is staged") && finding.contains("run `cosigner begin`"),
        "{finding}"
    );
    let (_, said) = run(it.cluster.home(1), &["doctor"], "");
    assert!(said.contains("key is staged until `cosigner begin`"), "{said}");
    let never = it.cluster.directory().join("never.json");
    fs::write(&never, r#"{"height":"0","round":0,"step":0}"#).unwrap();
    let (code, said) =
        run(it.cluster.home(1), &["begin", "--state-file", never.to_str().unwrap()], "");
    assert!(code == 3 && said.contains("never signed"), "{said}");

    // One operator alone, one who says no, and one with another state.
    assert!(it.begin(1).contains("`cosigner approve` on one more cosigner"));
    let (code, said) = run(it.cluster.home(2), &["approve"], "n\n");
    assert!(
        code == 3
            && said.contains("cosigner 1 has approved")
            && said.contains("after 21000000/0/3"),
        "{said}"
    );
    let (code, said) = run(it.cluster.home(3), &["begin", "--state-height", "7"], "");
    assert!(code == 2 && said.contains("cosigner 1 has approved a later state"), "{said}");
    told(it.cluster.home(3), &["begin", "--state-height", &LAST.to_string()], "");
    it.assert_waits();
    let withdraw = |cluster: &Cluster, id| run(cluster.home(id), &["approve", "--withdraw"], "");
    let (code, said) = withdraw(&it.cluster, 1);
    assert!(
        code == 3
            && said.contains("DO NOT START")
            && said.contains("cosigner 3 has a pending approval"),
        "{said}"
    );
    let (code, said) = withdraw(&it.cluster, 3);
    assert!(code == 0 && said.contains("may be started again"), "{said}");
    assert_eq!(run(it.cluster.home(2), &["approve"], "y\n").0, 2, "there is nothing to approve");

    // Member 3 follows by itself, also if it leads.
    let leader = it.cluster.wait_leader();
    let [first, second] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    it.begin(first);
    assert!(
        told(it.cluster.home(second), &["approve"], "y")
            .contains("is being activated. Start the node")
    );
    it.assert_begun();
    it.cluster.wait_all_ready();
    assert!(it.begin(leader).contains("is already active on this cosigner"));
    let (code, said) = withdraw(&it.cluster, first);
    assert!(code == 3 && said.contains("too late"), "{said}");
    assert!(withdraw(&it.cluster, leader).1.contains("no other signer"), "it has only followed");
}

#[test]
fn an_approval_ends_with_its_process_and_a_member_that_was_down_follows() {
    let mut it = Move::prepared(Shape::new(2, 3));
    it.begin(1);
    it.cluster.restart(1);
    wait_proven(&it.cluster, 1);
    it.begin(2);
    it.assert_waits();
    it.cluster.kill(3);
    let (code, said) = run(it.cluster.home(1), &["approve", "--withdraw"], "");
    assert!(code == 3 && said.contains("cosigner 3 is not responding"), "{said}");
    let (code, said) = run(it.cluster.home(1), &["begin", "--state-file", "-"], &it.state);
    assert!(code == 0 && said.contains("WARNING: cosigner 3 is not responding"), "{said}");
    it.assert_begun();
    // However far the chain is from the height at which it has waited.
    it.cluster.start(3);
    it.cluster.wait_ready(3);
    it.cluster.kill(1);
    signs(&mut it.asker, LAST + 2);
}

#[test]
fn a_start_that_fails_early_notes_an_image_from_before_the_begin() {
    let mut it = Move::prepared(Shape::file(1));
    let image = disk::snapshot(&mut it.cluster, 1, "state", "image");
    told(it.cluster.home(1), &["begin", "--state-height", &LAST.to_string()], "");
    it.assert_begun();
    let cluster = &mut it.cluster;
    cluster.terminate(1);
    disk::put_back(cluster, 1, &image);
    edit(cluster, 1, |text| format!("misspelt = 1\n{text}"));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(2));
    edit(cluster, 1, |text| text.replace("misspelt = 1\n", ""));
    cluster.reboot(1);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
}

/// Its start cannot tell such a home from an image, and advises `state raise`. The old signer may still run.
#[test]
fn a_key_that_waits_is_not_begun_by_the_repair_of_an_older_disk() {
    let mut it = Move::prepared(Shape::file(1));
    let cluster = &mut it.cluster;
    let image = disk::snapshot(cluster, 1, "state", "image");
    cluster.restart(1);
    wait_proven(cluster, 1);
    cluster.terminate(1);
    disk::put_back(cluster, 1, &image);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    let (_, said) = run(cluster.home(1), &["state", "show"], "");
    assert!(said.contains("WARNING: this disk was rolled back"), "{said}");
    let said = told(cluster.home(1), &["state", "raise", "--height", "20"], "");
    assert!(said.contains("is still not active"), "{said}");
    cluster.start(1);
    wait_proven(cluster, 1);
    told(cluster.home(1), &["begin", "--state-height", &LAST.to_string()], "");
    // The command returns at the approval, and after `state raise` the node is already connected.
    let is_lifted = || !cluster.get(1, "/readyz").unwrap().body.contains("ceiling_reached");
    wait::until(TIMEOUT, || cluster.log(1), is_lifted);
    it.assert_begun();
}

#[test]
fn whole_keys_wait_too_alone_and_in_a_cluster() {
    for members in [1, 3] {
        let mut it = Move::prepared(Shape::file(members));
        it.assert_waits();
        if members == 1 {
            let said = told(it.cluster.home(1), &["approve", "--withdraw"], "");
            assert!(said.contains("its old signer may be started again"), "{said}");
        }
        for id in 1..=it.cluster.quorum() {
            told(it.cluster.home(id), &["begin", "--state-height", &LAST.to_string()], "");
        }
        it.assert_begun();
    }
}

#[test]
fn a_machine_that_joins_while_the_key_waits_waits_too() {
    let mut it = Move::prepared(Shape::new(2, 3));
    let line = format!("127.0.0.1:9 sha256:{}", "ab".repeat(32));
    let (code, said) = run(it.cluster.home(1), &["propose", "--add", &line], "");
    assert!(code == 2 && said.contains("is waiting for `cosigner begin`"), "{said}");
    // The commands of the release before do not refuse.
    let (new, _) = admit(&mut it.cluster);
    all_reshare(&it.cluster, &[1, 2, 3, new], &["--add", &new.to_string()]);
    it.assert_waits();
}

#[test]
fn a_key_does_not_begin_with_a_state_that_is_older_than_a_vote_in_the_blocks() {
    let mut cluster = Cluster::new(Shape::file(1).state_later());
    cluster.start(1);
    wait_proven(&cluster, 1);
    let chain = Arc::<Mutex<Chain>>::default();
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    let begin = |height: &str, url: &str| {
        let file = format!(r#"{{"height":"{height}","round":0,"step":3}}"#);
        run(cluster.home(1), &["begin", "--state-file", "-", "--rpc", url], &file)
    };
    // The old signer still runs, has stopped long ago, or was started again for a while.
    let absent = "a".repeat(100);
    for (letters, vote) in [
        ("ccccaaan".to_owned(), 8),
        (format!("cccc{absent}"), 4),
        (format!("{absent}c{absent}"), 101),
    ] {
        chain.lock().unwrap().letters = letters;
        let (code, said) = begin("3", &url);
        assert!(
            code == 3 && said.contains(&format!("block {vote} has a vote from this validator")),
            "{said}"
        );
    }
    chain.lock().unwrap().letters = absent.repeat(11);
    let (code, said) = begin("3", &url);
    assert!(code == 3 && said.contains("to height 99 are too old to search"), "{said}");
    chain.lock().unwrap().letters = format!("cccc{absent}");
    let (code, said) = begin("106", &url);
    assert!(code == 1 && said.contains("the node is at height 104"), "{said}");
    // The old signer has voted above the newest block.
    let (code, said) = run(cluster.home(1), &["begin", "--state-height", "104", "--rpc", &url], "");
    assert!(code == 3 && said.contains("the chain has reached height 105"), "{said}");
    assert_eq!(begin("4", &format!("http://127.0.0.1:{}", ports::free())).0, 1, "nobody listens");
    chain.lock().unwrap().is_catching_up = true;
    let (code, said) = begin("4", &url);
    assert!(code == 1 && said.contains("still catching up"), "{said}");
    chain.lock().unwrap().is_catching_up = false;
    assert!(waits(cluster.home(1)));
    let (code, said) = begin("4", &url);
    assert!(code == 0 && said.contains("found no later vote"), "{said}");
}

/// Names a node with these blocks in the settings of a member.
fn with_rpc(cluster: &Cluster, id: usize, letters: &str) -> Arc<Mutex<Chain>> {
    let chain = Arc::<Mutex<Chain>>::default();
    letters.clone_into(&mut chain.lock().unwrap().letters);
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    set_rpc(cluster, id, &url);
    chain
}

fn wait_compared(cluster: &Cluster, height: i64) {
    let has_seen =
        || cluster.try_status(1).is_some_and(|it| it["chains"][0]["compared_height"] == height);
    wait::until(TIMEOUT, || cluster.log(1), has_seen);
}

#[test]
fn votes_that_were_seen_in_the_blocks_count_after_their_node_has_stopped() {
    let mut cluster = Cluster::new(Shape::file(1).state_later());
    let chain = with_rpc(&cluster, 1, "cccccc");
    cluster.start(1);
    wait_compared(&cluster, 5);
    // What is left to ask is far behind.
    chain.lock().unwrap().letters = "c".to_owned();
    let unchecked = ["begin", "--state-file", "-", "--skip-chain-check"];
    let (code, said) = run(cluster.home(1), &unchecked, &state_at(4));
    assert!(code == 2 && said.contains("a vote from this validator in block 5"), "{said}");
    let (home, prevote) = (cluster.home(1).to_owned(), r#"{"height":"5","round":0,"step":2}"#);
    assert_eq!(run(&home, &unchecked, prevote).0, 2);

    cluster.terminate(1);
    for args in
        [&["state", "import", "--from", "cometbft", "-"][..], &["state", "raise", "--height", "4"]]
    {
        let (code, said) = run(&home, args, prevote);
        assert!(code == 3 && said.contains("block 5 has a vote from this validator"), "{said}");
    }
    cluster.start(1);
    wait_proven(&cluster, 1);
    assert_eq!(run(&home, &unchecked, &state_at(7)).0, 0);
}

#[test]
fn a_ceiling_is_not_lifted_below_votes_that_were_seen_in_the_blocks() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 2);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    told(&home, &["state", "ceiling", "--height", "3"], "");
    let _chain = with_rpc(&cluster, 1, "cccccc");
    cluster.start(1);
    wait_compared(&cluster, 5);
    cluster.terminate(1);
    let (code, said) = run(&home, &["state", "ceiling", "--clear"], "");
    assert!(code == 3 && said.contains("block 5 has a vote from this validator"), "{said}");
    told(&home, &["state", "raise", "--height", "8"], "");
    let said = told(&home, &["state", "ceiling", "--clear"], "");
    assert!(said.contains("even if it has not signed yet"), "{said}");
}

/// A 2-of-3 cluster that has signed height 5, is stopped, and has exported its state.
fn handed_over() -> (Cluster, Asker) {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 5);
    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        told(cluster.home(id), &["state", "export", "--disk-is-never-restored"], "");
    }
    (cluster, asker)
}

#[test]
fn a_later_state_on_a_member_that_still_waits_names_those_that_have_begun_below_it() {
    let (mut cluster, mut asker) = handed_over();
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
    let homes = [1, 2, 3].map(|id| cluster.home(id).to_owned());
    let begin =
        |id: usize, height| run(&homes[id - 1], &["begin", "--state-file", "-"], &state_at(height));
    [1, 2].into_iter().for_each(|id| assert_eq!(begin(id, 10).0, 0));
    [1, 2].into_iter().for_each(|id| cluster.wait_ready(id));
    let (code, said) = begin(3, 13);
    assert!(code == 3 && said.contains("cosigners 1 and 2 can still double-sign"), "{said}");
    assert_eq!([1, 2].map(|id| begin(id, 13).0).last(), Some(&0));
    let ending = asker.ask(&Ask::new(Kind::Precommit, 13, [2; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Refused(_)), "{ending:?}");
    signs(&mut asker, 14);
}

#[test]
fn a_chain_that_was_handed_over_comes_back_on_each_member_by_its_own_operator() {
    let (mut cluster, mut asker) = handed_over();
    let chain = with_rpc(&cluster, 3, "a");
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
    let (code, said) = run(cluster.home(1), &["begin", "--state-height", "3"], "");
    assert!(code == 2 && said.contains("knows of a later signature"), "{said}");
    told(cluster.home(1), &["begin", "--state-height", "40"], "");
    told(cluster.home(2), &["approve"], "y");
    [1, 2].into_iter().for_each(|id| cluster.wait_ready(id));
    assert!(told(cluster.home(3), &["state", "show"], "").contains("handed over"));
    // It neither counts among those that can sign, nor denies what the others sign.
    assert!(
        found(&cluster, 1, "member_unable").contains("has the chain marked as another signer's")
    );
    let (code, said) = run(cluster.home(1), &["drain"], "");
    assert!(code != 0 && said.contains("Cosigner 3 cannot sign"), "{said}");
    let third_leads = || {
        let leader = cluster.wait_leader();
        run(cluster.home(leader), &["leader", "transfer", "--to", "3"], "");
        cluster.wait_leader() == 3
    };
    wait::until(TIMEOUT, || cluster.log(3), third_leads);
    (41..=44).for_each(|height| signs(&mut asker, height));
    // These votes are the cluster's own.
    chain.lock().unwrap().letters = "c".repeat(42);
    assert!(told(cluster.home(3), &["approve"], "y").contains("above height 40"));
    cluster.wait_all_ready();
    let ending = asker.ask(&Ask::new(Kind::Precommit, 40, [2; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Refused(_)), "{ending:?}");
    signs(&mut asker, 45);
}

#[test]
fn a_ceiling_from_before_a_handover_is_shown_and_can_be_removed() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 5);
    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        told(cluster.home(id), &["state", "ceiling", "--height", "10"], "");
        told(cluster.home(id), &["state", "export", "--disk-is-never-restored"], "");
    }
    let shown = told(cluster.home(1), &["state", "show"], "");
    assert!(shown.contains("handed over") && shown.contains("ceiling 10"), "{shown}");

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
    let output = told(cluster.home(1), &["begin", "--state-height", "40"], "");
    assert!(output.contains("has a ceiling of 10"), "{output}");
    let (_, status) = run(cluster.home(1), &["status"], "");
    assert!(status.contains("2-of-3  handed over  watermark "), "{status}");

    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        told(cluster.home(id), &["state", "ceiling", "--clear"], "");
        let shown = told(cluster.home(id), &["state", "show"], "");
        assert!(shown.contains("handed over") && !shown.contains("ceiling"), "{shown}");
        let (code, output) = run(cluster.home(id), &["state", "ceiling", "--clear"], "");
        assert_eq!(code, 3, "clearing a ceiling does not end a handover: {output}");
    }

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
    for id in cluster.ids() {
        let output = told(cluster.home(id), &["begin", "--state-height", "40"], "");
        assert!(!output.contains("ceiling"), "{output}");
    }
    cluster.wait_all_ready();
    signs(&mut asker, 41);
}

/// Of a precommit, without sign bytes.
fn state_at(height: i64) -> String {
    format!(r#"{{"height":"{height}","round":0,"step":3}}"#)
}

#[test]
fn a_later_state_raises_a_chain_that_has_begun_and_names_who_is_still_below() {
    for members in [1, 3] {
        let mut it = Move::prepared(Shape::file(members));
        let begin =
            |id, state: &str| run(it.cluster.home(id), &["begin", "--state-file", "-"], state);
        (1..=it.cluster.quorum()).for_each(|id| assert_eq!(begin(id, &state_at(LAST - 3)).0, 0));
        it.cluster.ids().into_iter().for_each(|id| wait_begun(&it.cluster, id));
        // It may be that of another chain.
        let (code, said) = begin(1, &state_at(LAST + 1000));
        assert!(code == 2 && said.contains("is already active on this cosigner"), "{said}");
        for id in it.cluster.ids() {
            let (code, said) = begin(id, &state_at(LAST));
            assert!(said.contains("was already activated from an earlier state"), "{said}");
            assert_eq!(
                code == 3 && said.contains("3 can still double-sign"),
                id < members,
                "{said}"
            );
            assert_eq!(begin(id, &state_at(LAST)).0, code, "the same once more");
        }
        it.assert_begun();
    }
}

/// Each command waits a second for the member that hangs, and the chain begins meanwhile.
#[test]
fn a_later_state_counts_while_the_chain_is_just_beginning() {
    let mut it = Move::prepared(Shape::file(3));
    it.cluster.stop(3);
    let homes = [1, 2].map(|id| it.cluster.home(id));
    for height in [LAST - 3, LAST] {
        let begin = move |home| run(home, &["begin", "--state-file", "-"], &state_at(height));
        std::thread::scope(|both| drop(homes.map(|home| both.spawn(move || begin(home)))));
    }
    let have_both = || homes.iter().all(|home| disk::watermark(home) == (LAST, 0, 3));
    wait::until(TIMEOUT, || it.cluster.log(1), have_both);
}

#[test]
fn a_late_state_is_not_confirmed_before_the_file_has_it() {
    let it = Move::prepared(Shape::file(1));
    let begin =
        |height| run(it.cluster.home(1), &["begin", "--state-file", "-"], &state_at(height));
    assert_eq!(begin(LAST - 3).0, 0);
    wait_begun(&it.cluster, 1);
    // No write of the process reaches the file of this name any more.
    let (file, copy) =
        (disk::watermark_file(it.cluster.home(1)), it.cluster.directory().join("copy"));
    fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).unwrap();
    for _ in 0..2 {
        let (code, said) = begin(LAST);
        assert!(code != 0 && said.contains("was NOT written to disk"), "{said}");
    }
}

#[test]
fn a_late_state_with_another_block_leaves_none_to_sign_at_its_step() {
    let mut it = Move::prepared(Shape::new(2, 3));
    [1, 2].into_iter().for_each(|id| drop(it.begin(id)));
    it.cluster.ids().into_iter().for_each(|id| wait_begun(&it.cluster, id));
    // This file does not say which block it was.
    let begin = |id| run(it.cluster.home(id), &["begin", "--state-file", "-"], &state_at(LAST));
    assert_eq!([1, 2, 3].map(|id| begin(id).0), [3, 3, 0]);
    let ending = it.asker.ask(&Ask::new(Kind::Precommit, LAST, [1; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Refused(_)), "{ending:?}");
}

#[test]
fn a_chain_does_not_come_back_with_its_own_export_of_a_raised_watermark() {
    let (mut cluster, _asker) = started(Shape::file(1));
    cluster.terminate(1);
    told(cluster.home(1), &["state", "raise", "--height", "20"], "");
    let file = cluster.directory().join("state.json").display().to_string();
    told(cluster.home(1), &["state", "export", "--out", &file], "");
    cluster.start(1);
    wait_proven(&cluster, 1);
    let (code, said) = run(cluster.home(1), &["begin", "--state-file", &file], "");
    assert!(code == 2 && said.contains("may be the cosigners' own export"), "{said}");
    told(cluster.home(1), &["begin", "--state-height", "20"], "");
}

#[test]
fn a_chain_does_not_come_back_with_its_own_export() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 5);
    cluster.terminate(1);
    let out = cluster.directory().join("state.json").display().to_string();
    told(cluster.home(1), &["state", "export", "--disk-is-never-restored", "--out", &out], "");
    cluster.start(1);
    wait_proven(&cluster, 1);
    let (code, said) = run(cluster.home(1), &["begin", "--state-file", &out], "");
    assert!(code == 2 && said.contains("it may be the cosigners' own export"), "{said}");
}

#[test]
fn a_key_that_waits_has_no_state_to_export_or_to_reset() {
    let mut it = Move::prepared(Shape::new(2, 3));
    it.cluster.terminate(1);
    let out = it.cluster.directory().join("exported.json");
    for export in [&["state", "export"][..], &["share", "export", "--to", "horcrux"]] {
        let flags =
            ["--chain-id", CHAIN, "--disk-is-never-restored", "--out", out.to_str().unwrap()];
        let (code, said) = run(it.cluster.home(1), &[export, &flags].concat(), "");
        assert!(code == 3 && said.contains("the key is still staged"), "{said}");
        assert!(!out.exists());
    }
    let (code, said) = run(it.cluster.home(1), &["state", "reset", "--chain-id", CHAIN], CHAIN);
    assert!(code == 3 && said.contains("nothing to reset") && waits(it.cluster.home(1)), "{said}");
}
