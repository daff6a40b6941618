//! Files of a home that come back older than they were: each row of the table in docs/backups.md.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::certificates::renew;
use crate::support::cli::told;
use crate::support::cluster::Cluster;
use crate::support::holders::{admit, reshare, wait_linked};
use crate::support::wait::TIMEOUT;
use crate::support::{disk, wait};

/// The member whose files come back.
const ONE: usize = 1;

const PAGE: &str = include_str!("../../../docs/backups.md");

/// Older than what, which files, and what is said.
type Row = (String, Vec<String>, String);

/// The rows below "Backups of single files".
fn rows() -> Vec<Row> {
    let (_, table) = PAGE.split_once("## Backups of single files").unwrap();
    let row = |line: &str| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let quoted = |cell: &str| {
            let quoted = cell.split('`').skip(1).step_by(2);
            quoted.map(|it| it.trim_end_matches('/').to_owned()).collect::<Vec<_>>()
        };
        let said: Vec<String> = quoted(cells[2]);
        (cells[0].to_owned(), quoted(cells[1]), said[0].clone())
    };
    let lines = table.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    lines.take_while(|line| line.starts_with('|')).map(row).collect()
}

/// What is to be put back, and what the page says of it.
fn put_back(cluster: &mut Cluster, from: &Path, older_than: &str, files: &[&str]) -> String {
    cluster.terminate(ONE);
    put_back_stopped(cluster, from, older_than, files)
}

fn put_back_stopped(cluster: &Cluster, from: &Path, older_than: &str, files: &[&str]) -> String {
    let row = rows().into_iter().find(|(older, all, _)| older == older_than && all == files);
    let (_, _, said) = row.unwrap_or_else(|| panic!("the page has no row for {files:?}"));
    copy(from, cluster.home(ONE), files);
    said
}

fn copy(from: &Path, to: &Path, files: &[&str]) {
    for file in files {
        match from.join(file).is_dir() {
            true => disk::copy(&from.join(file), &to.join(file)),
            false => drop(fs::copy(from.join(file), to.join(file)).unwrap()),
        }
    }
}

/// What a start says that refuses.
fn refused(cluster: &mut Cluster) -> String {
    let stopped = cluster.start_command(ONE, cluster.home(ONE)).output().unwrap();
    assert!(!stopped.status.success());
    String::from_utf8(stopped.stderr).unwrap()
}

/// Starts the member, and waits until one says this from then on.
fn starts_and_says(cluster: &mut Cluster, id: usize, said: &str) {
    let before = cluster.log(id).len();
    cluster.start(ONE);
    let is_said = || cluster.log(id)[before..].contains(said);
    wait::until(TIMEOUT, || format!("{said}: {}", cluster.log(id)), is_said);
}

/// The line by which the others know the member at this address.
fn line_of(cluster: &Cluster, address: &str) -> String {
    let listed = told(cluster.home(2), &["member", "list"], "");
    let line = listed.lines().find(|line| line.contains(address)).unwrap();
    let certificate = line.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap();
    format!("{address} {certificate}")
}

fn backup(cluster: &mut Cluster, name: &str) -> PathBuf {
    disk::snapshot(cluster, ONE, ".", name)
}

#[test]
fn files_from_before_a_member_joined_say_what_to_do() {
    const JOINED: &str = "a member that joined or left";
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_leader();
    let before = backup(&mut cluster, "before");
    let (new, address) = admit(&mut cluster);
    let line = line_of(&cluster, &address);

    let said = put_back(&mut cluster, &before, JOINED, &["cluster.toml"]);
    assert!(refused(&mut cluster).contains(&said));
    copy(cluster.home(2), cluster.home(ONE), &["cluster.toml"]);
    cluster.start(ONE);
    wait_linked(&cluster, ONE, new);

    let said = put_back(&mut cluster, &before, JOINED, &["keys"]);
    assert!(refused(&mut cluster).contains(&said));

    let said = put_back_stopped(&cluster, &before, JOINED, &["keys", "cluster.toml"]);
    starts_and_says(&mut cluster, ONE, &said);
    assert!(cluster.log(ONE).contains("on cosigner 1, run `cosigner member add`"));
    told(cluster.home(ONE), &["member", "add", &line], "");
    wait_linked(&cluster, ONE, new);
}

#[test]
fn files_from_before_a_renewal_say_what_to_do() {
    const SHARES: &str = "a renewal of the shares";
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_all_linked();
    let before = backup(&mut cluster, "before");
    reshare(&cluster, 2, &[]).unwrap();

    let said = put_back(&mut cluster, &before, SHARES, &["keys"]);
    assert!(refused(&mut cluster).contains(&said));
    let said = put_back_stopped(&cluster, &before, SHARES, &["keys", "cluster.toml"]);
    cluster.start(ONE);
    cluster.wait_all_linked();
    let refused = reshare(&cluster, ONE, &[]).unwrap_err();
    assert!(refused.contains(&said), "{refused}");
    reshare(&cluster, 2, &[]).unwrap();
    reshare(&cluster, ONE, &[]).unwrap();

    // Of this member's certificate.
    renew(&mut cluster, ONE);
    let renewed = backup(&mut cluster, "renewed");
    renew(&mut cluster, ONE);
    let own = "a renewal of this member's certificate";
    let said = put_back(&mut cluster, &renewed, own, &["certificate.key"]);
    starts_and_says(&mut cluster, 2, &format!("{said} 1"));
    renew(&mut cluster, ONE);

    // Of another member's.
    let before = backup(&mut cluster, "before-another");
    renew(&mut cluster, 2);
    let another = "a renewal of another member's certificate";
    let said = put_back(&mut cluster, &before, another, &["certificates.toml"]);
    starts_and_says(&mut cluster, ONE, &said);
    let shown = told(cluster.home(3), &["certificate", "show"], "");
    let certificate = shown.lines().find_map(|line| line.strip_prefix("member 2  ")).unwrap();
    told(cluster.home(ONE), &["certificate", "accept", "2", certificate], "");
    cluster.wait_all_linked();
}

/// Pairs that have no row of their own, from before a member joined and two certificates were renewed.
#[test]
fn any_other_two_files_do_what_each_does_alone() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_all_linked();
    renew(&mut cluster, ONE);
    let before = backup(&mut cluster, "before");
    renew(&mut cluster, 2);
    renew(&mut cluster, ONE);
    let (new, address) = admit(&mut cluster);
    let line = line_of(&cluster, &address);
    let pairs = [
        ["keys", "certificates.toml"],
        ["keys", "certificate.key"],
        ["cluster.toml", "certificates.toml"],
        ["cluster.toml", "certificate.key"],
        ["certificates.toml", "certificate.key"],
    ];
    for pair in pairs {
        cluster.terminate(ONE);
        copy(&before, cluster.home(ONE), &pair);
        if pair.contains(&"cluster.toml") {
            assert!(refused(&mut cluster).contains("is for cosigners"));
            copy(cluster.home(2), cluster.home(ONE), &["cluster.toml"]);
        }
        if pair.contains(&"keys") {
            assert!(refused(&mut cluster).contains("is for cosigners"));
            copy(&before, cluster.home(ONE), &["cluster.toml"]);
            told(cluster.home(ONE), &["member", "add", &line], "");
        }
        if pair.contains(&"certificates.toml") {
            starts_and_says(&mut cluster, ONE, "cosigner certificate accept");
            let shown = told(cluster.home(3), &["certificate", "show"], "");
            let certificate = shown.lines().find_map(|line| line.strip_prefix("member 2  "));
            let accept = ["certificate", "accept", "2", certificate.unwrap()];
            told(cluster.home(ONE), &accept, "");
            cluster.terminate(ONE);
        }
        if pair.contains(&"certificate.key") {
            starts_and_says(&mut cluster, 2, "former certificate of member 1");
            let next = told(cluster.home(ONE), &["certificate", "renew"], "");
            let next = next.lines().next().unwrap().split_whitespace().last().unwrap();
            for other in [2, 3, new] {
                told(cluster.home(other), &["certificate", "accept", "1", next], "");
            }
            told(cluster.home(ONE), &["certificate", "use", "--without", "2"], "");
            cluster.terminate(ONE);
        }
        cluster.start(ONE);
        wait_linked(&cluster, ONE, new);
    }
}

#[test]
fn every_row_of_the_page_is_tried() {
    let source = include_str!("older_files.rs");
    let tried = source.matches(&["said =", " put_back"].concat()).count();
    assert_eq!(rows().len(), tried);
}
