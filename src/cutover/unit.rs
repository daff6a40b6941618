//! Interprets what systemd says about a unit.

use std::collections::BTreeSet;

use super::Result;
use super::reply::Fields;
use crate::fs::shell_quote;

/// A starting node exits if its signer is late, so one restart is no failure.
const MAX_STARTS: usize = 3;

/// The main processes that a node's unit has been seen with.
#[derive(Default)]
pub(super) struct Starts(BTreeSet<u32>);

impl Starts {
    /// Fails if the node has exited, or keeps restarting.
    pub(super) fn check(&mut self, unit: &Unit, host: &str) -> Result<()> {
        self.0.extend(unit.main_pid());
        if unit.is_running() && self.0.len() <= MAX_STARTS {
            return Ok(());
        }
        Err(exit_message(&unit.name, host))
    }
}

pub(super) fn exit_message(unit: &str, host: &str) -> String {
    format!("the node does not stay running. See `journalctl -u {}` on {host}", shell_quote(unit))
}

/// The output of `unit_state` or `describe_unit`.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    pub(super) name: String,
    pub(super) properties: Fields,
}

impl Unit {
    pub(super) fn is_running(&self) -> bool {
        !matches!(self.properties.get("ActiveState"), "inactive" | "failed")
    }

    fn file_state(&self) -> &str {
        self.properties.get("UnitFileState")
    }

    pub(super) fn main_pid(&self) -> Option<u32> {
        self.properties.get("MainPID").parse().ok().filter(|pid| *pid != 0)
    }

    pub(super) fn is_masked(&self) -> bool {
        self.file_state() == "masked"
    }

    /// A deleted unit has no file state.
    pub(super) fn can_start(&self) -> bool {
        !matches!(self.file_state(), "masked" | "")
    }

    /// The services that systemd stops together with this one.
    pub(super) fn dependents(&self) -> Option<String> {
        let lists = ["RequiredBy", "BoundBy", "ConsistsOf"].map(|name| self.properties.get(name));
        let names = lists.into_iter().flat_map(str::split_whitespace);
        let services: BTreeSet<&str> = names.filter(|name| name.ends_with(".service")).collect();
        (!services.is_empty()).then(|| Vec::from_iter(services).join(", "))
    }

    /// For the unit of a node, which must stay stopped through a reboot.
    pub(super) fn check_can_restart(&self) -> Result<()> {
        self.check_can_control(&["enabled", "disabled"])
    }

    /// For the unit of a remote signer.
    pub(super) fn check_can_block(&self) -> Result<()> {
        self.check_can_control(&["enabled", "disabled", "static", "masked"])?;
        self.dependents().map_or(Ok(()), |dependents| {
            Err(format!(
                "stopping {} would also stop {dependents}. Replace that dependency with Wants=, and \
                 run `systemctl daemon-reload`",
                self.name
            ))
        })
    }

    fn check_can_control(&self, file_states: &[&str]) -> Result<()> {
        let id = self.properties.get("Id");
        let is_active = self.properties.get("ActiveState") == "active";
        let problem = match self.file_state() {
            "" => "does not exist".into(),
            state if !file_states.contains(&state) => {
                format!("is {state}, and cannot be disabled. Cut over by hand")
            }
            _ if !id.is_empty() && !id.ends_with(".service") => "is not a service".into(),
            _ if self.properties.has("link") && !self.is_masked() => {
                "is a link, which disabling it would delete. Copy the file".into()
            }
            _ if is_active && self.properties.get("MainPID") == "0" => {
                "has no main process, so it may only start a container. Cut over by hand".into()
            }
            _ => return Ok(()),
        };
        Err(format!("unit {} {problem}", self.name))
    }

    /// Whether it is stopped, and stays so through a reboot. The operator may also have deleted it.
    pub(super) fn is_held(&self) -> bool {
        !self.is_running() && matches!(self.file_state(), "disabled" | "static" | "masked" | "")
    }

    pub(super) fn check_stopped(&self) -> Result<()> {
        if self.is_held() {
            return Ok(());
        }
        Err(format!(
            "the old signer {} is not stopped and disabled: {}/{}",
            self.name,
            self.properties.get("ActiveState"),
            self.file_state()
        ))
    }
}
