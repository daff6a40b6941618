//! Fuzzes the parser of `cluster.toml`. It must not panic, and accepted input must survive a round
//! trip.

use std::path::Path;

use cosigner_home::config::{parse_cluster, render_cluster};

pub fn run(text: &str) {
    let file = Path::new("cluster.toml");
    match parse_cluster(text, file) {
        Ok(cluster) => {
            let again = parse_cluster(&render_cluster(&cluster), file).unwrap();
            assert_eq!(render_cluster(&again), render_cluster(&cluster));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
