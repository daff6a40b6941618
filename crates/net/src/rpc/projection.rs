//! Parses a JSON stream, and keeps only the parts that a [`Shape`] names.
//!
//! An RPC is not trusted, and a block has tens of megabytes. The memory that a reply takes
//! is therefore bounded by its shape, whatever its size or content.

mod bounded;

use std::collections::VecDeque;
use std::fmt;
use std::io::{BufReader, Read};

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Deserializer, Map, Value};

use bounded::BoundedJson;

/// What to keep of a value. A string, number, boolean or null is always kept.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// The fields to keep if the value is an object.
    pub(super) fields: &'static [(&'static str, Shape)],
    /// The items to keep if the value is an array.
    pub(super) items: Option<&'static Items>,
}

/// Which items of an array to keep. If an array has items but none is kept, a single `null` stands
/// for them.
pub(super) struct Items {
    pub(super) shape: Shape,
    /// Whether to keep an item. The second argument is the validator's address.
    pub(super) is_relevant: fn(&Value, &str) -> bool,
    /// The maximum number of relevant items to keep. The last ones are kept.
    pub(super) limit: usize,
}

impl Shape {
    pub(super) const SCALAR: Self = Self::object(&[]);

    pub(super) const fn object(fields: &'static [(&'static str, Self)]) -> Self {
        Self { fields, items: None }
    }

    pub(super) const fn array(items: &'static Items) -> Self {
        Self { fields: &[], items: Some(items) }
    }

    fn field(self, name: &str) -> Option<Self> {
        self.fields.iter().find(|(field, _)| *field == name).map(|(_, shape)| *shape)
    }
}

const ERROR: Shape =
    Shape::object(&[("code", Shape::SCALAR), ("message", Shape::SCALAR), ("data", Shape::SCALAR)]);

/// Reads a JSON-RPC response whose result has this shape. Sei's nodes send results and errors
/// without an envelope, so their fields are also kept at the top level.
pub(super) fn read_response(
    body: impl Read,
    result: Shape,
    address: &str,
) -> serde_json::Result<Value> {
    let mut json = Deserializer::from_reader(BufReader::new(BoundedJson::new(body)));
    let value = Projection { shape: result, address, is_envelope: true }.deserialize(&mut json)?;
    json.end().map(|()| value)
}

#[derive(Clone, Copy)]
struct Projection<'a> {
    shape: Shape,
    address: &'a str,
    is_envelope: bool,
}

impl Projection<'_> {
    const fn nested(self, shape: Shape) -> Self {
        Self { shape, is_envelope: false, ..self }
    }

    fn field(self, name: &str) -> Option<Shape> {
        match name {
            "result" if self.is_envelope => Some(self.shape),
            "error" if self.is_envelope => Some(ERROR),
            _ => self.shape.field(name).or(ERROR.field(name).filter(|_| self.is_envelope)),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Projection<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Projection<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = object.next_key::<String>()? {
            match self.field(&name) {
                Some(shape) => drop(kept.insert(name, object.next_value_seed(self.nested(shape))?)),
                None => object.next_value().map(|IgnoredAny| ())?,
            }
        }
        Ok(Value::Object(kept))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Value, A::Error> {
        let Some(items) = self.shape.items else {
            return IgnoredAny.visit_seq(array).map(|IgnoredAny| Value::Array(Vec::new()));
        };

        let mut kept = VecDeque::new();
        let mut has_items = false;
        while let Some(item) = array.next_element_seed(self.nested(items.shape))? {
            has_items = true;
            if (items.is_relevant)(&item, self.address) {
                kept.push_back(item);
            }
            if kept.len() > items.limit {
                kept.pop_front();
            }
        }

        if has_items && kept.is_empty() {
            kept.push_back(Value::Null);
        }
        Ok(Value::Array(kept.into()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const OWN: Shape = Shape::array(&Items {
        shape: Shape::object(&[("by", Shape::SCALAR), ("n", Shape::SCALAR)]),
        is_relevant: |item, address| item["by"] == address,
        limit: 2,
    });
    const RESULT: Shape = Shape::object(&[("votes", OWN), ("text", Shape::SCALAR)]);

    fn read(body: &impl ToString) -> serde_json::Result<Value> {
        read_response(body.to_string().as_bytes(), RESULT, "us")
    }

    #[test]
    fn only_the_named_fields_and_the_last_relevant_items_are_kept() {
        let vote = |by, n| json!({ "by": by, "n": n, "other": [{}] });
        let votes = [vote("us", 1), vote("us", 2), vote("them", 3), vote("us", 4)];
        let result = json!({ "votes": votes, "text": { "a": 1 }, "txs": ["a"] });
        let kept = json!({ "votes": [{ "by": "us", "n": 2 }, { "by": "us", "n": 4 }], "text": {} });

        assert_eq!(read(&json!({ "id": 1, "result": result })).unwrap(), json!({ "result": kept }));
        assert_eq!(read(&result).unwrap(), kept);
        assert_eq!(read(&json!({ "votes": [votes[2]] })).unwrap(), json!({ "votes": [null] }));
    }

    #[test]
    fn long_strings_are_cut_between_characters() {
        for character in ["a", "é", "\\\"", "\\\\", "\\u0041"] {
            for padding in 0..6 {
                let long = "x".repeat(padding) + &character.repeat(20_000);
                let body = format!(r#"{{"{long}":"{long}","text":"{long}","votes":[]}}"#);
                let kept = read(&body).unwrap();
                assert!(kept["text"].as_str().unwrap().len() < 9000 && kept["votes"].is_array());
            }
        }
    }

    #[test]
    fn deep_truncated_or_trailing_json_is_refused() {
        let deep = format!(r#"{{"other":{}{}}}"#, "[".repeat(200), "]".repeat(200));
        for body in [deep.as_str(), r#"{"text":"a""#, "{} {}"] {
            assert!(read(&body).is_err(), "{body}");
        }
    }
}
