//! Checks that the systemd units wait for their files, and that the packages install every unit.

use std::path::Path;

use crate::pages::read;

const SERVICES: [&str; 2] = ["cosigner.service", "cosigner-relay@.service"];
const RETRY: &str = "cosigner-retry@.service";

/// The words that a unit assigns to a setting.
fn values(unit: &str, setting: &str) -> Vec<String> {
    let text = read(&format!("deploy/systemd/{unit}"));
    let lines = text.lines().filter_map(|line| line.strip_prefix(setting)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// The paths that a unit uses, including systemd's defaults for a bare name.
fn paths(unit: &str) -> Vec<String> {
    let mut paths = values(unit, "ExecStart");
    paths.retain(|word| word.starts_with('/'));

    for (setting, directory) in [
        ("LoadCredential", "/etc/credstore"),
        ("LoadCredentialEncrypted", "/etc/credstore.encrypted"),
        ("StateDirectory", "/var/lib/private"),
    ] {
        paths.extend(values(unit, setting).iter().map(|value| match value.split_once(':') {
            Some((_, path)) => path.to_owned(),
            None => format!("{directory}/{value}"),
        }));
    }
    paths
}

/// systemd does not wait for a volume with `nofail`, and exit code 2 is never retried.
#[test]
fn services_wait_for_the_mounts_of_their_files() {
    for unit in SERVICES {
        let awaited = values(unit, "RequiresMountsFor");
        for path in paths(unit) {
            let is_awaited = awaited.iter().any(|it| Path::new(&path).starts_with(it));
            assert!(is_awaited, "{unit} does not wait for {path}");
        }
    }
}

/// `Restart=` does not apply to a start that a failed mount has cancelled.
#[test]
fn services_are_retried_after_a_failed_mount() {
    for unit in SERVICES {
        assert_eq!(values(unit, "OnFailure"), [RETRY.replace('@', "@%N")], "{unit}");
    }
    assert_eq!(values(RETRY, "PartOf"), ["%i.service"], "a stop must end the retries");

    assert!(read("deploy/debian/rules").contains("--name=cosigner-retry@"));
    let script = read("scripts/package");
    assert!(script.contains(&format!("debian/cosigner.{RETRY}")));
    assert!(script.lines().any(|line| line.contains("for unit in") && line.contains(RETRY)));
}
