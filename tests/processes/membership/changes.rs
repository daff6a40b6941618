//! Membership changes with `propose` and `approve`. Members join, leave and are replaced while
//! every vote is signed, and no process is restarted by hand.
//!
//! A new machine runs `cosigner join`. It prints a join request, labelled `line`, and a
//! verification code, labelled `number`, that each approving operator types.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use support::cli::{run, run_ok};
use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::findings::wait_finding;
use support::holders::{admit, reload, wait_linked};
use support::rig::Rig;
use support::script::{at_once, script, write_private};
use support::second_chain::{SECOND, SecondChain};
use support::staged::has_staged_key;
use support::votes::{signs, started, while_voting};
use support::{disk, ports, wait};

pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// A running `cosigner join` on a new machine, and what it has printed.
pub struct JoinProcess {
    process: Child,
    pub request: String,
    pub code: String,
}

impl JoinProcess {
    pub fn spawn(cluster: &Cluster, home: &Path) -> Self {
        let invitation = run_ok(cluster.home(1), &["invite"], "");
        let address = format!("127.0.0.1:{}", ports::free());

        let mut join = command();
        join.args(["join", "--address", &address, invitation.lines().next().unwrap(), "--home"]);
        let mut process =
            join.arg(home).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();

        let mut screen = BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let [request, code] = ["line", "number"].map(|label| {
            screen.next().unwrap().unwrap().strip_prefix(label).unwrap().trim().to_owned()
        });
        Self { process, request, code }
    }

    /// Waits until `join` has created the home directory, and starts it as cosigner `id`.
    pub fn start(mut self, cluster: &mut Cluster, id: usize) {
        let exit_status =
            wait::some(CHANGE_TIMEOUT, || cluster.log(1), || self.process.try_wait().unwrap());
        assert!(exit_status.success());

        edit(cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            let ops =
                toml::Table::from_iter([("listen".to_owned(), cluster.ops(id).to_string().into())]);
            all.insert("ops".to_owned(), ops.into());
            all.to_string()
        });

        cluster.start(id);
    }
}

impl Drop for JoinProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub fn wait_change_complete(cluster: &Cluster, ids: &[usize]) {
    for id in ids {
        let is_done = || cluster.log(*id).contains("the approved change is complete");
        wait::until(CHANGE_TIMEOUT, || cluster.log(*id), is_done);
    }
}

/// A new machine restarts once more after the change, to connect to its nodes.
pub fn wait_nodes_added(cluster: &Cluster, id: usize) {
    let has_restarted = || {
        let log = cluster.log(id);
        let nodes_added = log.split_once(r#""changed":"[[validator]]""#);
        nodes_added.is_some_and(|(_, since)| since.contains("reload: applied"))
    };
    wait::until(CHANGE_TIMEOUT, || cluster.log(id), has_restarted);
    cluster.wait_peers_connected();
}

/// Asserts that a new machine's incarnation is far above any of an earlier machine with the same
/// member ID. That machine raises its incarnation at each start, even if no peer hears of it.
fn assert_incarnation_far_ahead(cluster: &Cluster, id: usize) {
    let incarnation = || {
        let status = cluster.status(1);
        let (number, _) = status["members"][id - 1]["incarnation"].as_str()?.split_once(':')?;
        Some(number.parse::<u64>().unwrap())
    };
    assert!(wait::some(CHANGE_TIMEOUT, || cluster.log(1), incarnation) > 1 << 32);
}

/// The output of `member list`, without the marker that differs between cosigners.
fn member_list(cluster: &Cluster, id: usize) -> String {
    run_ok(cluster.home(id), &["member", "list"], "").replace("  (this cosigner)", "")
}

#[test]
fn cluster_grows_from_2_of_3_to_3_of_5_in_eight_commands() {
    let (mut cluster, mut mock_node) =
        started(ClusterSpec::new(2, 3).chain_setting("bech32_prefix", "osmo"));
    let new = [cluster.add_machine(), cluster.add_machine()];

    let height = while_voting(&mut mock_node, || {
        let mut machines = new.map(|id| (JoinProcess::spawn(&cluster, cluster.home(id)), id));
        // The lower address gets the lower member ID, and its verification code is asked for first.
        machines.sort_by_key(|(joining, _)| joining.request.clone());
        let codes = machines.each_ref().map(|(joining, _)| joining.code.as_str()).join("\n");
        let [four, five] = machines.each_ref().map(|(joining, _)| joining.request.as_str());

        let output = run_ok(cluster.home(1), &["propose", "--add", five, "--add", four], &codes);
        assert!(
            output.contains("as cosigner 5, with a share")
                && output.contains("threshold 2-of-3 → 3-of-5"),
            "{output}"
        );

        let before = member_list(&cluster, 1);
        run_ok(cluster.home(2), &["approve"], &codes);
        let finding = || wait_finding(&cluster, 3, "change_waits");
        wait::until(CHANGE_TIMEOUT, finding, || {
            finding().contains("cosigner 3 has not approved it")
        });
        assert_eq!(member_list(&cluster, 1), before, "nothing may change before all have approved");

        run_ok(cluster.home(3), &["approve"], &codes);
        machines.into_iter().for_each(|(joining, id)| joining.start(&mut cluster, id));
        wait_change_complete(&cluster, &cluster.ids());
    });

    cluster.assert_running();
    let all = cluster.ids().into_iter().map(|id| member_list(&cluster, id)).collect::<Vec<_>>();
    assert!(all[0].contains("3-of-5") && all.iter().all(|list| *list == all[0]), "{all:#?}");

    // The new members have everything that they need to sign without two of the original ones.
    for id in new {
        let has_validator =
            || cluster.try_status(id).is_some_and(|status| status["validators"][0].is_object());
        wait::until(CHANGE_TIMEOUT, || cluster.log(id), has_validator);
        assert_incarnation_far_ahead(&cluster, id);
        assert_eq!(cluster.peer_id(id), cluster.peer_id(1));
        assert!(run_ok(cluster.home(id), &["address"], "").contains("osmovalcons"));
    }

    cluster.kill(1);
    cluster.kill(2);
    signs(&mut mock_node, height);
}

/// A 3-of-5 cluster shrinks to 2-of-3 without the approval of the member that leaves first.
#[test]
fn cluster_shrinks_to_2_of_3_without_approval_of_the_first_to_leave() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(3, 5));

    let height = while_voting(&mut mock_node, || {
        run_ok(cluster.home(2), &["propose", "--remove", "4", "--remove", "5"], "y");
        for id in [1, 3, 5] {
            let output = run_ok(cluster.home(id), &["approve"], "y");
            assert!(output.contains("threshold 3-of-5 → 2-of-3"), "{output}");
        }
        wait_change_complete(&cluster, &[1, 2, 3, 5]);
    });

    assert!(
        !member_list(&cluster, 1).contains("member 4")
            && member_list(&cluster, 3).contains("2-of-3")
    );
    for id in [4, 5] {
        let status = || run_ok(cluster.home(id), &["status"], "");
        wait::until(CHANGE_TIMEOUT, status, || status().starts_with("this cosigner was removed"));
        assert_eq!(status().lines().count(), 1, "{}", status());
    }

    [4, 5, 1].into_iter().for_each(|id| cluster.kill(id));
    signs(&mut mock_node, height);
}

/// A member without a share stays in every member list until all have approved its removal.
#[test]
fn removing_a_member_without_a_share_needs_all_approvals() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    admit(&mut cluster);
    for id in [1, 2] {
        run_ok(cluster.home(id), &["propose", "--remove", "4"], "y");
    }

    let finding = || wait_finding(&cluster, 1, "change_waits");
    wait::until(CHANGE_TIMEOUT, finding, || finding().contains("cosigner 3 has not approved it"));
    assert!(member_list(&cluster, 1).contains("member 4"));

    run_ok(cluster.home(3), &["approve"], "y");
    wait_change_complete(&cluster, &[1, 2, 3]);
    assert!([1, 2, 3].iter().all(|id| !member_list(&cluster, *id).contains("member 4")));
}

#[test]
fn removal_waits_while_one_cosigner_has_a_pause_that_would_spread() {
    let (mut cluster, mut node) = started(ClusterSpec::new(3, 4));
    cluster.terminate(4);
    run_ok(cluster.home(4), &["state", "ceiling", "--height", "5"], "");
    cluster.start(4);
    cluster.wait_all_ready();
    for id in cluster.ids() {
        run_ok(cluster.home(id), &["propose", "--remove", "3"], "y");
    }

    let finding = || wait_finding(&cluster, 1, "change_waits");
    wait::until(CHANGE_TIMEOUT, finding, || finding().contains("only on cosigner 4"));
    signs(&mut node, 6);

    for id in [1, 2, 4] {
        run_ok(cluster.home(id), &["resume", "--stopped-at", "5"], "");
    }
    wait_change_complete(&cluster, &[1, 2, 4]);
    signs(&mut node, 7);
}

#[test]
fn replacement_receives_a_staged_key_as_staged() {
    let (mut cluster, mut first) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later"]);
    second.import_all(&cluster);
    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();

    let new = JoinProcess::spawn(&cluster, cluster.home(3));
    let request = write_private(cluster.directory(), "request", &new.request);
    let replace = format!("propose --replace 3={request} --number {}", new.code.replace(' ', ""));
    let reports = at_once(&cluster, &replace);
    assert!(reports.iter().all(|report| report.is(0, "pending", Some(true))), "{reports:#?}");
    new.start(&mut cluster, 3);
    wait_change_complete(&cluster, &[1, 2, 3]);
    assert!(script(cluster.home(1), &replace).is(0, "done", Some(false)));

    // The new cosigner and one approval would be a threshold, if the new cosigner were active.
    wait_nodes_added(&cluster, 3);
    let begin = format!("begin --chain-id {SECOND} --state-height 50");
    assert!(script(cluster.home(1), &format!("{begin} --wait 2")).is(1, "pending", Some(true)));
    assert!(has_staged_key(cluster.home(3)));
    assert!(second.mock_node.ask_public_key(Duration::from_millis(100)).is_none());

    assert!(script(cluster.home(3), &format!("{begin} --wait 30")).is(0, "done", Some(true)));
    let settings = fs::read_to_string(cluster.home(3).join("cosigner.toml")).unwrap();
    assert!(settings.contains(&second.mock_node.address()), "{settings}");
    cluster.kill(2);
    second.refuses(50);
    signs(&mut second.mock_node, 51);
    signs(&mut first, 2);
}

#[test]
fn lost_cosigner_is_replaced_in_five_commands() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();

    let height = while_voting(&mut mock_node, || {
        let new = JoinProcess::spawn(&cluster, cluster.home(3));
        let replace = format!("3={}", new.request);
        run_ok(cluster.home(1), &["propose", "--replace", &replace, "--number", &new.code], "");
        let output = run_ok(cluster.home(2), &["approve"], &new.code);
        assert!(output.contains("replace cosigner 3 ("), "{output}");
        new.start(&mut cluster, 3);
        wait_change_complete(&cluster, &[1, 2, 3]);
    });

    assert_incarnation_far_ahead(&cluster, 3);
    cluster.kill(1);
    signs(&mut mock_node, height);
}

#[test]
fn running_cosigner_is_not_replaced_while_another_is_offline() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let new = JoinProcess::spawn(&cluster, &cluster.directory().join("new"));
    cluster.kill(1);

    let replace = format!("3={}", new.request);
    let (code, output) =
        run(cluster.home(2), &["propose", "--replace", &replace, "--number", &new.code], "");
    assert!(
        code == 2 && output.contains("cosigner 3 is running, but cosigner 1 is offline"),
        "{output}"
    );
    assert!(cluster.status(2)["change"].is_null());
}

#[test]
fn propose_accepts_pasted_join_output() {
    let (cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let new = JoinProcess::spawn(&cluster, &cluster.directory().join("new"));
    let row = format!("line    {}", new.request);
    let file = cluster.directory().join("join.out");
    fs::write(&file, format!("{row}\nnumber  {}\n", new.code)).unwrap();

    let unquoted: Vec<&str> = new.request.split(' ').collect();
    for pasted in [vec![row.as_str()], vec![file.to_str().unwrap()], unquoted] {
        let args = [&["propose", "--number", &new.code, "--add"], &pasted[..]].concat();
        assert!(run_ok(cluster.home(1), &args, "").contains("as cosigner 4, with a share"));
        run_ok(cluster.home(1), &["approve", "--withdraw"], "");
    }
}

/// A replacement is refused if too few share holders would remain to reshare.
#[test]
fn replacement_is_refused_if_too_few_share_holders_remain() {
    let (cluster, _mock_node) = started(ClusterSpec::new(3, 3));
    let line = format!("3=127.0.0.1:9 sha256:{}", "ab".repeat(32));
    let (code, output) = run(cluster.home(1), &["propose", "--replace", &line], "");
    assert!(code == 2 && output.contains("too few cosigners with a share"), "{output}");
}

#[test]
fn replacement_succeeds_after_another_member_was_replaced_twice() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    for (lost, [first, second]) in [(2, [1, 3]), (2, [1, 3]), (3, [1, 2])] {
        cluster.kill(lost);
        cluster.reboot(lost);
        fs::remove_dir_all(cluster.home(lost)).unwrap();

        let new = JoinProcess::spawn(&cluster, cluster.home(lost));
        run_ok(
            cluster.home(first),
            &["propose", "--replace", &format!("{lost}={}", new.request), "--number", &new.code],
            "",
        );
        run_ok(cluster.home(second), &["approve"], &new.code);

        let completed_changes = |cluster: &Cluster| {
            [1, 2, 3].map(|id| cluster.log(id).matches("the approved change is complete").count())
        };
        let before = completed_changes(&cluster);
        new.start(&mut cluster, lost);
        wait::until(
            CHANGE_TIMEOUT,
            || cluster.log(lost),
            || completed_changes(&cluster) == before.map(|count| count + 1),
        );
        cluster.wait_all_ready();
    }

    cluster.kill(1);
    signs(&mut mock_node, 2);
}

/// Withdrawing an approval revokes the certificate of a replacement that has not started yet.
#[test]
fn withdrawal_revokes_the_certificate_of_an_unstarted_replacement() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    cluster.kill(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();

    let mut new = JoinProcess::spawn(&cluster, cluster.home(3));
    run_ok(cluster.home(1), &["propose", "--replace", &format!("3={}", new.request)], &new.code);
    run_ok(cluster.home(2), &["approve"], &new.code);
    wait::some(CHANGE_TIMEOUT, || cluster.log(1), || new.process.try_wait().unwrap());

    let is_accepted = || {
        run_ok(cluster.home(2), &["certificate", "show"], "")
            .contains(new.request.split(' ').nth(1).unwrap())
    };
    assert!(is_accepted());
    run_ok(cluster.home(2), &["approve", "--withdraw"], "");
    assert!(!is_accepted());
}

#[test]
fn certificate_is_rotated_in_three_commands() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let certificates = |cluster: &Cluster| run_ok(cluster.home(1), &["certificate", "show"], "");
    let before = certificates(&cluster);

    let height = while_voting(&mut mock_node, || {
        let output = run_ok(cluster.home(2), &["propose", "--certificate"], "y");
        let verification_code =
            output.lines().find_map(|line| line.strip_prefix("number")).unwrap();
        for id in [1, 3] {
            run_ok(cluster.home(id), &["approve"], verification_code);
        }
        wait_change_complete(&cluster, &[1, 2, 3]);
    });

    assert!(
        certificates(&cluster) != before && !certificates(&cluster).contains("next"),
        "{}",
        certificates(&cluster)
    );
    cluster.kill(3);
    signs(&mut mock_node, height);
}

#[test]
fn cosigner_announces_its_new_address_even_after_a_reboot() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let address = format!("127.0.0.1:{}", ports::free());
    cluster.kill(2);
    cluster.reboot(2);

    edit(&cluster, 2, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        all["node"]["listen"] = address.clone().into();
        all.to_string()
    });
    cluster.start(2);
    wait::some(CHANGE_TIMEOUT, || cluster.log(2), || cluster.try_status(2));

    run_ok(cluster.home(2), &["member", "address", &address], "");
    wait_linked(&cluster, 2, 3);
    for id in cluster.ids() {
        assert!(member_list(&cluster, id).contains(&address));
        assert_eq!(reload(&cluster, id), "nothing has changed\n");
    }

    cluster.wait_ready(2);
    cluster.kill(3);
    signs(&mut mock_node, 2);

    let (code, output) = run(cluster.home(2), &["member", "address", &address], "");
    assert!(code == 1 && output.contains("cosigner 3 "), "{output}");
}

/// The verification code of the genuine machine rejects an impostor, which an attacker who controls
/// cosigner 1 has proposed in its place.
#[test]
fn verification_code_of_the_genuine_machine_rejects_an_impostor() {
    let (cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let [genuine, impostor] =
        ["true", "false"].map(|name| JoinProcess::spawn(&cluster, &cluster.directory().join(name)));
    run_ok(cluster.home(1), &["propose", "--add", &impostor.request], &impostor.code);

    for (args, stdin) in [(&["approve"][..], genuine.code.as_str()), (&["approve", "--yes"], "y\n")]
    {
        let (code, output) = run(cluster.home(2), args, stdin);
        assert!(code == 3 && output.contains("the verification code does not match"), "{output}");
    }

    assert!(
        run_ok(cluster.home(2), &["approve", "--withdraw"], "")
            .starts_with("this cosigner has no pending approval")
    );
}

/// A cosigner approves one change at a time, and a peer's approval never counts as its own.
#[test]
fn cosigner_approves_one_change_at_a_time_and_only_for_itself() {
    let (cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let before = member_list(&cluster, 3);
    let assert_exit = |id, args: &[&str], stdin, code, expected: &str| {
        let output = run(cluster.home(id), args, stdin);
        assert!(output.0 == code && output.1.contains(expected), "{output:?}");
    };

    assert_exit(1, &["approve"], "y\n", 2, "no reachable cosigner has a pending proposal");
    assert_exit(1, &["propose", "--threshold", "2"], "y\n", 0, "nothing to change");
    assert_exit(1, &["propose", "--threshold", "1"], "y\n", 2, "unsafe");
    assert_exit(1, &["propose", "--threshold", "3"], "", 3, "nothing was approved");
    assert_exit(1, &["propose", "--certificate"], "n\n", 3, "nothing was approved");
    assert!(!cluster.home(1).join("next-certificate.key").exists());

    let output = run_ok(cluster.home(1), &["propose", "--threshold", "3"], "y");
    assert!(output.contains("will stop whenever any cosigner is offline"), "{output}");
    assert!(output.contains("Waiting for cosigners 2 and 3"), "{output}");
    assert_exit(
        2,
        &["propose", "--remove", "3"],
        "y\n",
        2,
        "cosigner 1 has approved a different change",
    );

    // The approval of a member does not prevent a proposal to remove it.
    run_ok(cluster.home(2), &["propose", "--remove", "1"], "y");
    assert_exit(
        2,
        &["propose", "--threshold", "3"],
        "y\n",
        2,
        "this cosigner has already approved a different change",
    );
    assert_exit(3, &["approve"], "y\n", 2, "different changes are approved");

    run_ok(cluster.home(2), &["approve", "--withdraw"], "");
    run_ok(cluster.home(2), &["propose", "--threshold", "3", "--yes"], "");
    let finding = || wait_finding(&cluster, 1, "change_waits");
    wait::until(CHANGE_TIMEOUT, finding, || finding().contains("cosigner 3 has not approved it"));
    assert_eq!(member_list(&cluster, 3), before);

    assert!(run_ok(cluster.home(3), &["approve"], "y").contains("approved by all"));
    wait_change_complete(&cluster, &[1, 2, 3]);
    assert!(member_list(&cluster, 3).contains("3-of-3"));
    signs(&mut mock_node, 2);
}

#[test]
fn change_approval_survives_a_restart_but_not_a_disk_restore() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let is_approved = |cluster: &mut Cluster| {
        cluster.wait_ready(1);
        run(cluster.home(1), &["approve"], "n\n").1.contains("cosigner 1 has approved")
    };

    run_ok(cluster.home(1), &["propose", "--threshold", "3"], "y");
    cluster.restart(1);
    assert!(is_approved(&mut cluster));

    let image = disk::snapshot(&mut cluster, 1, "state", "approved");
    run_ok(cluster.home(1), &["approve", "--withdraw"], "");
    cluster.kill(1);
    disk::restore_state(&cluster, 1, &image);
    cluster.start(1);
    assert!(!is_approved(&mut cluster));
}

#[test]
fn replacement_takes_a_suspension_over_and_resumes_with_its_peers() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
    let cluster = &mut rig.cluster;
    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();

    let new = JoinProcess::spawn(cluster, cluster.home(3));
    let replace = format!("3={}", new.request);
    run_ok(cluster.home(1), &["propose", "--replace", &replace, "--number", &new.code], "");
    run_ok(cluster.home(2), &["approve"], &new.code);
    new.start(cluster, 3);
    wait_change_complete(cluster, &[1, 2, 3]);
    wait_nodes_added(cluster, 3);
    rig.wait_state("suspended");

    rig.cluster.kill(2);
    run_ok(rig.cluster.home(1), &["resume", "--height", "8"], "");
    rig.sign(9);
}
