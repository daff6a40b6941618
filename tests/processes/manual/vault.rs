//! Follows `docs/vault.md` with a real Vault server and Vault Agent.

use std::fs;
use std::os::unix::fs::symlink;

use super::machines::Machines;
use super::page::{self, Page};
use super::{
    COSIGNERS, LAST_HEIGHT, assert_signs_after, cut_over, default_mock_node, staged_cluster,
    write_node_files, write_whole_key_files,
};
use support::vault::Vault;

const MACHINE: &str = COSIGNERS[0];

#[test]
#[ignore = "needs micromamba and jq; step: vault"]
fn documented_vault_setups_sign_with_a_split_key_and_with_transit() {
    let mut page = Page::open("docs/vault.md");
    let vault = Vault::start();
    vault.run("secrets enable -path=secret kv-v2");
    vault.run("auth enable approle");

    split_key(&mut page, &vault);
    transit(&mut page, &vault);
}

fn split_key(page: &mut Page, vault: &Vault) {
    let (mut machines, mut node) = staged_cluster();
    cut_over(&mut machines, &COSIGNERS, "");
    log_in(&mut machines, vault);

    machines.run("desk", &page.take("head"));
    let template = page::block("docs/vault.md", "template");
    let mistyped = template.replace("keys_secret", "typo");
    let error = run_agent(&machines, vault, "cosigner-1", "", &mistyped).unwrap_err();
    assert!(error.contains("no entry for key"), "{error}");
    assert!(!machines.path(MACHINE, "run/vault-agent/keys-secret").exists());

    run_agent(&machines, vault, "cosigner-1", "", &template).unwrap();
    machines.wait_all_can_sign(MACHINE);
    machines.run(MACHINE, &with_local_paths(&machines, &page.take("sudo")));
    machines.wait_ready(MACHINE);

    machines.stop(COSIGNERS[1]);
    assert_signs_after(&mut node, LAST_HEIGHT);
}

fn transit(page: &mut Page, vault: &Vault) {
    let mut machines = Machines::new();
    let mut node = default_mock_node(&mut machines);
    write_whole_key_files(&machines, "desk");
    write_node_files(&machines);
    log_in(&mut machines, vault);

    machines.run("desk", &page.take("vault secrets"));
    run_agent(&machines, vault, "cosigner", &page::block("docs/vault.md", "sink"), "").unwrap();

    let ca = fs::read_to_string(vault.path("ca.pem")).unwrap();
    machines.write(MACHINE, "etc/cosigner/vault-ca.pem", &ca);
    machines.map_address("https://vault.example:8200", &vault.url());
    machines.run(MACHINE, &page.take("cosigner init"));
    machines.start(MACHINE);
    cut_over(&mut machines, &[MACHINE], "");
    assert_signs_after(&mut node, LAST_HEIGHT);
}

/// Makes the workstation's user an administrator of Vault.
fn log_in(machines: &mut Machines, vault: &Vault) {
    symlink(&vault.binary, machines.path("", "bin/vault")).unwrap();
    for (name, value) in vault.environment() {
        machines.run("desk", &format!("export {name}='{value}'"));
    }
}

/// Runs Vault Agent until it has logged in with `policy` and written its files.
fn run_agent(
    machines: &Machines,
    vault: &Vault,
    policy: &str,
    sink: &str,
    template: &str,
) -> Result<String, String> {
    let role = format!("auth/approle/role/{policy}");
    vault.run(&format!("write {role} role_id={policy} token_policies={policy}"));
    let secret_id = vault.run(&format!("write -f -field=secret_id {role}/secret-id"));
    fs::write(vault.path("role"), policy).unwrap();
    fs::write(vault.path("secret"), secret_id).unwrap();

    let settings = format!(
        r#"auto_auth {{
             method "approle" {{
               config = {{ role_id_file_path = "role", secret_id_file_path = "secret" }}
             }}
             {sink}
           }}
           template_config {{ exit_on_retry_failure = true }}
           {template}"#
    );
    fs::write(vault.path("agent.hcl"), with_local_paths(machines, &settings)).unwrap();
    fs::create_dir_all(machines.path(MACHINE, "run/vault-agent")).unwrap();
    vault.try_run("agent -config=agent.hcl -exit-after-auth")
}

/// [`Machines`] rewrites only the paths that follow a space.
fn with_local_paths(machines: &Machines, text: &str) -> String {
    text.replace("/run/", machines.path(MACHINE, "run/").to_str().unwrap())
}
