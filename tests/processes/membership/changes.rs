//! Propose once, approve on each: members come, go and are replaced while every vote is signed, and no process is restarted by hand.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::support::cli::{run, told};
use crate::support::cluster::{Cluster, Shape, command, edit};
use crate::support::findings::found;
use crate::support::holders::{admit, reload, wait_linked};
use crate::support::votes::{signs, started, while_voting};
use crate::support::{disk, ports, wait};

const PATIENCE: Duration = Duration::from_secs(120);

/// `cosigner join` on a new machine, and what stands on its screen.
struct Joining {
    process: Child,
    line: String,
    number: String,
}

impl Joining {
    fn begin(cluster: &Cluster, home: &Path) -> Self {
        let invitation = told(cluster.home(1), &["invite"], "");
        let address = format!("127.0.0.1:{}", ports::free());
        let mut join = command();
        join.args(["join", "--address", &address, invitation.lines().next().unwrap(), "--home"]);
        let mut process =
            join.arg(home).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut screen = BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let [line, number] = ["line", "number"]
            .map(|it| screen.next().unwrap().unwrap().strip_prefix(it).unwrap().trim().to_owned());
        Self { process, line, number }
    }

    /// Waits for its home, and starts that as this member of the test.
    fn start(mut self, cluster: &mut Cluster, id: usize) {
        let ended = wait::some(PATIENCE, || cluster.log(1), || self.process.try_wait().unwrap());
        assert!(ended.success());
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

impl Drop for Joining {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn wait_done(cluster: &Cluster, ids: &[usize]) {
    for id in ids {
        let is_done = || cluster.log(*id).contains("the approved change is complete");
        wait::until(PATIENCE, || cluster.log(*id), is_done);
    }
}

/// An earlier machine with this number begins an incarnation at each start, also where nobody hears it.
fn assert_begins_far_above(cluster: &Cluster, id: usize) {
    let known = || {
        let status = cluster.status(1);
        let (number, _) = status["members"][id - 1]["incarnation"].as_str()?.split_once(':')?;
        Some(number.parse::<u64>().unwrap())
    };
    assert!(wait::some(PATIENCE, || cluster.log(1), known) > 1 << 32);
}

fn list(cluster: &Cluster, id: usize) -> String {
    told(cluster.home(id), &["member", "list"], "").replace("  (this one)", "")
}

#[test]
fn two_of_three_become_three_of_five_in_eight_commands() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3).chain_setting("bech32_prefix", "osmo"));
    let new = [cluster.one_more(), cluster.one_more()];
    let height = while_voting(&mut asker, || {
        let mut machines = new.map(|id| (Joining::begin(&cluster, cluster.home(id)), id));
        // The lower address gets the lower number, and is asked for first.
        machines.sort_by_key(|(it, _)| it.line.clone());
        let numbers = machines.each_ref().map(|(it, _)| it.number.as_str()).join("\n");
        let [four, five] = machines.each_ref().map(|(it, _)| it.line.as_str());
        let said = told(cluster.home(1), &["propose", "--add", five, "--add", four], &numbers);
        assert!(
            said.contains("as cosigner 5, with a share")
                && said.contains("threshold 2-of-3 → 3-of-5"),
            "{said}"
        );
        let before = list(&cluster, 1);
        told(cluster.home(2), &["approve"], &numbers);
        let waits = || found(&cluster, 3, "change_waits");
        wait::until(PATIENCE, waits, || waits().contains("cosigner 3 has not approved it"));
        assert_eq!(list(&cluster, 1), before, "nothing changes before all have approved");
        told(cluster.home(3), &["approve"], &numbers);
        machines.into_iter().for_each(|(joining, id)| joining.start(&mut cluster, id));
        wait_done(&cluster, &cluster.ids());
    });
    cluster.assert_running();
    let all = cluster.ids().into_iter().map(|id| list(&cluster, id)).collect::<Vec<_>>();
    assert!(all[0].contains("3-of-5") && all.iter().all(|it| *it == all[0]), "{all:#?}");

    // The new ones have all that they need to go on without two of the first.
    for id in new {
        let has_validator =
            || cluster.try_status(id).is_some_and(|it| it["validators"][0].is_object());
        wait::until(PATIENCE, || cluster.log(id), has_validator);
        assert_begins_far_above(&cluster, id);
        assert_eq!(cluster.peer_id(id), cluster.peer_id(1));
        assert!(told(cluster.home(id), &["address"], "").contains("osmovalcons"));
    }
    cluster.kill(1);
    cluster.kill(2);
    signs(&mut asker, height);
}

#[test]
fn three_of_five_become_two_of_three_without_the_approval_of_who_leaves_first() {
    let (mut cluster, mut asker) = started(Shape::new(3, 5));
    let height = while_voting(&mut asker, || {
        told(cluster.home(2), &["propose", "--remove", "4", "--remove", "5"], "y");
        for id in [1, 3, 5] {
            let said = told(cluster.home(id), &["approve"], "y");
            assert!(said.contains("threshold 3-of-5 → 2-of-3"), "{said}");
        }
        wait_done(&cluster, &[1, 2, 3, 5]);
    });
    assert!(!list(&cluster, 1).contains("member 4") && list(&cluster, 3).contains("2-of-3"));
    for id in [4, 5] {
        let status = || told(cluster.home(id), &["status"], "");
        wait::until(PATIENCE, status, || status().starts_with("this cosigner was removed"));
        assert_eq!(status().lines().count(), 1, "{}", status());
    }
    [4, 5, 1].into_iter().for_each(|id| cluster.kill(id));
    signs(&mut asker, height);
}

#[test]
fn a_member_without_a_share_leaves_no_list_before_all_have_approved() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    admit(&mut cluster);
    for id in [1, 2] {
        told(cluster.home(id), &["propose", "--remove", "4"], "y");
    }
    let waits = || found(&cluster, 1, "change_waits");
    wait::until(PATIENCE, waits, || waits().contains("cosigner 3 has not approved it"));
    assert!(list(&cluster, 1).contains("member 4"));
    told(cluster.home(3), &["approve"], "y");
    wait_done(&cluster, &[1, 2, 3]);
    assert!([1, 2, 3].iter().all(|id| !list(&cluster, *id).contains("member 4")));
}

#[test]
fn a_machine_takes_the_place_of_a_lost_one_in_five_commands() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();
    let height = while_voting(&mut asker, || {
        let new = Joining::begin(&cluster, cluster.home(3));
        let replace = format!("3={}", new.line);
        told(cluster.home(1), &["propose", "--replace", &replace, "--number", &new.number], "");
        let said = told(cluster.home(2), &["approve"], &new.number);
        assert!(said.contains("replace cosigner 3 ("), "{said}");
        new.start(&mut cluster, 3);
        wait_done(&cluster, &[1, 2, 3]);
    });
    assert_begins_far_above(&cluster, 3);
    cluster.kill(1);
    signs(&mut asker, height);
}

#[test]
fn a_running_member_is_not_replaced_while_another_one_is_down() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let new = Joining::begin(&cluster, &cluster.directory().join("new"));
    cluster.kill(1);

    let replace = format!("3={}", new.line);
    let (code, said) =
        run(cluster.home(2), &["propose", "--replace", &replace, "--number", &new.number], "");
    assert!(
        code == 2 && said.contains("cosigner 3 is running, but cosigner 1 is offline"),
        "{said}"
    );
    assert!(cluster.status(2)["change"].is_null());
}

#[test]
fn propose_takes_the_output_of_join_as_it_is_pasted() {
    let (cluster, _asker) = started(Shape::new(2, 3));
    let new = Joining::begin(&cluster, &cluster.directory().join("new"));
    let (row, file) = (format!("line    {}", new.line), cluster.directory().join("join.out"));
    fs::write(&file, format!("{row}\nnumber  {}\n", new.number)).unwrap();

    let unquoted: Vec<&str> = new.line.split(' ').collect();
    for pasted in [vec![row.as_str()], vec![file.to_str().unwrap()], unquoted] {
        let args = [&["propose", "--number", &new.number, "--add"], &pasted[..]].concat();
        assert!(told(cluster.home(1), &args, "").contains("as cosigner 4, with a share"));
        told(cluster.home(1), &["approve", "--withdraw"], "");
    }
}

#[test]
fn no_machine_is_replaced_without_which_too_few_have_a_share() {
    let (cluster, _asker) = started(Shape::new(3, 3));
    let line = format!("3=127.0.0.1:9 sha256:{}", "ab".repeat(32));
    let (code, said) = run(cluster.home(1), &["propose", "--replace", &line], "");
    assert!(code == 2 && said.contains("too few cosigners with a share"), "{said}");
}

#[test]
fn a_machine_joins_members_of_which_one_was_replaced_twice() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    for (lost, [first, second]) in [(2, [1, 3]), (2, [1, 3]), (3, [1, 2])] {
        cluster.kill(lost);
        cluster.reboot(lost);
        fs::remove_dir_all(cluster.home(lost)).unwrap();
        let new = Joining::begin(&cluster, cluster.home(lost));
        told(
            cluster.home(first),
            &["propose", "--replace", &format!("{lost}={}", new.line), "--number", &new.number],
            "",
        );
        told(cluster.home(second), &["approve"], &new.number);
        let done = |cluster: &Cluster| {
            [1, 2, 3].map(|id| cluster.log(id).matches("the approved change is complete").count())
        };
        let before = done(&cluster);
        new.start(&mut cluster, lost);
        wait::until(
            PATIENCE,
            || cluster.log(lost),
            || done(&cluster) == before.map(|count| count + 1),
        );
        cluster.wait_all_ready();
    }
    cluster.kill(1);
    signs(&mut asker, 2);
}

#[test]
fn a_withdrawal_keeps_a_machine_out_that_has_not_started_yet() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    cluster.kill(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();
    let mut new = Joining::begin(&cluster, cluster.home(3));
    told(cluster.home(1), &["propose", "--replace", &format!("3={}", new.line)], &new.number);
    told(cluster.home(2), &["approve"], &new.number);
    wait::some(PATIENCE, || cluster.log(1), || new.process.try_wait().unwrap());
    let is_accepted = || {
        told(cluster.home(2), &["certificate", "show"], "")
            .contains(new.line.split(' ').nth(1).unwrap())
    };
    assert!(is_accepted());
    told(cluster.home(2), &["approve", "--withdraw"], "");
    assert!(!is_accepted());
}

#[test]
fn a_member_gets_a_new_certificate_in_three_commands() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let shown = |cluster: &Cluster| told(cluster.home(1), &["certificate", "show"], "");
    let before = shown(&cluster);
    let height = while_voting(&mut asker, || {
        let said = told(cluster.home(2), &["propose", "--certificate"], "y");
        let number = said.lines().find_map(|line| line.strip_prefix("number")).unwrap();
        for id in [1, 3] {
            told(cluster.home(id), &["approve"], number);
        }
        wait_done(&cluster, &[1, 2, 3]);
    });
    assert!(shown(&cluster) != before && !shown(&cluster).contains("next"), "{}", shown(&cluster));
    cluster.kill(3);
    signs(&mut asker, height);
}

#[test]
fn a_member_tells_its_new_address_in_one_command_also_after_a_reboot() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let address = format!("127.0.0.1:{}", ports::free());
    cluster.kill(2);
    cluster.reboot(2);
    edit(&cluster, 2, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        all["node"]["listen"] = address.clone().into();
        all.to_string()
    });
    cluster.start(2);
    wait::some(PATIENCE, || cluster.log(2), || cluster.try_status(2));
    told(cluster.home(2), &["member", "address", &address], "");
    wait_linked(&cluster, 2, 3);
    for id in cluster.ids() {
        assert!(list(&cluster, id).contains(&address));
        assert_eq!(reload(&cluster, id), "nothing has changed\n");
    }
    cluster.wait_ready(2);
    cluster.kill(3);
    signs(&mut asker, 2);
    let (code, said) = run(cluster.home(2), &["member", "address", &address], "");
    assert!(code == 1 && said.contains("cosigner 3 "), "{said}");
}

/// Whoever has broken into member 1 proposes a machine of his own, at the address of the true one.
#[test]
fn a_false_machine_fails_at_the_number_of_the_true_one() {
    let (cluster, _asker) = started(Shape::new(2, 3));
    let [true_one, false_one] =
        ["true", "false"].map(|it| Joining::begin(&cluster, &cluster.directory().join(it)));
    told(cluster.home(1), &["propose", "--add", &false_one.line], &false_one.number);
    for (args, typed) in
        [(&["approve"][..], true_one.number.as_str()), (&["approve", "--yes"], "y\n")]
    {
        let (code, said) = run(cluster.home(2), args, typed);
        assert!(code == 3 && said.contains("the verification code does not match"), "{said}");
    }
    assert!(
        told(cluster.home(2), &["approve", "--withdraw"], "")
            .starts_with("this cosigner has no pending approval")
    );
}

#[test]
fn a_member_approves_one_change_at_a_time_and_no_other_members_approval_counts_for_it() {
    let (cluster, mut asker) = started(Shape::new(2, 3));
    let before = list(&cluster, 3);
    let refused = |id, args: &[&str], typed, code, says: &str| {
        let said = run(cluster.home(id), args, typed);
        assert!(said.0 == code && said.1.contains(says), "{said:?}");
    };
    refused(1, &["approve"], "y\n", 2, "no reachable cosigner has a pending proposal");
    refused(1, &["propose", "--threshold", "2"], "y\n", 2, "nothing to change");
    refused(1, &["propose", "--threshold", "1"], "y\n", 2, "unsafe");
    refused(1, &["propose", "--threshold", "3"], "", 3, "nothing was approved");
    refused(1, &["propose", "--certificate"], "n\n", 3, "nothing was approved");
    assert!(!cluster.home(1).join("next-certificate.key").exists());

    let said = told(cluster.home(1), &["propose", "--threshold", "3"], "y");
    assert!(said.contains("will stop whenever any cosigner is offline"), "{said}");
    assert!(said.contains("Waiting for cosigners 2 and 3"), "{said}");
    refused(
        2,
        &["propose", "--remove", "3"],
        "y\n",
        2,
        "cosigner 1 has approved a different change",
    );
    // The approval of a member does not prevent a proposal to remove it.
    told(cluster.home(2), &["propose", "--remove", "1"], "y");
    refused(
        2,
        &["propose", "--threshold", "3"],
        "y\n",
        2,
        "this cosigner has already approved a different change",
    );
    refused(3, &["approve"], "y\n", 2, "one by cosigner 1, one by cosigner 2");
    told(cluster.home(2), &["approve", "--withdraw"], "");
    told(cluster.home(2), &["propose", "--threshold", "3", "--yes"], "");
    let waits = || found(&cluster, 1, "change_waits");
    wait::until(PATIENCE, waits, || waits().contains("cosigner 3 has not approved it"));
    assert_eq!(list(&cluster, 3), before);

    assert!(told(cluster.home(3), &["approve"], "y").contains("approved by all"));
    wait_done(&cluster, &[1, 2, 3]);
    assert!(list(&cluster, 3).contains("3-of-3"));
    signs(&mut asker, 2);
}

#[test]
fn an_approval_outlives_a_restart_but_does_not_come_back_with_a_disk() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let is_approved = |cluster: &mut Cluster| {
        cluster.wait_ready(1);
        run(cluster.home(1), &["approve"], "n\n").1.contains("cosigner 1 has approved this change")
    };
    told(cluster.home(1), &["propose", "--threshold", "3"], "y");
    cluster.restart(1);
    assert!(is_approved(&mut cluster));
    let image = disk::snapshot(&mut cluster, 1, "state", "approved");
    told(cluster.home(1), &["approve", "--withdraw"], "");
    cluster.kill(1);
    disk::put_back(&cluster, 1, &image);
    cluster.start(1);
    assert!(!is_approved(&mut cluster));
}
