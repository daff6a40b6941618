//! Interprets what systemd says about a unit.

use super::Result;
use super::reply::Fields;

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

    pub(super) fn check_can_disable(&self) -> Result<()> {
        let name = &self.name;
        if !matches!(self.file_state(), "enabled" | "disabled") {
            return Err(format!("unit {name} does not exist, or cannot be disabled"));
        }
        if !self.properties.get("link").is_empty() {
            return Err(format!(
                "unit {name} is a link, which disabling it would delete. Copy the file"
            ));
        }
        Ok(())
    }

    pub(super) fn check_stopped(&self) -> Result<()> {
        if !self.is_running() && matches!(self.file_state(), "disabled" | "masked") {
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
