//! The URL of an RPC. It may hold a password or an API key, so only its origin is ever shown.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_core::types::{HostPort, ValueError};
use http::Uri;
use percent_encoding::percent_decode_str;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// With these limits, all URLs of a chain fit into one request to the running cosigner.
const MAX_URL_BYTES: usize = 500;
const MAX_URLS: usize = 6;

/// Stands in for URLs that a peer has withheld. An earlier release takes it for an unreachable RPC,
/// and so keeps `chain_check = "required"`, which it would refuse without `rpc`.
const PLACEHOLDER_HOST: &str = "set-your-own-rpc.invalid";

/// `http[s]://[user:password@]host[:port][/path][?query]`. `tcp://` means `http://`, as in the
/// settings of a node.
#[derive(Clone, PartialEq, Eq)]
pub struct RpcUrl {
    text: String,
    is_https: bool,
    /// The host and the port as they were written, for the `Host` header.
    authority: String,
    credentials: Option<String>,
    /// Without a trailing slash.
    path: String,
    query: Option<String>,
}

impl RpcUrl {
    /// The whole URL with its secrets, for writing it to `cosigner.toml`.
    pub fn expose(&self) -> &str {
        &self.text
    }

    pub const fn is_https(&self) -> bool {
        self.is_https
    }

    /// The URL of a call such as `/commit?height=5`.
    pub fn call_url(&self, call: &str) -> String {
        let origin = self.origin();
        let path = &self.path;
        match &self.query {
            Some(query) if call.contains('?') => format!("{origin}{path}{call}&{query}"),
            Some(query) => format!("{origin}{path}{call}?{query}"),
            None => format!("{origin}{path}{call}"),
        }
    }

    /// The value of the `Authorization` header.
    pub fn authorization(&self) -> Option<String> {
        let credentials = self.credentials.as_ref()?;
        let mut decoded: Vec<u8> = percent_decode_str(credentials).collect();
        if !credentials.contains(':') {
            decoded.push(b':');
        }
        Some(format!("Basic {}", STANDARD.encode(decoded)))
    }

    /// Whether the URL may contain a password or an API key.
    pub const fn may_have_secret(&self) -> bool {
        self.credentials.is_some() || !self.path.is_empty() || self.query.is_some()
    }

    fn placeholder() -> Self {
        Self {
            text: format!("http://{PLACEHOLDER_HOST}"),
            is_https: false,
            authority: PLACEHOLDER_HOST.to_owned(),
            credentials: None,
            path: String::new(),
            query: None,
        }
    }

    fn origin(&self) -> String {
        format!("{}://{}", if self.is_https { "https" } else { "http" }, self.authority)
    }
}

/// Errors never quote the input, because it may contain secrets.
impl FromStr for RpcUrl {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let invalid = |problem: &str| {
            ValueError::new(format!(
                "{problem}. Use http://host:port or https://host, for example http://10.0.0.1:26657"
            ))
        };

        if text.len() > MAX_URL_BYTES {
            return Err(invalid(&format!("the URL has more than {MAX_URL_BYTES} bytes")));
        }
        let (is_https, rest) = match text.split_once("://") {
            Some(("http" | "tcp", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            _ => return Err(invalid("the URL does not begin with http:// or https://")),
        };

        // An unescaped `/`, `?` or `#` in a password would turn a part of it into the host.
        let malformed =
            || invalid("the URL is malformed, or a special character in it is not percent-encoded");
        let uri: Uri = format!("http://{rest}").parse().map_err(|_| malformed())?;
        if rest.contains('#')
            || uri.path_and_query().is_some_and(|path| path.as_str().contains('@'))
        {
            return Err(malformed());
        }

        let whole = uri.authority().ok_or_else(malformed)?.as_str();
        let (credentials, authority) = match whole.rsplit_once('@') {
            Some((credentials, authority)) => (Some(credentials.to_owned()), authority),
            None => (None, whole),
        };

        let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        let with_port = if has_port { authority.to_owned() } else { format!("{authority}:80") };
        if with_port.parse::<HostPort>().is_err() {
            return Err(invalid("the URL has no valid host and port"));
        }

        Ok(Self {
            text: text.to_owned(),
            is_https,
            authority: authority.to_ascii_lowercase(),
            credentials,
            path: uri.path().trim_end_matches('/').to_owned(),
            query: uri.query().filter(|query| !query.is_empty()).map(str::to_owned),
        })
    }
}

impl fmt::Display for RpcUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_more = !self.path.is_empty() || self.query.is_some();
        write!(f, "{}{}", self.origin(), if has_more { "/…" } else { "" })
    }
}

impl fmt::Debug for RpcUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The RPCs of one chain, in the order in which they are tried. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcUrls(Vec<RpcUrl>);

impl RpcUrls {
    pub fn new(urls: Vec<RpcUrl>) -> Result<Self, ValueError> {
        if !(1..=MAX_URLS).contains(&urls.len()) {
            return Err(ValueError::new(format!("specify between 1 and {MAX_URLS} RPC URLs")));
        }
        Ok(Self(urls))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &RpcUrl> {
        self.0.iter()
    }

    /// The value of `rpc` that asks an operator to set their own.
    pub fn placeholder() -> Self {
        RpcUrl::placeholder().into()
    }

    /// The URLs that another operator may have. If there is none, the placeholder.
    #[must_use]
    pub fn for_peers(&self) -> Self {
        let public = self.iter().filter(|url| !url.may_have_secret()).cloned().collect();
        Self::new(public).unwrap_or_else(|_| Self::placeholder())
    }

    /// `None` if there is only the [placeholder](Self::placeholder).
    pub fn without_placeholder(mut self) -> Option<Self> {
        self.0.retain(|url| url.authority != PLACEHOLDER_HOST);
        Self::new(self.0).ok()
    }

    /// The value of `rpc` in `cosigner.toml`, with each URL as `show` returns it. One URL is a
    /// string, which every release reads.
    pub fn to_toml(&self, show: impl Fn(&RpcUrl) -> String) -> String {
        match self.0.as_slice() {
            [only] => toml::Value::from(show(only)).to_string(),
            all => toml::Value::from(all.iter().map(show).collect::<Vec<_>>()).to_string(),
        }
    }
}

impl From<RpcUrl> for RpcUrls {
    fn from(url: RpcUrl) -> Self {
        Self(vec![url])
    }
}

impl fmt::Display for RpcUrls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(RpcUrl::to_string).collect::<Vec<_>>().join(", "))
    }
}

/// The output includes the secrets.
impl Serialize for RpcUrls {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(RpcUrl::expose))
    }
}

impl<'de> Deserialize<'de> for RpcUrls {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OneOrMore)
    }
}

struct OneOrMore;

impl<'de> Visitor<'de> for OneOrMore {
    type Value = RpcUrls;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a URL in quotes, or a list of URLs")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<RpcUrls, E> {
        text.parse::<RpcUrl>().map(RpcUrls::from).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<RpcUrls, A::Error> {
        let mut urls = Vec::new();
        while let Some(text) = list.next_element::<String>()? {
            urls.push(text.parse().map_err(A::Error::custom)?);
        }
        RpcUrls::new(urls).map_err(A::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> RpcUrl {
        text.parse().unwrap()
    }

    #[test]
    fn rpc_method_is_inserted_between_the_url_path_and_query() {
        for (text, expected) in [
            ("tcp://10.0.0.1:26657/", "http://10.0.0.1:26657/commit?height=5"),
            ("https://RPC.example", "https://rpc.example/commit?height=5"),
            ("http://[fd00::1]", "http://[fd00::1]/commit?height=5"),
            ("https://u:p@rpc.example/hub/?key=k", "https://rpc.example/hub/commit?height=5&key=k"),
        ] {
            assert_eq!(url(text).call_url("/commit?height=5"), expected);
        }
        assert_eq!(url("http://n:1?key=k").call_url("/status"), "http://n:1/status?key=k");
        assert_eq!(url("http://a:b%40c@n:1").authorization().unwrap(), "Basic YTpiQGM=");
    }

    #[test]
    fn peers_get_only_urls_without_a_user_path_or_query() {
        let urls = |texts: &[&str]| RpcUrls::new(texts.iter().copied().map(url).collect()).unwrap();
        let private = ["http://u:p@n:1", "http://key@n:1", "https://n/key", "https://n/?key"];
        let public = ["http://n:1", "https://n/"];

        assert_eq!(urls(&[&private[..], &public].concat()).for_peers(), urls(&public));
        assert_eq!(urls(&public).without_placeholder(), Some(urls(&public)));

        let placeholder = urls(&private).for_peers();
        assert_eq!(placeholder, urls(&["http://set-your-own-rpc.invalid"]));
        assert_eq!(placeholder.without_placeholder(), None);
    }

    #[test]
    fn url_secrets_are_redacted_in_output_and_errors() {
        let valid = url("https://user:s3cret@rpc.example/s3cret-path?key=s3cret%21");
        assert_eq!(format!("{valid} {valid:?}"), "https://rpc.example/… https://rpc.example/…");

        let long = format!("http://n:1/s3cret{}", "x".repeat(MAX_URL_BYTES));
        for invalid in [
            "user:s3cret@n:1",
            "ftp://user:s3cret@n:1",
            "http://user:s3cret",
            "http://s3cret:12/34@n:1",
            "http://s3cret:12#34@n:1",
            "http://user:s3cret@0.0.0.0:26657",
            "http://user:s3cret @n:1",
            &long,
        ] {
            let error = invalid.parse::<RpcUrl>().unwrap_err().to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
