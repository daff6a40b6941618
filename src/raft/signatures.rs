//! An entry of Raft's log: the newest signatures of several chains, so that many chains do not cost each member a
//! synchronous write for each signature.

use serde::{Deserialize, Serialize};

use super::settled::{Settled, SettledError, Wire};

/// Longest entry in bytes, as JSON. With what openraft adds it still fits into a record.
const MOST_BYTES: usize = 15_000;
/// What a signature has besides its texts, at most: names, quotes, the key and the algorithm.
const FRAME_BYTES: usize = 200;

/// At least one signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "EntryWire", try_from = "EntryWire")]
pub(super) struct Signatures {
    first: Settled,
    more: Vec<Settled>,
}

impl Signatures {
    /// As few entries as these signatures fit into.
    pub(super) fn packed(signatures: impl IntoIterator<Item = Settled>) -> Vec<Self> {
        let mut packed: Vec<(Self, usize)> = Vec::new();
        for settled in signatures {
            let length = length_of(&settled);
            match packed.last_mut().filter(|(_, before)| before + length <= MOST_BYTES) {
                Some((entry, total)) => {
                    entry.more.push(settled);
                    *total += length;
                }
                None => packed.push((Self { first: settled, more: Vec::new() }, length)),
            }
        }
        packed.into_iter().map(|(entry, _)| entry).collect()
    }

    pub(super) fn into_iter(self) -> impl Iterator<Item = Settled> {
        std::iter::once(self.first).chain(self.more)
    }
}

/// The greatest length that a signature can have as JSON.
fn length_of(settled: &Settled) -> usize {
    let base64 = |bytes: &[u8]| bytes.len().div_ceil(3) * 4;
    let texts = base64(&settled.sign_bytes) + base64(settled.signature.as_bytes());
    texts + settled.chain.as_str().len() + FRAME_BYTES
}

/// The entry in JSON. Members of 0.1.0 read only the first signature.
#[derive(Serialize, Deserialize)]
struct EntryWire {
    #[serde(flatten)]
    first: Wire,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    more: Vec<Wire>,
}

impl From<Signatures> for EntryWire {
    fn from(entry: Signatures) -> Self {
        Self { first: entry.first.into(), more: entry.more.into_iter().map(Wire::from).collect() }
    }
}

impl TryFrom<EntryWire> for Signatures {
    type Error = SettledError;

    /// Refuses an entry that would not fit into a record: it would stop Raft at every member that stores it.
    fn try_from(wire: EntryWire) -> Result<Self, SettledError> {
        let more = wire.more.into_iter().map(Settled::try_from).collect::<Result<_, _>>()?;
        let entry = Self { first: wire.first.try_into()?, more };
        let bytes = entry.more.iter().fold(length_of(&entry.first), |sum, it| sum + length_of(it));
        if bytes > MOST_BYTES { Err(SettledError::EntryTooLong { bytes }) } else { Ok(entry) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::settled;
    use super::*;
    use crate::store::MAX_VALUE_BYTES;

    #[test]
    fn many_signatures_take_few_entries_which_all_fit_into_a_record() {
        let all: Vec<Settled> =
            (1..=100).map(|number| settled(&format!("chain-{number}"), 7, 1)).collect();
        let packed = Signatures::packed(all.clone());
        assert!(packed.len() < 10, "{}", packed.len());
        for entry in &packed {
            let record = serde_json::to_vec(entry).unwrap();
            assert!(record.len() + 500 < MAX_VALUE_BYTES, "{}", record.len());
            assert_eq!(serde_json::from_slice::<Signatures>(&record).unwrap(), *entry);
        }
        assert_eq!(packed.into_iter().flat_map(Signatures::into_iter).collect::<Vec<_>>(), all);
        let too_long = Signatures { first: all[0].clone(), more: all };
        let record = serde_json::to_vec(&too_long).unwrap();
        assert!(serde_json::from_slice::<Signatures>(&record).is_err());
    }

    #[test]
    fn entries_of_one_signature_are_those_of_the_first_release() {
        let one = settled("chain-1", 7, 1);
        let [entry] = Signatures::packed([one.clone()]).try_into().unwrap();
        let record = serde_json::to_vec(&one).unwrap();
        assert_eq!(serde_json::to_vec(&entry).unwrap(), record);
        // That release reads the first of several.
        let [entry] = Signatures::packed([one.clone(), settled("b", 7, 1)]).try_into().unwrap();
        let record = serde_json::to_vec::<Signatures>(&entry).unwrap();
        assert_eq!(serde_json::from_slice::<Settled>(&record).unwrap(), one);
    }
}
