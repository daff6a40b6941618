//! For tests/fuzz: passes what other machines print to the cutover's parsers, and checks the results.

use super::cluster::{BeginResult, Cluster, Cosigner};
use super::fixtures::request;
use super::machine::Machine;
use super::marker::Marker;
use super::node::{NodeFacts, NodeReport, NodeSettings, parse_laddr};
use super::reply::{Fields, Reply, ReplyParser};
use super::request::{Program, Request};
use super::settings::SignerSettings;
use super::states::{StateFile, paths};
use super::unit::Unit;
use super::{horcrux, relays};
use crate::types::PublicKey;

const TAG: &str = "tag";

/// `kind` selects the parser. Those that need the output of several commands take a part each.
pub fn fuzz_cutover(kind: u8, parts: [&str; 3], key: &PublicKey) {
    let [first, second, third] = parts;
    let request = request(Program::Horcrux);
    match kind {
        b'r' => check_reply(parts),
        b'm' => check_marker(first, &request),
        b's' => check_signer_settings(first, &request),
        b'u' => check_unit(first),
        b'l' => check_laddr(first),
        b'f' => check_state_file(first, key),
        b'c' => check_cosigner(first, second, node(third, &request), &request),
        b'h' => horcrux::fuzz::check_member(first, second, node(third, &request), &request),
        b'v' => horcrux::fuzz::check_votes(parts),
        b'n' => drop(NodeReport::parse(first).map(|report| report.check(&request.chain, key))),
        b'b' => check_begin(first),
        _ => {}
    }
}

fn parse_reply(text: &str) -> Option<Reply> {
    let mut parser = ReplyParser::new(TAG);
    text.split_inclusive('\n').find_map(|line| parser.push(line))
}

/// No login message changes a reply, unless it knows the random tag.
fn check_reply([login, output, errors]: [&str; 3]) {
    parse_reply(login);
    if [login, output, errors].iter().any(|text| text.contains(TAG)) {
        return;
    }

    let text = format!("{login}\n{TAG} begin\n{output}\n{TAG} exit 3\n{errors}\n{TAG} end\n");
    let expected = Reply { code: 3, output: output.into(), errors: format!("{errors}\n") };
    assert_eq!(parse_reply(&text), Some(expected));
}

fn check_marker(text: &str, current: &Request) {
    let Some(marker) = Marker::parse(text) else { return };
    assert_eq!(marker.content(), text.trim_end_matches('\n'));
    if let Some(original) = marker.original(current) {
        assert_eq!(Marker::new(&original, marker.is_aborting), marker);
        original.command();
    }
}

/// Settings that pass the check name the state file that the cutover must watch.
fn check_signer_settings(text: &str, Request { chain, .. }: &Request) {
    let fields = Fields(text.into());
    let others =
        [SignerSettings::from_kms(&fields, chain), SignerSettings::from_cometkms(&fields, chain)];
    for settings in SignerSettings::from_tmkms(text, chain).into_iter().chain(others) {
        let is_accepted = settings.check_serves_only(chain, "unit").is_ok();
        assert!(!is_accepted || !settings.state_files.is_empty());
    }
}

/// A unit counts as stopped only if systemd has said so.
fn check_unit(text: &str) {
    let unit = Unit { name: "unit".into(), properties: Fields(text.into()) };
    let _ = (unit.check_can_restart(), unit.check_can_block(), unit.main_pid());
    let states = ["ActiveState inactive", "ActiveState failed"];
    assert!(unit.check_stopped().is_err() || text.lines().any(|line| states.contains(&line)));
}

/// An accepted address comes out of `config.toml` as it went in.
fn check_laddr(text: &str) {
    let Ok(address) = parse_laddr(text) else { return };
    let settings = NodeSettings::parse(&format!("priv_validator_laddr = \"{address}\"\n"));
    let again = settings.ok().and_then(|settings| settings.laddr().parse().ok());
    assert_eq!(again, Some(address));
}

fn check_state_file(text: &str, key: &PublicKey) {
    use Program::{Cometbft, Cometkms, Horcrux, Kms, Tmkms};
    for request in [Cometbft, Tmkms, Horcrux, Kms, Cometkms].map(request) {
        for (name, _) in paths(request.program, &request.signers[0]) {
            let file = StateFile::parse(name, text.into(), &request, key);
            assert!(file.ok().is_none_or(|file| file.content == text));
        }
    }
}

/// `text` has a machine's description, an empty line, and the node's settings.
fn node(text: &str, request: &Request) -> NodeFacts {
    let (machine, settings) = text.split_once("\n\n").unwrap_or((text, ""));
    let settings = NodeSettings::parse(settings).unwrap_or_default();
    settings.rpc_address();
    NodeFacts::new(request.nodes[0].clone(), settings, Machine::parse(&Fields(machine.into())))
}

/// A key is never both staged and active, and a verified path has a relay.
fn check_cosigner(status: &str, doctor: &str, node: NodeFacts, Request { chain, .. }: &Request) {
    let Ok(cosigner) = Cosigner::parse("host", status, chain) else { return };
    if let Ok(found) = relays::verified(&cosigner, doctor, chain, false) {
        assert!(!found.is_empty());
        let _ = relays::common_laddr(None, &found).map(|at| node.settings.check_can_switch(&at));
        let _ = relays::assign(&found, &mut [node]);
    }

    let has_activated = cosigner.has_activated();
    let cluster = Cluster(vec![cosigner]);
    assert!(!(cluster.is_staged() && has_activated));
    let _ = (cluster.key(), cluster.check_ready(), cluster.findings(), cluster.last_vote());
}

/// What a failing `begin` prints on its error stream is never a success.
fn check_begin(text: &str) {
    let result = BeginResult::parse(Reply { code: 0, output: text.into(), errors: String::new() });
    assert!(!result.is_done() || result.failure("host").is_none());
    let failed = BeginResult::parse(Reply { code: 1, output: String::new(), errors: text.into() });
    assert!(failed.failure("host").is_some());
}
