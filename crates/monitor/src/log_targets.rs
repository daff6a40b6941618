//! Keeps log filters working that name a module by the path that it had in an earlier release.
//!
//! A directive for a previous path is repeated for each module that now has some of its log lines.
//! Filters match by prefix, not by line, so the directive also covers those modules' other lines.

const CRATE_PREFIX: &str = "cosigner::";

/// Each previous path whose log lines have moved, and the modules that now have them. The table is
/// sorted, so that a directive for a submodule overrides one for its parent.
const MOVED_MODULES: &[(&str, &[&str])] = &[
    ("cli::start", &["cli::run::start"]),
    ("home", &["rollback::places"]),
    ("home::boot_record_places", &["rollback::places"]),
    ("node", &["rollback", "key_state"]),
    ("node::background", &["node::runtime::raft_tasks"]),
    ("node::begin_keeper", &["key_state::keeper"]),
    ("node::boot_record_writer", &["rollback::boot_record_writer"]),
    ("node::certificate_keeper", &["node::membership::certificates"]),
    ("node::chain_check", &["key_state::keeper::suspension"]),
    ("node::chain_check::resume", &["key_state::keeper::suspension"]),
    ("node::change_keeper", &["node::membership::changes"]),
    ("node::change_keeper::calls", &["node::membership::changes::calls"]),
    ("node::change_keeper::steps", &["node::membership::changes::steps"]),
    ("node::control_socket", &["node::server::control_socket"]),
    ("node::drain", &["node::lifecycle::drain"]),
    ("node::engine_thread", &["node::runtime::engine_thread"]),
    ("node::incarnation_keeper", &["node::runtime::incarnation_keeper"]),
    ("node::kept_history", &["node::runtime::history_saver"]),
    ("node::key_state", &["key_state"]),
    ("node::key_state::activation", &["key_state::keeper"]),
    (
        "node::key_state::chain_actions",
        &["key_state::keeper::proposals", "key_state::keeper::rename", "node::key_state::removal"],
    ),
    ("node::key_state::chain_actions::removal", &["node::key_state::removal"]),
    ("node::key_state::chain_actions::rename", &["key_state::keeper::rename"]),
    ("node::key_threads", &["node::runtime::key_threads"]),
    ("node::life_keeper", &["node::runtime::incarnation_keeper"]),
    ("node::lone_disk", &["rollback::standalone", "rollback::standalone_start"]),
    ("node::lost_writes", &["rollback::standalone"]),
    ("node::member_keeper", &["node::membership::members"]),
    ("node::plane_thread", &["node::runtime::engine_thread"]),
    ("node::reload", &["node::lifecycle::reload"]),
    ("node::reload::origin", &["node::lifecycle::reload::origin"]),
    ("node::service", &["node::runtime::tasks"]),
    ("node::share_maker", &["node::shares::maker"]),
    ("node::signing_thread", &["node::server::signing_thread", "node::runtime::tasks"]),
    ("node::standing", &["rollback::inventory", "rollback::member", "rollback::member_start"]),
    ("node::start", &["node::signals", "rollback::places"]),
    ("node::startup_check", &["rollback::inventory", "rollback::member", "rollback::member_start"]),
    ("node::systemd", &["node::lifecycle::systemd"]),
    ("node::watermark_files", &["rollback::inventory", "rollback::watermarks"]),
    ("node::witnessing", &["rollback::boot_record_writer"]),
    ("node::writers", &["node::runtime::writers"]),
    ("peer::journal", &["peer::connection_log"]),
    ("peer::serve", &["peer::accept"]),
    ("raft::succession", &["raft::handle::leader_transfer"]),
    ("service::accept", &["peer::accept"]),
    ("signing::coordinator::grants", &["signing::coordinator::approvals"]),
    ("signing::engine::hindrance", &["ops::findings::timeline"]),
    ("signing::plane", &["signing::engine", "signing::recovery", "signing::whole_keys"]),
    ("signing::plane::faults", &["signing::engine::faults"]),
    ("signing::plane::fence", &["signing::recovery"]),
    ("signing::plane::fence::ask", &["signing::recovery"]),
    ("signing::plane::keys", &["signing::whole_keys"]),
    ("signing::plane::members", &["signing::engine"]),
    ("signing::plane::raw", &["signing::whole_keys"]),
    ("validator::journal", &["validator::connection_log"]),
];

/// Adds the current paths to a filter such as `info,cosigner::node::reload=debug`.
pub(super) fn with_current_paths(directives: &str) -> String {
    let mut filter = Vec::new();
    for &(previous, modules) in MOVED_MODULES {
        if let Some(level) = level_for(directives, previous) {
            filter.extend(modules.iter().map(|module| format!("{CRATE_PREFIX}{module}={level}")));
        }
    }

    // The last directive for a target wins, so the operator's own override the added ones.
    filter.push(directives.to_owned());
    filter.join(",")
}

/// The level of the last directive that names exactly this module. `config::LogLevel` refuses a
/// module without a level.
fn level_for<'d>(directives: &'d str, module: &str) -> Option<&'d str> {
    directives.rsplit(',').find_map(|directive| {
        directive.strip_prefix(CRATE_PREFIX)?.strip_prefix(module)?.strip_prefix('=')
    })
}

#[cfg(test)]
mod tests {
    use cosigner_engine::log::Target;

    use tracing_subscriber::EnvFilter;

    use super::*;
    use crate::code::{PRODUCT, rust_code};

    /// Asserts that `expected` is among the directives that `EnvFilter` keeps, one for each target.
    #[track_caller]
    fn assert_effective(given: &str, expected: &str) {
        let filter = EnvFilter::builder().parse(with_current_paths(given)).unwrap().to_string();
        assert!(filter.split(',').any(|directive| directive == expected), "{filter}");
    }

    #[test]
    fn previous_paths_are_rewritten_and_all_others_are_kept() {
        let given = "info,cosigner::node::reload::origin=off,cosigner::node::drain=debug";
        let added = "cosigner::node::lifecycle::drain=debug,\
                     cosigner::node::lifecycle::reload::origin=off";

        assert_eq!(with_current_paths(given), format!("{added},{given}"));
        for kept in [added, "warn", "cosigner::raft=debug", "cosigner::node::drainage=off"] {
            assert_eq!(with_current_paths(kept), kept);
        }
    }

    #[test]
    fn a_split_module_covers_all_its_parts() {
        let given = "cosigner::node::watermark_files=off";
        assert_effective(given, "cosigner::rollback::inventory=off");
        assert_effective(given, "cosigner::rollback::watermarks=off");
    }

    #[test]
    fn a_parent_also_covers_the_modules_that_moved_out_of_it() {
        let given = "warn,cosigner::node=debug";
        assert_effective(given, "cosigner::node=debug");
        assert_effective(given, "cosigner::rollback=debug");
    }

    #[test]
    fn a_current_path_overrides_a_previous_one() {
        assert_effective("cosigner::rollback=info,cosigner::node=off", "cosigner::rollback=info");
    }

    #[test]
    fn the_last_directive_for_a_previous_path_wins() {
        assert_effective("cosigner::node=off,cosigner::node=info", "cosigner::rollback=info");
    }

    #[test]
    fn a_previous_submodule_overrides_its_parent() {
        assert!(MOVED_MODULES.is_sorted());

        let given = "cosigner::signing::plane::keys=debug,cosigner::signing::plane=off";
        assert_effective(given, "cosigner::signing::whole_keys=debug");
        assert_effective(given, "cosigner::signing::recovery=off");
    }

    #[test]
    fn every_moved_module_has_its_current_target() {
        let target_of = |file: String| {
            let module = file.trim_end_matches(".rs").replace("crates/", "cosigner_");
            let module = module.replace("/src/", "/").replace("src/", "cosigner/");
            Target::new(&module.replace('/', "::")).as_str().to_owned()
        };
        let targets: Vec<_> = rust_code(&PRODUCT).into_keys().map(target_of).collect();

        for &(_, modules) in MOVED_MODULES {
            for module in modules {
                assert!(targets.contains(&format!("{CRATE_PREFIX}{module}")), "{module}");
            }
        }
    }
}
