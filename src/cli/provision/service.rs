//! The steps that put new home directories on their machines and start them, as in docs/setup.md.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cosigner_home::commands::provision::{Cosigner, home_of};

use crate::cli::PACKAGED_HOME;
use crate::cli::run::supervisor::{START_SERVICE, start_command};
use crate::fs::shell_quote;

/// Stands for a machine whose address is unknown.
pub(super) const UNKNOWN_HOST: &str = "HOST";

/// The host of each cosigner, or a placeholder if the addresses do not tell the machines apart.
pub(super) fn hosts(cosigners: &[Cosigner]) -> Vec<&str> {
    let hosts: Vec<&str> = cosigners.iter().map(|cosigner| cosigner.address.host()).collect();
    let are_distinct = hosts.iter().collect::<BTreeSet<_>>().len() == hosts.len();
    if are_distinct { hosts } else { vec![UNKNOWN_HOST; hosts.len()] }
}

pub(in crate::cli) fn backup_step(out: &Path, cosigners: &[Cosigner]) -> String {
    let line = |Cosigner { id, .. }: &Cosigner| {
        let home = shell_quote(&home_of(out, *id).display());
        format!("\n  cosigner backup --home {home} --out cosigner-{id}.backup")
    };
    let lines: String = cosigners.iter().map(line).collect();
    format!("Back up each home directory, and move each backup to a different place:{lines}")
}

/// `warning` says why no copy may remain.
pub(in crate::cli) fn copy_step(out: &Path, cosigners: &[Cosigner], warning: &str) -> String {
    let out = &local_operand(out);
    let line = |(cosigner, host): (&Cosigner, &str)| {
        let home = shell_quote(&home_of(out, cosigner.id).display());
        let user =
            if host.contains(':') { format!("root@[{host}]") } else { format!("root@{host}") };
        format!("\n  scp -rp {home} {}:{PACKAGED_HOME}", shell_quote(&user))
    };
    let lines: String = cosigners.iter().zip(hosts(cosigners)).map(line).collect();
    let home = |cosigner: &Cosigner| shell_quote(&home_of(out, cosigner.id).display());
    let homes: Vec<String> = cosigners.iter().map(home).collect();
    format!(
        "Copy each home directory to its machine, where {PACKAGED_HOME} must not exist yet:{lines}\n\
         Then delete them here. {warning}\n  rm -r {}",
        homes.join(" ")
    )
}

/// Even in quotes, `scp` takes `a:b` for a path on the host `a`, and `-a` for an option.
fn local_operand(path: &Path) -> PathBuf {
    let text = path.to_string_lossy();
    let has_host = text.split('/').next().is_some_and(|first| first.contains(':'));
    if has_host || text.starts_with('-') { Path::new(".").join(path) } else { path.to_owned() }
}

/// `scp` and `init` leave the files to root, and the service cannot read those.
fn service_commands() -> String {
    format!("\n  chown -R cosigner: {PACKAGED_HOME}\n  {START_SERVICE}")
}

pub(in crate::cli) fn start_all_step() -> String {
    format!("Start the service on each cosigner, as root:{}", service_commands())
}

/// The step that starts the cosigner of this machine. The service runs only the packaged home
/// directory.
pub(in crate::cli) fn start_step(home: &Path) -> String {
    if home == Path::new(PACKAGED_HOME) && start_command() == START_SERVICE {
        return format!("Start the service, as root:{}", service_commands());
    }
    format!(
        "Start the cosigner as the user that owns its home directory:\n  cosigner start --home {}",
        shell_quote(&home.display())
    )
}

/// The step that starts the cosigners of these existing home directories.
pub(in crate::cli) fn restart_step(homes: &[PathBuf]) -> String {
    if let [home] = homes {
        return start_step(home);
    }
    let line =
        |home: &PathBuf| format!("\n  cosigner start --home {}", shell_quote(&home.display()));
    let lines: String = homes.iter().map(line).collect();
    format!("Start each cosigner as the user that owns its home directory:{lines}")
}

#[cfg(test)]
mod tests {
    use cosigner_home::commands::provision::cosigners;

    use super::*;

    fn copy(addresses: [&str; 2]) -> String {
        let addresses = addresses.map(|address| address.parse().unwrap());
        copy_step(Path::new("my out"), &cosigners(&addresses, "", &mut Vec::new()).unwrap(), "")
    }

    #[test]
    fn copy_step_quotes_paths_and_ipv6_hosts() {
        let step = copy(["[fd00::1]:2222", "b.example:2222"]);
        assert!(step.contains("'my out/cosigner-1' 'root@[fd00::1]':/var/lib/cosigner"), "{step}");
        assert!(step.contains("'my out/cosigner-2' root@b.example:/var/lib/cosigner"), "{step}");
        assert!(step.ends_with("rm -r 'my out/cosigner-1' 'my out/cosigner-2'"), "{step}");
    }

    #[test]
    fn local_path_never_looks_like_a_host_or_an_option() {
        for (path, expected) in [("a:b", "./a:b"), ("-a", "./-a"), ("/a:b", "/a:b"), ("a", "a")] {
            assert_eq!(local_operand(Path::new(path)).as_os_str(), expected);
        }
    }

    #[test]
    fn two_homes_are_never_copied_to_one_place() {
        let step = copy(["10.0.0.1:2222", "10.0.0.1:2232"]);
        assert!(!step.contains("10.0.0.1"), "{step}");
    }

    #[test]
    fn only_the_packaged_home_is_started_as_the_service() {
        assert!(start_step(Path::new("/var/lib/cosigner/")).ends_with(START_SERVICE));
        assert!(start_step(Path::new("signer")).ends_with("cosigner start --home signer"));
    }
}
