//! A key that was imported into a real Vault server.

use std::fs;

use support::cli::output_of;
use support::cluster::{Cluster, ClusterSpec, edit};
use support::comet::{Comet, Signer};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::vault::{
    CLUSTER_NAME, KEY_NAME, MOUNT, UNCERTIFIED_NAME, Vault, VaultCluster, write_certificates,
};
use support::wait::TIMEOUT;
use support::{ports, wait};

/// Every token of the server begins with this.
const TOKEN_PREFIX: &str = "hvs.";

/// Waits until any cosigner reports the fault. An idle one checks its key only every 10 s.
#[track_caller]
fn wait_fault(cluster: &Cluster, code: &str, reason: &str) {
    let reports = || -> String {
        let answers = cluster.ids().into_iter().filter_map(|id| cluster.get(id, "/readyz"));
        answers.map(|answer| answer.body).collect()
    };
    wait::until(TIMEOUT, reports, || {
        let text = reports();
        assert!(!text.contains(TOKEN_PREFIX), "{text}");
        text.contains(&format!("key_unavailable {code}")) && text.contains(reason)
    });
}

fn makes_blocks_through_token_changes_and_a_seal(members: usize) {
    let vault = Vault::start();
    let public_key = vault.import_key();
    let mut node = Comet::init(true);
    node.set_validator(&public_key);
    node.pace_blocks("200ms");

    // This is the chain's only validator, so a refused vote would halt the chain permanently.
    let address = format!("tcp://{}", ports::free_address());
    let spec = ClusterSpec::with_backend(vault.backend(&public_key), members);
    let mut cluster = Cluster::new(spec.shared_node(&address).give_up_after("never"));
    cluster.start_all();
    node.start(&Signer::Remote(address));
    node.wait_blocks(3, TIMEOUT);

    let previous = vault.token();
    vault.issue_token("1h");
    vault.run(&format!("write -f {MOUNT}/keys/{KEY_NAME}/rotate"));
    vault.run(&format!("token revoke {previous}"));
    node.wait_blocks(3, TIMEOUT);
    assert!(!cluster.logs().concat().contains("credentials"));

    vault.issue_token("1s");
    wait_fault(&cluster, "credentials", "expir");
    vault.issue_token("1h");
    node.wait_blocks(3, TIMEOUT);

    vault.run("operator seal");
    wait_fault(&cluster, "unreachable", "Vault is sealed");
    vault.unseal();
    node.wait_blocks(3, TIMEOUT);

    node.assert_healthy();
    cluster.wait_all_ready();
    assert!(!cluster.logs().concat().contains(TOKEN_PREFIX));
}

#[test]
#[ignore = "needs Go and micromamba; step: vault"]
fn standalone_signer_makes_blocks_through_token_changes_and_a_seal() {
    makes_blocks_through_token_changes_and_a_seal(1);
}

#[test]
#[ignore = "needs Go and micromamba; step: vault"]
fn cluster_makes_blocks_through_token_changes_and_a_seal() {
    makes_blocks_through_token_changes_and_a_seal(3);
}

#[test]
#[ignore = "needs micromamba; step: vault"]
fn signer_starts_without_a_usable_vault_and_recovers_from_each_fault() {
    let vault = Vault::start();
    let spec = ClusterSpec::standalone(vault.backend(&vault.import_key()));
    let mut cluster = Cluster::new(spec.log_level("trace,hyper_util=trace,rustls=trace"));
    let rename = |from, to| fs::rename(vault.path(from), vault.path(to)).unwrap();

    vault.run("operator seal");
    rename("token", "token.saved");
    rename("ca.pem", "ca.saved");
    write_certificates(&vault.path(""));
    cluster.start(1);
    wait_fault(&cluster, "credentials", "token: not found");

    rename("token.saved", "token");
    wait_fault(&cluster, "unreachable", "not from a trusted authority. Set `ca_file`");
    rename("ca.saved", "ca.pem");
    wait_fault(&cluster, "unreachable", "Vault is sealed");
    assert!(output_of(&cluster, 1, &["doctor"]).contains("Vault is sealed"));

    vault.unseal();
    cluster.wait_ready(1);
    assert_eq!(cluster.status(1)["chains"][0]["backend"], "vault");
    assert!(!cluster.log(1).contains(TOKEN_PREFIX));
}

#[test]
#[ignore = "needs micromamba and user namespaces; step: vault"]
fn signing_resumes_after_the_active_server_is_sealed_steps_down_or_is_killed() {
    VaultCluster::isolated(|mut vault| {
        let mut node = MockNode::listen();
        let spec = ClusterSpec::standalone(vault.import_key()).validator(1, node.address());
        let mut cluster = Cluster::new(spec.give_up_after("never"));
        cluster.start_all();
        node.verify_with(cluster.public_key());
        let mut assert_signs = |height| {
            let outcome = node.ask(&NodeRequest::new(Kind::Prevote, height, [1; 32]), TIMEOUT);
            assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
        };
        assert_signs(1);

        vault.servers[0].run("operator seal");
        let second = vault.wait_active(&[1, 2]);
        assert_signs(2);

        // The cosigner starts while the first server is still sealed.
        cluster.terminate(1);
        cluster.start_all();
        assert_signs(3);

        vault.servers[0].unseal();
        let others = |active| (0..3).filter(|index| *index != active).collect::<Vec<_>>();
        vault.servers[second].run("operator step-down");
        let third = vault.wait_active(&others(second));
        assert_signs(4);

        vault.kill(third);
        vault.wait_active(&others(third));
        assert_signs(5);

        // The certificate lists every server's IP address, but only the name counts.
        edit(&cluster, 1, |text| text.replace(CLUSTER_NAME, UNCERTIFIED_NAME));
        cluster.restart(1);
        wait_fault(&cluster, "unreachable", "certificate is for another host name");
        assert!(!cluster.log(1).contains(TOKEN_PREFIX));
    });
}

#[test]
#[ignore = "needs micromamba; step: vault"]
fn reload_is_refused_if_the_key_would_stop_working() {
    let vault = Vault::start();
    let mut cluster = Cluster::new(ClusterSpec::standalone(vault.backend(&vault.import_key())));
    cluster.start_all();

    edit(&cluster, 1, |text| text.replace(MOUNT, "other/mount"));
    let output = output_of(&cluster, 1, &["reload"]);
    assert!(output.contains("Reload failed") && output.contains("access is denied"), "{output}");
}
