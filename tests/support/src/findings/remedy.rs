//! The limit on the length of a remedy. The monitor's unit tests include it too.

/// Asserts that a remedy has at most two sentences and one command, besides a final link.
#[track_caller]
pub(super) fn assert_short(remedy: &str) {
    let advice = remedy.rsplit_once(". See docs/").map_or(remedy, |(advice, _)| advice);
    let sentences = advice.split(". ").count();

    let code = advice.split('`').skip(1).step_by(2);
    let programs = ["cosigner ", "systemctl ", "timedatectl"];
    let commands = code.filter(|code| programs.iter().any(|name| code.starts_with(name))).count();
    assert!(sentences <= 2 && commands <= 1, "this remedy is too long: {remedy}");
}
