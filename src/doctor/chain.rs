//! Checks against a node's RPC whether the next vote on the chain would be signed.

use std::path::Path;
use std::time::{Duration, SystemTime};

use cosigner_engine::chain::RpcUrl;
use cosigner_home::config::ChainSettings;
use cosigner_monitor::{RECOVERED_KEY, recovery_advice};
use cosigner_net::rpc::{RpcClient, block_on};

use super::machine::{clock_differs, clock_offset};
use super::{Check, Finding};
use crate::fs::shell_quote;
use crate::types::{ChainId, Height, UnixMillis};
use crate::watermark::{Record, list};

/// How long to keep retrying a rate-limited RPC.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// How many heights the RPC node may be behind the watermark before that is a problem.
const MAX_NODE_LAG_BLOCKS: u64 = 10;

/// What a CometBFT node's RPC reports about the node.
struct Node {
    chain: String,
    height: Height,
    catching_up: bool,
    /// How far the node's clock is from the local one, as display text. `None` if they agree.
    offset: Option<String>,
    /// The age of the node's latest block, if it is so old that the node appears stuck.
    stuck_for: Option<Duration>,
}

/// Compares the local watermark with the chain's height, as reported by the node at `rpc`. The
/// `tombstoned` chains are skipped, because no vote will be requested again.
pub fn compare_with_chain(
    rpc: &RpcUrl,
    chains: &[ChainSettings],
    tombstoned: &[&str],
    watermarks: &Path,
    now: UnixMillis,
) -> Vec<Finding> {
    let node = match query_node(rpc) {
        Ok(node) => node,
        Err(error) => {
            let text = format!("cannot get the chain's height from {rpc}: {error}");
            let remedy = "use the RPC address of a CometBFT node ([rpc] laddr in its config.toml)";
            return vec![Finding::problem(Check::Chain, text, remedy)];
        }
    };

    let clock = node.offset.as_ref();
    let clock = clock.map(|offset| clock_differs(&format!("the node at {rpc}"), offset));
    let Some(chain) = chains.iter().find(|chain| chain.id.as_str() == node.chain) else {
        let text = format!(
            "the node at {rpc} is on chain {}, which is not configured on this cosigner",
            node.chain
        );
        let remedy = "use the RPC of a configured chain, or correct a mistyped chain ID \
                      (docs/chains.md#correct-a-chain-id). If you have renamed this chain, wait \
                      until the node runs under the new ID";
        return [Finding::problem(Check::Chain, text, remedy)].into_iter().chain(clock).collect();
    };

    if tombstoned.contains(&chain.id.as_str()) {
        return clock.into_iter().collect();
    }

    // A replaced key leaves behind a file that is no longer updated, so use the newest record.
    let stored = list(watermarks).unwrap_or_default().into_iter().flatten();
    let records = stored.filter(|stored| stored.chain == chain.id).map(|stored| stored.record);
    let finding = match records.max_by_key(Record::at) {
        Some(record) => compare(&node, chain, &record, now),
        None => Finding::problem(
            Check::Chain,
            format!("chain {}: no readable watermark in {}", chain.id, watermarks.display()),
            "run `cosigner config check` for details",
        ),
    };

    let stuck = node.stuck_for.map(|age| {
        let text = format!(
            "chain {}: the latest block of the node at {rpc} is {} minutes old",
            chain.id,
            age.as_secs() / 60
        );
        Finding::warning(
            Check::Chain,
            text,
            "unless the chain has halted, that node is stuck and cannot show later votes. Use the \
             RPC of another node",
        )
    });

    [finding].into_iter().chain(stuck).chain(clock).collect()
}

/// Checks whether the double-sign rule would permit the next height, based only on height and time.
fn compare(node: &Node, chain: &ChainSettings, record: &Record, now: UnixMillis) -> Finding {
    let Node { height, .. } = node;
    let id = &chain.id;

    if node.catching_up {
        return Finding::warning(
            Check::Chain,
            format!(
                "chain {id}: the node is still catching up (at height {height}), so the watermark \
                 cannot be compared"
            ),
            "run `cosigner doctor` again when the node has caught up",
        );
    }

    if record.is_staged() {
        return Finding::ok(
            Check::Chain,
            format!(
                "chain {id} is at height {height}, and its key is staged until `cosigner \
                     begin` activates it"
            ),
        );
    }

    if let Some(suspended) = record.suspended_at() {
        return Finding::problem(
            Check::Chain,
            format!(
                "chain {id} is at height {height}, and its key is suspended because of a vote at \
                 height {suspended}"
            ),
            format!(
                "stop the other signer permanently, then run `cosigner resume --chain-id \
                     {id}`",
                id = shell_quote(&id)
            ),
        );
    }

    if !record.state().is_active() {
        return handed_over(id, *height, record);
    }

    let next = Height::new(height.get().saturating_add(1)).unwrap_or(*height);
    if let Some(ceiling) = record.ceiling().filter(|ceiling| next > *ceiling) {
        return Finding::problem(
            Check::Chain,
            format!(
                "chain {id} is at height {height}, but nothing is signed above the ceiling \
                     {ceiling}"
            ),
            format!(
                "this is expected while the chain is paused or migrating. Run `cosigner chain \
                 resume --chain-id {id}` only if no other signer has taken over or has been set up to \
                     take over",
                id = shell_quote(&id)
            ),
        );
    }

    let Some(mark) = record.hrs().map(|hrs| hrs.height) else {
        return Finding::ok(
            Check::Chain,
            format!(
                "chain {id} is at height {height}, and this key has \
            never signed"
            ),
        );
    };

    let text = format!("chain {id} is at height {height}, and the watermark is at {mark}");
    if mark > *height && mark.get().abs_diff(height.get()) > MAX_NODE_LAG_BLOCKS {
        return Finding::problem(
            Check::Chain,
            format!("{text}. Votes are denied until the chain passes the watermark"),
            "if the node is stuck, use the RPC of another node, and if a testnet was restarted \
             from genesis, see `cosigner state reset --help`. Otherwise wait if the watermark was \
             raised on purpose, or find out what raised it",
        );
    }

    if !record.allows_rise_to(next, now, chain.height_jump) {
        return Finding::problem(
            Check::Chain,
            format!("{text}. The gap is too large, so votes are denied with height_jump"),
            format!(
                "if height {height} is correct, stop each cosigner and run `cosigner state raise \
                 --chain-id {id} --height H` on it, where H is a height that the chain has not \
                 reached yet",
                id = shell_quote(&id)
            ),
        );
    }

    Finding::ok(Check::Chain, text)
}

fn handed_over(id: &ChainId, height: Height, record: &Record) -> Finding {
    if let Some(stop) = record.recovery_stop() {
        let text = format!("chain {id} is at height {height}, but {RECOVERED_KEY}");
        return Finding::problem(Check::Chain, text, recovery_advice(id.as_str(), stop));
    }

    Finding::problem(
        Check::Chain,
        format!(
            "chain {id} is at height {height}, but nothing is signed because its key was \
             handed over to another signer"
        ),
        format!(
            "run `cosigner chain remove --chain-id {id}`. To take the key back instead, \
             stop the other signer permanently and cut over from its final state. See \
             docs/migrate.md#the-cutover-by-hand",
            id = shell_quote(&id)
        ),
    )
}

fn query_node(rpc: &RpcUrl) -> Result<Node, String> {
    let client = RpcClient::new(&rpc.clone().into(), RPC_RETRY_TIMEOUT)?;
    let requested_at = SystemTime::now();
    let status = block_on(client.status()).map_err(|error| error.to_string())?;
    let status = status.map_err(|error| error.to_string())?;
    let responded_at = SystemTime::now();

    Ok(Node {
        height: Height::new(status.latest).map_err(|error| error.to_string())?,
        catching_up: status.is_catching_up,
        offset: status.date.and_then(|date| clock_offset(date, requested_at, responded_at)),
        stuck_for: status.stuck_for(responded_at),
        chain: status.chain,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use cosigner_home::config::Settings;

    use super::*;
    use crate::doctor::Level;
    use crate::types::{ChainId, KeyId};
    use crate::watermark::WatermarkFile;

    const TODAY: UnixMillis = UnixMillis(1_800_000_000_000);

    fn height(height: i64) -> Height {
        Height::new(height).unwrap()
    }

    fn chains() -> Vec<ChainSettings> {
        let text = "[[chain]]\nid = \"c-1\"\nkey = { backend = \"file\", path = \"k\" }\n";
        Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap().chains
    }

    /// Starts a mock CometBFT node that answers one request, using `clock` as its time.
    fn node(network: &str, at: i64, clock: SystemTime) -> RpcUrl {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let body = format!(
            r#"{{"jsonrpc":"2.0","id":-1,"result":{{"node_info":{{"network":"{network}"}},
            "sync_info":{{"latest_block_height":"{at}","catching_up":false}}}}}}"#
        );
        let date = httpdate::fmt_http_date(clock);

        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 256];
            let read = stream.read(&mut request).unwrap();
            assert!(request[..read].starts_with(b"GET /status?"));
            write!(stream, "HTTP/1.0 200 OK\r\nDate: {date}\r\n\r\n{body}").unwrap();
        });
        address.parse().unwrap()
    }

    #[test]
    fn doctor_compares_the_watermark_with_the_chain_height() {
        let check = |record: &Record, at: i64, catching_up: bool| {
            let node = Node {
                chain: "c-1".into(),
                height: height(at),
                catching_up,
                offset: None,
                stuck_for: None,
            };
            compare(&node, &chains()[0], record, TODAY)
        };

        let record = Record::floor(height(50_000), TODAY);
        for (at, level, expected) in [
            (50_000, Level::Ok, "chain c-1 is at height 50000, and the watermark is at 50000"),
            (49_995, Level::Ok, "at height 49995"),
            (55_000, Level::Ok, "at height 55000"),
            (49_000, Level::Problem, "Votes are denied until the chain passes the watermark"),
            (61_000, Level::Problem, "height_jump"),
        ] {
            let found = check(&record, at, false);
            assert_eq!(found.level, level, "{found:?}");
            assert!(found.text.contains(expected), "{found:?}");
        }

        assert_eq!(check(&record, 1, true).level, Level::Warning, "it is catching up");
        let never = Record::never_signed(TODAY);
        assert_eq!(check(&never, 9_000_000, false).level, Level::Ok);
        let handed_over =
            record.clone().with_inactive_reason(Some(crate::watermark::InactiveReason::HandedOver));
        assert!(check(&handed_over, 50_100, false).text.contains("was handed over"));
        let found = check(&record.with_ceiling(Some(height(50_100))), 50_100, false);
        assert!(found.text.contains("nothing is signed above the ceiling 50100"), "{found:?}");
    }

    #[test]
    fn doctor_checks_the_chain_id_and_clock_of_the_node() {
        let watermarks = tempfile::tempdir().unwrap();
        let chain = ChainId::new("c-1").unwrap();
        let key = KeyId::from_bytes([1; 32]);
        let now = SystemTime::now();
        let check =
            |rpc: &RpcUrl| compare_with_chain(rpc, &chains(), &[], watermarks.path(), TODAY);
        assert!(check(&node("c-1", 9, now))[0].text.contains("no readable watermark"));
        let record = Record::floor(height(8), TODAY);
        WatermarkFile::create(watermarks.path(), &chain, &key, &record).unwrap();

        let found = check(&node("c-1", 9, now));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].text, "chain c-1 is at height 9, and the watermark is at 8");
        let found = check(&node("c-1", 9, now - Duration::from_secs(100)));
        assert!(found[1].text.ends_with(" s behind the local clock"), "{found:?}");
        let found = check(&node("c-2", 9, now));
        assert!(found[0].text.contains("is on chain c-2, which is not configured"));

        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let found = check(&format!("http://{closed}").parse().unwrap());
        assert!(found[0].text.contains("Connection refused"), "{found:?}");
    }
}
