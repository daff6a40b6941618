//! Runs the commands that `status` and `restore` print for common problems, where the service is
//! not root. The tests take each command from the output, and do not depend on the words around it.

use serde_json::Value;
use support::mock_node::MockNode;
use support::network::namespaces::isolated_as_root;

use super::machines::Machines;
use super::printed::machines_with_node;
use super::{
    APPROVE, COSIGNERS, LAST_HEIGHT, assert_signs_after, cut_over, last_signed, page,
    with_passphrase,
};

const FIRST: &str = COSIGNERS[0];
const SECOND: &str = COSIGNERS[1];
const THIRD: &str = COSIGNERS[2];

/// Follows the setup without a relay and an RPC. The third cosigner gets no backup.
fn staged_cluster() -> (Machines, MockNode) {
    let (mut machines, node) = machines_with_node();
    let [split, copy, start] =
        ["scp -p", "umask", "chown"].map(|prefix| page::block("docs/setup.md", prefix));
    let (split, _) = split.split_once("--validator").unwrap();
    machines.run("desk", &format!("{split} --validator tcp://10.0.0.1:26659"));
    let copy = copy.replace("cosigner backup", "[[ $i == 3 ]] || cosigner backup");
    machines.run("desk", &with_passphrase(&copy));

    COSIGNERS.iter().for_each(|machine| drop(machines.run(machine, &start)));
    COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
    (machines, node)
}

fn active_cluster() -> (Machines, MockNode) {
    let (mut machines, mut node) = staged_cluster();
    cut_over(&mut machines, &COSIGNERS, "");
    COSIGNERS.iter().for_each(|machine| machines.wait_all_can_sign(machine));
    assert_signs_after(&mut node, LAST_HEIGHT);
    (machines, node)
}

fn finding<'s>(status: &'s Value, code: &str) -> Option<&'s Value> {
    status["findings"].as_array()?.iter().find(|finding| finding["word"] == code)
}

/// Waits for a finding, and returns the first command of its remedy, if it has one.
#[track_caller]
fn find_command(machines: &mut Machines, machine: &'static str, code: &str) -> Option<String> {
    machines.wait_status(machine, |status| Some(finding(status, code).is_some()));
    let status = serde_json::from_str(&machines.run(machine, "cosigner status --json")).unwrap();
    let remedy = finding(&status, code).unwrap()["remedy"].as_str().unwrap();

    let is_command =
        |text: &&str| ["cosigner ", "sudo ", "systemctl "].iter().any(|it| text.starts_with(it));
    let command = remedy.split('`').skip(1).step_by(2).find(is_command)?;
    let screen = machines.run(machine, "cosigner status");
    assert!(screen.contains(command), "no {command} in {screen}");
    Some(command.to_owned())
}

#[track_caller]
fn command_for(machines: &mut Machines, machine: &'static str, code: &str) -> String {
    find_command(machines, machine, code).expect("the remedy has no command")
}

/// Runs `command` on the first cosigner, and then what its `status` asks of the others.
fn propose_and_approve(machines: &mut Machines, command: &str) {
    machines.run_typing(FIRST, command, "y\n");
    let approve = command_for(machines, FIRST, "action_pending");
    machines.run_typing(SECOND, &approve, "y\n");
}

fn wait_until_fixed(machines: &Machines, code: &str) {
    machines.wait_status(FIRST, |status| Some(finding(status, code).is_none()));
}

#[test]
#[ignore = "needs root; step: users"]
fn remedy_activates_a_staged_key() {
    isolated_as_root(|| {
        let (mut machines, mut node) = staged_cluster();
        machines.write(FIRST, "root/FILE", &last_signed().cometbft());

        // `scripts/test cutover` runs the remedy's command, which needs ssh.
        assert_eq!(command_for(&mut machines, FIRST, "key_staged"), "cosigner cutover");
        propose_and_approve(&mut machines, "cosigner begin --state-file FILE");
        assert_signs_after(&mut node, LAST_HEIGHT);
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn remedies_fix_a_missing_backup_an_offline_cosigner_and_a_pause() {
    isolated_as_root(|| {
        let (mut machines, mut node) = active_cluster();

        let backup = command_for(&mut machines, FIRST, "backup_obsolete");
        machines.run(THIRD, &with_passphrase(&backup));
        wait_until_fixed(&machines, "backup_obsolete");

        machines.stop(THIRD);
        let start = find_command(&mut machines, FIRST, "member_away");
        machines.run(THIRD, start.as_deref().unwrap_or("systemctl start cosigner"));
        wait_until_fixed(&machines, "member_away");
        COSIGNERS.iter().for_each(|machine| machines.wait_all_can_sign(machine));

        let pause = format!("cosigner chain pause --at-height {}", LAST_HEIGHT + 2);
        machines.run_typing(FIRST, &pause, "y\n");
        machines.run(SECOND, &page::block("docs/migrate.md", APPROVE));
        assert_signs_after(&mut node, LAST_HEIGHT + 1);
        // Until the peers have reported the pause, the finding is about this cosigner alone.
        machines.wait_status(FIRST, |status| {
            Some(finding(status, "ceiling_reached")?["member"].is_null())
        });
        let resume = command_for(&mut machines, FIRST, "ceiling_reached");
        propose_and_approve(&mut machines, &resume);
        assert_signs_after(&mut node, LAST_HEIGHT + 2);
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn command_that_restore_prints_starts_the_cosigner() {
    isolated_as_root(|| {
        let (mut machines, mut node) = active_cluster();
        machines.destroy(SECOND);

        machines.run("desk", &format!("scp cosigner-2.backup root@{SECOND}:"));
        let restore = page::block("docs/recovery.md", "cosigner restore");
        let output = machines.run(SECOND, &with_passphrase(restore.lines().next().unwrap()));
        let start = output.lines().find_map(|line| line.find("systemctl").map(|at| &line[at..]));
        machines.run(SECOND, start.expect(&output));

        machines.wait_ready(SECOND);
        machines.stop(FIRST);
        assert_signs_after(&mut node, LAST_HEIGHT + 1);
    });
}
