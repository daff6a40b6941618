//! Adds and removes members while a cluster is signing, following the steps of docs/membership.md.
//!
//! [`admit`] only adds a member, and [`join`] also gives it a key share.

use std::fs;

use super::cli::run_ok;
use super::cluster::{Cluster, command};
use super::wait::TIMEOUT;
use super::{ports, wait};

/// Runs `cosigner reload` on a running cosigner's home.
pub fn reload(cluster: &Cluster, id: usize) -> String {
    run_ok(cluster.home(id), &["reload"], "")
}

/// Runs `action` while the cosigner is configured to prompt for its secret. It then cannot restart
/// itself, and so does not start using a share that it receives.
pub fn without_reload<T>(cluster: &Cluster, id: usize, action: impl FnOnce() -> T) -> T {
    let file = cluster.home(id).join("cosigner.toml");
    let with_prompt = "[node]\nkeys_secret = \"prompt\"\n";
    let replace =
        |from, to| fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    replace("[node]\n", with_prompt);
    let result = action();
    replace(with_prompt, "[node]\n");
    result
}

/// Runs `cosigner reshare` on a running cosigner's home. Returns stdout on success, otherwise
/// stderr.
pub fn reshare(cluster: &Cluster, id: usize, args: &[&str]) -> Result<String, String> {
    let home = cluster.home(id);
    let output = command().arg("reshare").args(args).arg("--home").arg(home).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Runs a reshare that other operators have yet to approve, which is not a failure. Returns all
/// output.
pub fn reshare_pending(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let output = run_ok(cluster.home(id), &[&["reshare"], args].concat(), "");
    assert!(output.contains("No shares have changed") && !output.contains("refused"), "{output}");
    output
}

/// Runs the same `reshare` on all these cosigners. The last run performs the reshare.
pub fn all_reshare(cluster: &Cluster, ids: &[usize], args: &[&str]) -> String {
    let (last, others) = ids.split_last().unwrap();
    for id in others {
        let output = reshare_pending(cluster, *id, args);
        let hints = [
            "has approved. Now run the same command on",
            "Run the same command on a cosigner that keeps",
        ];
        assert!(hints.iter().any(|hint| output.contains(hint)), "{output}");
    }
    reshare(cluster, *last, args).unwrap()
}

/// Runs a command on the home of each of these cosigners.
fn run_on_each(cluster: &Cluster, ids: &[usize], args: &[&str]) {
    ids.iter().for_each(|&id| drop(run_ok(cluster.home(id), args, "")));
}

/// Adds a machine to the member list of all running cosigners, and starts it. Returns its ID and
/// address.
pub fn admit(cluster: &mut Cluster) -> (usize, String) {
    let ids = cluster.running();
    let new = cluster.add_machine();
    let address = format!("127.0.0.1:{}", ports::free());
    let home = cluster.home(new).to_owned();

    let output = run_ok(&home, &["member", "new", "--address", &address], "");
    run_on_each(cluster, &ids, &["member", "add", output.lines().next().unwrap()]);

    for file in ["cluster.toml", "certificates.toml"] {
        let from = cluster.home(ids[0]).join(file);
        // `certificates.toml` exists only after a certificate rotation.
        if from.exists() {
            fs::copy(from, home.join(file)).unwrap();
        }
    }
    assert!(run_ok(&home, &["member", "join"], "").contains(&format!("{address}  sha256:")));

    let settings = format!(
        "[node]\nid = {new}\nlisten = \"{address}\"\nwitness_dir = \"{}\"\n\n[ops]\nlisten = \"{}\"\n",
        cluster.boot_record_dir(new).display(),
        cluster.ops(new)
    );
    fs::write(home.join("cosigner.toml"), settings).unwrap();

    cluster.start(new);
    let is_ready = || cluster.log(new).contains("ready to sign");
    wait::until(TIMEOUT, || cluster.log(new), is_ready);
    (new, address)
}

/// Adds a cosigner that gets a share and dials this node. Returns its ID and the output of
/// `reshare`.
pub fn join(cluster: &mut Cluster, validator: &str) -> (usize, String) {
    let mut ids = cluster.running();
    let (new, address) = admit(cluster);
    ids.insert(0, new);
    let output = all_reshare(cluster, &ids, &["--add", &address]);

    cluster.add_validator_at(&[new], validator);
    reload(cluster, new);
    cluster.wait_ready(new);
    wait_linked(cluster, new, ids.len());
    (new, output)
}

/// Reshares without the `leaving` members, then stops and removes them. Returns the output of
/// `reshare`.
pub fn leave(cluster: &mut Cluster, leaving: &[usize]) -> String {
    let leaving_ids: Vec<String> = leaving.iter().map(ToString::to_string).collect();
    let args: Vec<&str> = leaving_ids.iter().flat_map(|id| ["--remove", id]).collect();

    // The last run of `reshare` must be on a cosigner that keeps its share.
    let mut ids = cluster.running();
    ids.sort_by_key(|id| !leaving.contains(id));
    let output = all_reshare(cluster, &ids, &args);

    leaving.iter().for_each(|id| cluster.terminate(*id));
    let remaining = cluster.running();
    let remove = ["member", "remove"].into_iter().chain(leaving_ids.iter().map(String::as_str));
    run_on_each(cluster, &remaining, &remove.collect::<Vec<_>>());
    output
}

/// Waits until a cosigner is connected to at least `members` members, counting itself.
pub fn wait_linked(cluster: &Cluster, id: usize, members: usize) {
    let are_linked = || {
        let Some(status) = cluster.try_status(id) else { return false };
        let linked = |member: &&serde_json::Value| member["connected"] == true;
        status["members"].as_array().is_some_and(|all| all.iter().filter(linked).count() >= members)
    };
    wait::until(TIMEOUT, || cluster.log(id), are_linked);
}
