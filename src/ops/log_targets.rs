//! Keeps log filters working that name a module by the path that it had in an earlier release.

/// Each module that logs and has moved: its previous path, and its current one.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("cosigner::cli::start", "cosigner::cli::run::start"),
    ("cosigner::node::background", "cosigner::node::runtime::raft_tasks"),
    ("cosigner::node::begin_keeper", "cosigner::node::key_state::activation"),
    ("cosigner::node::certificate_keeper", "cosigner::node::membership::certificates"),
    ("cosigner::node::chain_actions", "cosigner::node::key_state::chain_actions"),
    ("cosigner::node::change_keeper", "cosigner::node::membership::changes"),
    ("cosigner::node::control_socket", "cosigner::node::server::control_socket"),
    ("cosigner::node::drain", "cosigner::node::lifecycle::drain"),
    ("cosigner::node::engine_thread", "cosigner::node::runtime::engine_thread"),
    ("cosigner::node::incarnation_keeper", "cosigner::node::runtime::incarnation_keeper"),
    ("cosigner::node::kept_history", "cosigner::node::runtime::history_saver"),
    ("cosigner::node::key_threads", "cosigner::node::runtime::key_threads"),
    ("cosigner::node::member_keeper", "cosigner::node::membership::members"),
    ("cosigner::node::reload", "cosigner::node::lifecycle::reload"),
    ("cosigner::node::share_maker", "cosigner::node::shares::maker"),
    ("cosigner::node::signing_thread", "cosigner::node::server::signing_thread"),
    ("cosigner::node::systemd", "cosigner::node::lifecycle::systemd"),
    ("cosigner::node::writers", "cosigner::node::runtime::writers"),
];

/// Rewrites the previous paths in filter directives, such as `info,cosigner::node::reload=debug`.
pub(super) fn with_current_paths(directives: &str) -> String {
    directives.split(',').map(with_current_path).collect::<Vec<_>>().join(",")
}

fn with_current_path(directive: &str) -> String {
    let moved = MOVED_MODULES.iter().find_map(|(previous, current)| {
        let rest = directive.strip_prefix(previous).filter(|rest| rest.starts_with([':', '=']))?;
        Some(format!("{current}{rest}"))
    });
    moved.unwrap_or_else(|| directive.to_owned())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn previous_paths_are_rewritten_and_all_others_are_kept() {
        let given = "info,cosigner::node::reload::origin=off,cosigner::node::drain=debug";
        let current = "info,cosigner::node::lifecycle::reload::origin=off,\
                       cosigner::node::lifecycle::drain=debug";

        assert_eq!(with_current_paths(given), current);
        for kept in [current, "warn", "cosigner::node=debug", "cosigner::node::drainage=off"] {
            assert_eq!(with_current_paths(kept), kept);
        }
    }

    #[test]
    fn every_moved_module_exists_at_its_current_path() {
        for (_, current) in MOVED_MODULES {
            let file = current.replacen("cosigner", "src", 1).replace("::", "/") + ".rs";
            assert!(Path::new(env!("CARGO_MANIFEST_DIR")).join(&file).exists(), "{file}");
        }
    }
}
