//! Members that join a cluster, and leave it, while it signs: the steps of docs/membership.md.

use super::cli::told;
use super::wait::TIMEOUT;
use std::fs;

use super::cluster::{Cluster, command};
use super::{ports, wait};

/// Runs `cosigner reload` beside a member's node.
pub fn reload(cluster: &Cluster, id: usize) -> String {
    told(cluster.home(id), &["reload"], "")
}

/// Meanwhile this member cannot start anew, and so does not use a share that it gets.
pub fn without_reload<T>(cluster: &Cluster, id: usize, action: impl FnOnce() -> T) -> T {
    let (file, typed) =
        (cluster.home(id).join("cosigner.toml"), "[node]\nkeys_secret = \"prompt\"\n");
    let replace =
        |from, to| fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    replace("[node]\n", typed);
    let done = action();
    replace(typed, "[node]\n");
    done
}

/// Runs `cosigner reshare` beside a member's node.
pub fn reshare(cluster: &Cluster, id: usize, args: &[&str]) -> Result<String, String> {
    let home = cluster.home(id);
    let done = command().arg("reshare").args(args).arg("--home").arg(home).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if done.status.success() { Ok(text(done.stdout)) } else { Err(text(done.stderr)) }
}

/// The same where other operators have yet to agree, which is no failure: all that it says.
pub fn waits(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let said = told(cluster.home(id), &[&["reshare"], args].concat(), "");
    assert!(said.contains("No shares have changed") && !said.contains("refused"), "{said}");
    said
}

/// The operators of all these members want the same; the last run does it.
pub fn all_reshare(cluster: &Cluster, ids: &[usize], args: &[&str]) -> String {
    let (last, others) = ids.split_last().unwrap();
    for id in others {
        let said = waits(cluster, *id, args);
        let waits = [
            "has approved. Now run the same command on",
            "Run the same command on a cosigner that keeps",
        ];
        assert!(waits.iter().any(|why| said.contains(why)), "{said}");
    }
    reshare(cluster, *last, args).unwrap()
}

/// Runs this beside the node of each of these members.
fn told_each(cluster: &Cluster, ids: &[usize], args: &[&str]) {
    ids.iter().for_each(|&id| drop(told(cluster.home(id), args, "")));
}

/// One more machine is in the list of all that run, and runs. Returns its number and its address.
pub fn admit(cluster: &mut Cluster) -> (usize, String) {
    let (ids, new) = (cluster.running(), cluster.one_more());
    let address = format!("127.0.0.1:{}", ports::free());
    let home = cluster.home(new).to_owned();
    let said = told(&home, &["member", "new", "--address", &address], "");
    told_each(cluster, &ids, &["member", "add", said.lines().next().unwrap()]);

    for file in ["cluster.toml", "certificates.toml"] {
        let from = cluster.home(ids[0]).join(file);
        // Without a renewed member there is only the first.
        if from.exists() {
            fs::copy(from, home.join(file)).unwrap();
        }
    }
    assert!(told(&home, &["member", "join"], "").contains(&format!("{address}  sha256:")));
    let settings = format!(
        "[node]\nid = {new}\nlisten = \"{address}\"\nwitness_dir = \"{}\"\n\n[ops]\nlisten = \"{}\"\n",
        cluster.memory(new).display(),
        cluster.ops(new)
    );
    fs::write(home.join("cosigner.toml"), settings).unwrap();
    cluster.start(new);
    let is_current = || cluster.log(new).contains("ready to sign");
    wait::until(TIMEOUT, || cluster.log(new), is_current);
    (new, address)
}

/// One more machine gets a share, and signs for this validator. Returns its number and what `reshare` says.
pub fn join(cluster: &mut Cluster, validator: &str) -> (usize, String) {
    let mut ids = cluster.running();
    let (new, address) = admit(cluster);
    ids.insert(0, new);
    let made = all_reshare(cluster, &ids, &["--add", &address]);
    cluster.add_validator_at(&[new], validator);
    reload(cluster, new);
    cluster.wait_ready(new);
    wait_linked(cluster, new, ids.len());
    (new, made)
}

/// These have no share any more, and are gone. Returns what `reshare` says.
pub fn leave(cluster: &mut Cluster, leaving: &[usize]) -> String {
    let leaving_ids: Vec<String> = leaving.iter().map(ToString::to_string).collect();
    let args: Vec<&str> = leaving_ids.iter().flat_map(|id| ["--remove", id]).collect();
    // The last one keeps its share.
    let mut ids = cluster.running();
    ids.sort_by_key(|id| !leaving.contains(id));
    let made = all_reshare(cluster, &ids, &args);
    leaving.iter().for_each(|id| cluster.terminate(*id));
    let left = cluster.running();
    let remove = ["member", "remove"].into_iter().chain(leaving_ids.iter().map(String::as_str));
    told_each(cluster, &left, &remove.collect::<Vec<_>>());
    made
}

/// Waits until a member is connected to so many, itself included.
pub fn wait_linked(cluster: &Cluster, id: usize, members: usize) {
    let are_linked = || {
        let Some(status) = cluster.try_status(id) else { return false };
        let linked = |member: &&serde_json::Value| member["connected"] == true;
        status["members"].as_array().is_some_and(|all| all.iter().filter(linked).count() >= members)
    };
    wait::until(TIMEOUT, || cluster.log(id), are_linked);
}
