//! Log level and format.

use std::str::FromStr;

use super::ValueError;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// One level, or several per module: `info` or `info,cosigner::raft=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel(String);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people and journald.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

impl LogLevel {
    /// In the form that `tracing_subscriber::EnvFilter` takes.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for LogLevel {
    fn default() -> Self {
        Self("info".to_owned())
    }
}

impl FromStr for LogLevel {
    type Err = ValueError;

    // Checked here because EnvFilter takes a misspelt level for the name of a module.
    fn from_str(text: &str) -> Result<Self, ValueError> {
        let refused = || {
            ValueError::new(format!(
                "{text:?} is not a log level; use error, warn, info, debug or trace, or per module as in \
                 \"info,cosigner::raft=debug\""
            ))
        };
        for directive in text.split(',') {
            let (module, level) = match directive.split_once('=') {
                Some((module, level)) => (Some(module), level),
                None => (None, directive),
            };
            let named = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
            if module.is_some_and(|module| module.is_empty() || !module.chars().all(named)) {
                return Err(refused());
            }
            if !LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level)) {
                return Err(refused());
            }
        }
        Ok(Self(text.to_owned()))
    }
}

impl FromStr for LogFormat {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(ValueError::new(format!(
                "{text:?} is not a log format; use \"text\" or \"json\""
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_levels_alone_and_per_module() {
        for text in ["info", "trace", "warn,cosigner::raft=debug", "cosigner=off"] {
            assert_eq!(text.parse::<LogLevel>().unwrap().as_str(), text);
        }
    }

    #[test]
    fn refuses_a_misspelt_level_instead_of_taking_it_for_a_module() {
        for text in ["", "infoo", "NOTICE", "cosigner=loud", "=info", "info,", "a b=info"] {
            let refused = text.parse::<LogLevel>().unwrap_err().to_string();
            assert!(refused.starts_with(&format!("{text:?} is not a log level")), "{refused}");
        }
        let refused = "xml".parse::<LogFormat>().unwrap_err().to_string();
        assert_eq!(refused, "\"xml\" is not a log format; use \"text\" or \"json\"");
    }
}
