//! Checks the project's own files against each other: crates, guards and documentation.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::string_slice)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod architecture;
mod audit;
mod codes_page;
mod commands_page;
mod guards;
mod layout;
mod links;
mod model_conditions;
mod monitoring_files;
mod offered;
mod pages;
mod settings_page;
mod units;
