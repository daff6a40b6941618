//! Log level and format.

use std::fmt;
use std::str::FromStr;

use super::ValueError;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A log filter: a global level, levels per module, or both, as in `info,cosigner::raft=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel(String);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people and journald.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl LogLevel {
    /// The filter in the syntax of `tracing_subscriber::EnvFilter`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for LogLevel {
    fn default() -> Self {
        Self("info".to_owned())
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for LogLevel {
    type Err = ValueError;

    // Validate here, because `EnvFilter` would treat a misspelt level as a module name.
    fn from_str(text: &str) -> Result<Self, ValueError> {
        let invalid = || {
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
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
            if module.is_some_and(|module| module.is_empty() || !module.chars().all(is_name_char)) {
                return Err(invalid());
            }
            if !LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level)) {
                return Err(invalid());
            }
        }

        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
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
    fn log_level_accepts_global_and_per_module_filters() {
        for text in ["info", "trace", "warn,cosigner::raft=debug", "cosigner=off"] {
            assert_eq!(text.parse::<LogLevel>().unwrap().as_str(), text);
        }
    }

    #[test]
    fn misspelt_log_level_is_refused_not_read_as_a_module() {
        for text in ["", "infoo", "NOTICE", "cosigner=loud", "=info", "info,", "a b=info"] {
            let refused = text.parse::<LogLevel>().unwrap_err().to_string();
            assert!(refused.starts_with(&format!("{text:?} is not a log level")), "{refused}");
        }
        let refused = "xml".parse::<LogFormat>().unwrap_err().to_string();
        assert_eq!(refused, "\"xml\" is not a log format; use \"text\" or \"json\"");
    }
}
