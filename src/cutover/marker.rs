//! The marker is a file in each node's directory, from the last check until a vote is seen.
//!
//! It names the signers that were seen signing. A rerun cannot see that again, because they are
//! stopped, so it must name the same ones. The format is released.

use clap::ValueEnum as _;

use super::request::{DEFAULT_WATCH_SECONDS, Node, Program, Request, Signer};
use crate::types::ChainId;

/// An abort adds this word first, so that no cutover continues beside it.
const ABORTING: &str = " aborting";

pub(super) fn path(node: &Node) -> String {
    format!("{}/cosigner-cutover.unfinished", node.directory)
}

/// The file with the node's last vote, in case an early start lowers its state. It is removed with
/// the marker.
pub(super) fn saved_state_path(node: &Node) -> String {
    format!("{}/cosigner-cutover.state", node.directory)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    arguments: String,
    pub(super) is_aborting: bool,
}

impl Marker {
    pub(super) fn new(request: &Request, is_aborting: bool) -> Self {
        let list = |part: fn(&Signer) -> &str| {
            request.signers.iter().map(part).collect::<Vec<_>>().join(" ")
        };
        let arguments = format!(
            "{} {} {} {} {} watch={} keep-key={}",
            request.chain,
            request.program.name(),
            list(|signer| &signer.host),
            list(|signer| &signer.unit),
            list(|signer| &signer.file),
            request.watch_seconds.unwrap_or(DEFAULT_WATCH_SECONDS),
            request.keeps_key
        );
        Self { arguments, is_aborting }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.trim_end_matches('\n');
        let arguments = text.strip_suffix(ABORTING).unwrap_or(text).to_owned();
        (!text.is_empty()).then_some(Self { is_aborting: arguments != text, arguments })
    }

    pub(super) fn content(&self) -> String {
        format!("{}{}", self.arguments, if self.is_aborting { ABORTING } else { "" })
    }

    pub(super) fn arguments(&self) -> &str {
        &self.arguments
    }

    pub(super) fn matches(&self, request: &Request) -> bool {
        self.arguments == Self::new(request, false).arguments
    }

    /// The request that has written the marker. `current` supplies what a marker omits. Returns
    /// `None` if spaces in the paths of several signers make it ambiguous.
    pub(super) fn original(&self, current: &Request) -> Option<Request> {
        let (rest, keeps_key) = self.arguments.rsplit_once(" keep-key=")?;
        let (rest, watch) = rest.rsplit_once(" watch=")?;
        let words: Vec<&str> = rest.split(' ').collect();
        let [chain, program, words @ ..] = words.as_slice() else { return None };
        let program = Program::from_str(program, false).unwrap_or(Program::Cometbft);

        let is_single = program == Program::Cometbft || words.len() < 6;
        let count = if is_single { 1 } else { words.len() / 3 };
        let (hosts, rest) = words.split_at_checked(count)?;
        let (units, files) = rest.split_at_checked(count)?;
        let files = if is_single {
            vec![files.join(" ")]
        } else {
            files.iter().map(ToString::to_string).collect()
        };
        let signers = hosts.iter().zip(units).zip(files);
        let signers = signers.map(|((host, unit), file)| Signer {
            host: (*host).into(),
            unit: (*unit).into(),
            file,
        });

        let mut original = Request {
            chain: ChainId::new(*chain).ok()?,
            program,
            signers: signers.collect(),
            keeps_key: keeps_key.parse().ok()?,
            watch_seconds: watch.parse().ok().filter(|seconds| *seconds != DEFAULT_WATCH_SECONDS),
            ..current.clone()
        };
        if program == Program::Cometbft {
            original.nodes = vec![Node::from_signer(original.signers.first()?)?];
        }
        self.matches(&original).then_some(original)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::request;
    use super::*;

    #[test]
    fn marker_has_the_released_format() {
        let text = "c-1 tmkms a b kms kms s.json s.json watch=12 keep-key=false";
        assert_eq!(
            Marker::parse(&format!("{text}\n")),
            Some(Marker::new(&request(Program::Tmkms), false))
        );
        assert_eq!(Marker::parse(""), None);

        let aborting = Marker::new(&request(Program::Tmkms), true);
        assert_eq!(Marker::parse(&aborting.content()), Some(aborting));
    }

    #[test]
    fn marker_yields_the_command_that_wrote_it() {
        let mut single = request(Program::Kms);
        single.signers =
            vec![Signer { host: "a".into(), unit: "u".into(), file: "my state".into() }];
        let own_key =
            Request { keeps_key: true, watch_seconds: Some(3), ..request(Program::Cometbft) };

        for first in [request(Program::Horcrux), single, own_key] {
            let original = Marker::new(&first, false).original(&request(Program::Tmkms));
            assert_eq!(original.unwrap().command(), first.command());
        }
    }
}
