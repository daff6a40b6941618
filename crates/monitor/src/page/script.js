"use strict";

// The status page. The server sends a cluster message every second, and a chain message whenever
// that chain's votes change. Strings may come from peers and nodes, so they are always inserted as
// text nodes, never as markup.

// Maps an `explain` verdict to its CSS class in the vote strip. A missed vote has its own class.
const KINDS = {
  signed: "signed", late: "late", asked_late: "late", behind: "late", nil: "nil", denied: "denied",
};
const NAMES = {
  missed: "missed", denied: "denied", late: "late", nil: "nil",
  unknown: "not due, or handled by another signer or by a cosigner that is offline or has restarted",
};
const STEPS = { 1: "proposal", 2: "prevote", 3: "precommit" };
// The connection counts as lost after this long without a message.
const SILENCE_TIMEOUT_MS = 6000;
const RETRY_INTERVAL_MS = 2000;
// With more chains, the page shows the votes of the selected one only.
const MAX_SHOWN_CHAINS = 3;
// Further findings are folded away, so that the table of chains stays in sight.
const MAX_SHOWN_FINDINGS = 4;

const byId = (id) => document.getElementById(id);
const chains = new Map();
let source = null;
let lastMessageAt = 0;
let lastUpdateTime = "";
let rows = [];
let selectedChain = null;

// ---- making and updating elements -------------------------------------------------------------------

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.flat().filter((child) => child !== null));
  return element;
}
const html = (name, attributes, ...children) => fill(document.createElement(name), attributes, children);
const svg = (name, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);

// Updates an element's children in place, changing only what differs. This preserves the text
// selection, and screen readers announce only the changes.
function show(element, ...children) {
  const wanted = children.flat().filter((child) => child !== null);
  wanted.forEach((child, at) => {
    const node = typeof child === "string" ? document.createTextNode(child) : child;
    const now = element.childNodes[at];
    if (!now) element.append(node);
    else if (now.nodeName !== node.nodeName) now.replaceWith(node);
    else if (node.nodeType === Node.TEXT_NODE) {
      if (now.data !== node.data) now.data = node.data;
    } else {
      // The reader decides whether a `details` element is open.
      if (now.open) node.setAttribute("open", "");
      for (const { name } of [...now.attributes]) if (!node.hasAttribute(name)) now.removeAttribute(name);
      for (const { name, value } of node.attributes) {
        if (now.getAttribute(name) !== value) now.setAttribute(name, value);
      }
      show(now, ...node.childNodes);
    }
  });
  while (element.childNodes.length > wanted.length) element.lastChild.remove();
}

// ---- formatting -------------------------------------------------------------------------------------

function list(words) {
  return words.length < 2 ? words.join("") : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`;
}
function chainNames(names) {
  return names.length > MAX_SHOWN_CHAINS ? `${names.length} chains` : list(names);
}
function members(ids) {
  return `cosigner${ids.length === 1 ? "" : "s"} ${list(ids.map(String))}`;
}
function ms(value) {
  return `${value < 10 ? value.toFixed(1) : Math.round(value)} ms`;
}
function ago(since, now) {
  const seconds = Math.max(0, Math.round((now - since) / 1000));
  return seconds < 120 ? `${seconds} s ago` : `${Math.floor(seconds / 60)} min ago`;
}
// Renders text between backticks as code.
const withCodeSpans = (text) => text.split("`").map((part, at) => (at % 2 ? html("code", {}, part) : part));
// Capitalises the text, unless it starts with an identifier such as a reason code.
const sentence = (text) => withCodeSpans(/^[a-z]+[ ,]/.test(text) ? text[0].toUpperCase() + text.slice(1) : text);
// As in the logs and in `cosigner explain`: UTC.
const clock = (at) => new Date(at).toISOString().slice(11, 23);
// The chain's own count of missed blocks, or null if it is not counting.
function allowance({ state, missed_blocks: missed, allowed_missed_blocks: allowed } = {}) {
  return missed !== undefined && ["active", "unknown"].includes(state) ? `${missed} of ${allowed} allowed` : null;
}
function describeStanding(standing) {
  const misses = allowance(standing);
  const until = new Date(standing.jailed_until * 1000).toJSON()?.slice(0, 19).replace("T", " ");
  return `standing ${standing.state.replace("_", " ")}${until ? ` until ${until} UTC` : ""}${misses ? `, missed ${misses}` : ""}`;
}

// ---- the cluster ------------------------------------------------------------------------------------

// Combines the cosigners' statuses into the view that the diagram and the descriptions use.
function clusterView(message) {
  const reports = new Map(message.members.map((member) => [member.id, member]));
  const own = reports.get(message.me).status;
  const peers = own && own.members.length ? own.members : [{ id: message.me, address: "", connected: true }];
  const all = peers.map((peer) => {
    const { status, silent } = reports.get(peer.id) ?? {};
    return { ...peer, status, silent, isMe: peer.id === message.me, leads: own?.leader_id === peer.id };
  });
  // Deduplicate the nodes, and record which cosigner is connected to each.
  const validators = new Map();
  for (const { id, status } of all) {
    for (const { chain_id: chain, address, connected } of status?.validators ?? []) {
      const key = JSON.stringify([chain, address]);
      if (connected || !validators.has(key)) validators.set(key, { chain, address, holder: connected ? id : null });
    }
  }
  return { own, all, validators: [...validators.values()], leader: all.find((member) => member.leads && member.connected)?.id ?? null };
}

function summary({ own, all }, margin) {
  if (!own) return "";
  if (all.length === 1) return "This is a standalone signer.";
  const connected = `${all.filter((member) => member.connected).length} of ${all.length} cosigners are connected`;
  const recovering = all.filter((member) => member.proven === false).length;
  const present = recovering ? `${connected}, and ${recovering} of them cannot sign yet` : connected;
  const needed = Math.max(...own.chains.map((chain) => chain.threshold));
  return own.chains.length ? `${present}. The threshold is ${needed}${margin ? ` (${margin})` : ""}.` : `${present}.`;
}

// Describes the route of a signing request from each node to the leader.
function describeRoute({ validators, leader, all }) {
  const held = new Map();
  for (const { chain, holder } of validators) {
    if (holder !== null) held.set(holder, [...new Set([...(held.get(holder) ?? []), chain])]);
  }
  const sentences = [...held].map(([holder, names]) => {
    const asks = names.length === 1 ? `The node of ${names[0]} sends requests to` : `The nodes of ${chainNames(names)} send requests to`;
    if (all.length === 1) return `${asks} this cosigner.`;
    if (leader === null) return `${asks} cosigner ${holder}. There is currently no leader.`;
    if (holder === leader) return `${asks} cosigner ${holder}, which is the leader and coordinates signing.`;
    return `${asks} cosigner ${holder}, which forwards them to the leader, cosigner ${leader}.`;
  });
  const unconnected = validators.filter(({ holder }) => holder === null).map(({ address }) => address);
  if (unconnected.length) sentences.push(`No cosigner is known to be connected to ${unconnected.length > MAX_SHOWN_CHAINS ? `${unconnected.length} nodes` : list(unconnected)}.`);
  return sentences.join(" ") || "No node is configured.";
}

// The IDs of the peers that a cosigner is waiting for in state recovery.
const missing = (member) => (member.status?.fence?.missing ?? []).map((other) => other.id);

function row(member, { validators, own }) {
  const holds = validators.filter((validator) => validator.holder === member.id).map(({ chain }) => chain);
  const waits = missing(member);
  let [kind, state] = ["", member.leads ? "leader" : "follower"];
  if (!member.connected) [kind, state] = ["away", "offline"];
  else if (member.proven === false) {
    [kind, state] = ["waits", waits.length ? `waiting for ${members(waits)}` : "in state recovery"];
  }
  const details = [
    holds.length ? `connected to the node of ${chainNames([...new Set(holds)])}` : "",
    member.connected && member.silent ? `no details: ${member.silent}` : "",
    member.status && member.status.version !== own?.version ? `running version ${member.status.version}` : "",
  ].filter(Boolean).join(", ");
  const distance = member.isMe ? "local" : member.rtt_ms != null ? ms(member.rtt_ms) : "";
  return html("div", { class: `member ${kind}`, role: "listitem" },
    html("span", {}, `Cosigner ${member.id}`), html("span", { class: "state" }, state),
    html("small", {}, [member.address, details].filter(Boolean).join(" · ")), html("small", { class: "state" }, distance));
}

// The state of a link as either end reports it: `{ rtt }`, `{ down }`, or null if it is unknown.
function link(one, other) {
  const views = [[one, other], [other, one]].map(([from, to]) =>
    from.status?.members.find((member) => member.id === to.id));
  const known = views.filter(Boolean);
  if (!known.length || !one.connected || !other.connected) return null;
  const up = known.find((view) => view.connected);
  return up ? { rtt: known.find((view) => view.rtt_ms != null)?.rtt_ms } : { down: true };
}

function drawing(view) {
  const { all, validators, leader } = view;
  const isStandalone = all.length === 1;
  const [x, y, radius] = isStandalone ? [210, 40, 0] : [210, 168, 108];
  const begin = all.length === 2 ? Math.PI : -Math.PI / 2;
  const places = new Map(all.map((member, at) => {
    const angle = begin + (2 * Math.PI * at) / all.length;
    return [member.id, { x: Math.round(x + radius * Math.cos(angle)), y: Math.round(y + radius * Math.sin(angle)) }];
  }));
  const line = (from, to, kind) =>
    svg("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: kind });
  const label = (at, text, kind) => svg("text", { x: at.x, y: at.y, class: kind }, text);
  const holders = [...new Set(validators.map(({ holder }) => holder).filter((holder) => holder !== null))];
  const isOnRoute = (one, other) => [[one, other], [other, one]].some(([from, to]) => holders.includes(from) && to === leader);

  const lines = [], labels = [], nodes = [];
  all.forEach((one, at) => all.slice(at + 1).forEach((other) => {
    const between = link(one, other);
    if (!between) return;
    const [from, to] = [places.get(one.id), places.get(other.id)];
    const kind = between.down ? "down" : isOnRoute(one.id, other.id) ? "way" : "link";
    lines.push(line(from, to, kind));
    // In a large cluster, there is room only for the local cosigner's round-trip times.
    if (between.rtt != null && (all.length < 5 || one.isMe || other.isMe)) {
      // Beside the line, on its outer side.
      const middle = { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 };
      const [dx, dy] = [middle.x - x, middle.y - y];
      const length = Math.hypot(dx, dy);
      const [right, down] = length < 1 ? [0, -14] : [(26 * dx) / length, (16 * dy) / length];
      labels.push(label({ x: Math.round(middle.x + right), y: Math.round(middle.y + down) }, ms(between.rtt), "halo quiet"));
    }
  }));
  for (const member of all) {
    for (const other of missing(member)) {
      if (places.has(other)) lines.push(line(places.get(member.id), places.get(other), "waits"));
    }
    const place = places.get(member.id);
    const side = place.x < x - 1 ? -1 : 1;
    if (holders.includes(member.id)) {
      const box = { x: place.x + side * 78, y: place.y };
      const count = validators.filter(({ holder }) => holder === member.id).length;
      lines.push(line(place, box, "way"));
      nodes.push(svg("rect", { x: box.x - 13, y: box.y - 13, width: 26, height: 26, rx: 5, class: "node" }));
      nodes.push(label({ x: box.x, y: box.y + (place.y < y - 1 ? -25 : 27) }, count === 1 ? "node" : `${count} nodes`, "quiet"));
    }
    const kind = !member.connected ? "away" : member.proven === false ? "waiting" : member.leads ? "leads" : "follows";
    nodes.push(svg("circle", { cx: place.x, cy: place.y, r: 19, class: `node ${kind}` }));
    nodes.push(label(place, String(member.id), "number"));
    const word = { away: "offline", waiting: "recovering", leads: "leader", follows: "" }[kind];
    const text = isStandalone ? "" : [word, member.isMe ? "local" : ""].filter(Boolean).join(", ");
    nodes.push(label({ x: place.x, y: place.y + (place.y < y - 1 ? -31 : 33) }, text, `halo of-${kind}`));
  }
  const bottom = Math.max(...[...places.values()].map((place) => place.y)) + 48;
  byId("drawing").setAttribute("viewBox", `0 0 420 ${bottom}`);
  return [...lines, ...labels, ...nodes];
}

function showCluster(message) {
  const view = clusterView(message);
  document.body.className = message.level;
  byId("who").textContent = view.own
    ? `cosigner ${view.own.version}${view.all.length > 1 ? ` · member ${message.me} of ${view.all.length}` : ""}`
    : "cosigner";
  show(byId("headline"), message.headline);
  show(byId("summary"), summary(view, message.margin));
  showFindings(message.concerns.map(finding));
  show(byId("way"), describeRoute(view));
  show(byId("drawing"), drawing(view));
  show(byId("members"), view.all.map((member) => row(member, view)));
  rows = message.overview;
  for (const status of view.own?.chains ?? []) showFacts(status, message.now);
  showOverview();
  updateTab(message.level, `${message.headline} – cosigner ${message.me}`);
  byId("main").removeAttribute("aria-busy");
}

// A cause, with its symptoms and the chains' own texts folded under it.
function finding({ level, text, remedy, since, symptoms, details }) {
  const folded = (title, items) =>
    items.length ? html("details", {}, html("summary", {}, title), html("ul", {}, items)) : null;
  return html("li", { class: level }, html("strong", {}, sentence(text)), sentence(remedy),
    html("small", {}, `Since ${clock(since * 1000).slice(0, 8)} UTC`),
    folded("Each chain", details.map((detail) => html("li", {}, sentence(detail)))),
    folded(`${symptoms.length} consequence${symptoms.length === 1 ? "" : "s"}`, symptoms.map((symptom) =>
      html("li", {}, html("strong", {}, sentence(symptom.text)), sentence(symptom.remedy)))));
}

function showFindings(items) {
  const more = items.slice(MAX_SHOWN_FINDINGS);
  show(byId("concerns"), items.slice(0, MAX_SHOWN_FINDINGS));
  show(byId("more-count"), `${more.length} more`);
  show(byId("more-concerns"), more);
  byId("more").hidden = !more.length;
}

function showOverview() {
  if (!rows.some((row) => row.chain_id === selectedChain)) selectedChain = rows[0]?.chain_id ?? null;
  const cell = (text, kind = "") => html("td", { class: kind }, String(text));
  show(byId("rows"), rows.map((row) => html("tr", { class: row.level },
    html("td", {}, html("button", { type: "button", "aria-pressed": String(row.chain_id === selectedChain) }, row.chain_id)),
    cell(row.state, "wide"), cell(row.height ?? "–", "wide"), cell(`${row.able}, need ${row.threshold}`, "wide"),
    cell(allowance(row.standing) ?? `${row.missed_votes} of ${row.votes}`, "count"),
    cell(row.level === "well" ? "–" : `${row.level}: ${row.causes.join(", ")}`))));
  byId("overview").hidden = rows.length < 2;

  for (const { id, section } of chains.values()) {
    const isServed = rows.some((row) => row.chain_id === id);
    section.hidden = !isServed || (rows.length > MAX_SHOWN_CHAINS && id !== selectedChain);
  }
}

byId("rows").addEventListener("click", ({ target }) => {
  if (target.nodeName !== "BUTTON") return;
  selectedChain = target.textContent;
  showOverview();
  chainPanel(selectedChain).section.scrollIntoView({ block: "nearest" });
});

// Shows the health level in the browser tab's icon and title.
function updateTab(level, title) {
  const [color, shape] = {
    well: ["#1f8f68", "<circle cx='8' cy='8' r='7'/>"],
    warning: ["#d98a00", "<path d='M8 1 15 15H1z'/>"],
    problem: ["#d9362b", "<path d='M1 1h14v14H1z'/>"],
    gone: ["#8a949b", "<path d='M1 6h14v4H1z'/>"],
  }[level];
  const image = `<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16' fill='${color}'>${shape}</svg>`;
  const href = `data:image/svg+xml,${encodeURIComponent(image)}`;
  if (byId("icon").href !== href) byId("icon").href = href;
  if (document.title !== title) document.title = title;
}

// ---- the strip --------------------------------------------------------------------------------------

// Returns the panel of a chain, creating it on first use.
function chainPanel(id) {
  const known = chains.get(id);
  if (known) return known;
  const title = html("h2", {}, id);
  const facts = html("p", { class: "facts" });
  const scale = html("div", { class: "scale", "aria-hidden": "true" },
    [["1 s", 80], ["100 ms", 60], ["10 ms", 40], ["1 ms", 20]].map(([text, percent]) => {
      const mark = html("span", {}, text);
      mark.style.top = `${100 - percent}%`;
      return mark;
    }));
  const votes = html("div", { class: "votes", role: "group", "aria-label": `Votes on ${id}, oldest first` });
  const ends = html("p", { class: "ends" });
  const legend = html("p", { class: "legend" });
  const story = html("div", { class: "story", "aria-live": "polite" },
    html("p", { class: "hint" }, "Select a vote to see why it was signed, late or missed."));
  const older = html("button", { type: "button", "aria-label": "Older vote" }, "‹");
  const newer = html("button", { type: "button", "aria-label": "Newer vote" }, "›");
  const section = html("section", { class: "chain" }, html("header", {}, title, facts),
    html("div", { class: "strip" }, scale, votes), ends, html("div", { class: "steps" }, older, " ", newer), legend, story);
  const panel = { id, section, facts, votes, ends, legend, story, selected: null, newest: 0, buttons: new Map(), known: new Map() };
  chains.set(id, panel);
  byId("chains").append(section);
  older.addEventListener("click", () => step(panel, -1));
  newer.addEventListener("click", () => step(panel, 1));
  votes.addEventListener("click", ({ target }) => {
    if (target.dataset.height) select(panel, target.dataset.height);
  });
  votes.addEventListener("keydown", (event) => {
    const by = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity }[event.key];
    if (!by) return;
    event.preventDefault();
    step(panel, by, true);
  });
  return panel;
}

function showFacts({ id, address, watermark, key_state: state, threshold, members: memberCount, last_denied: denied, compared_height: compared }, now) {
  const mark = watermark ? `watermark ${watermark.height}/${watermark.round}/${watermark.step}` : "never signed";
  const { newest, facts: place } = chainPanel(id);
  const { state: keyState, standing } = rows.find((row) => row.chain_id === id);
  const facts = state === "staged" ? ["staged"] : [mark, keyState];
  if (standing) facts.push(describeStanding(standing));
  if (memberCount > 1) facts.push(`threshold ${threshold}-of-${memberCount}`);
  if (compared) facts.push(`blocks compared up to ${compared}`);
  if (newest) facts.unshift(`last vote ${ago(newest, now)}`);
  if (denied) facts.push(`last denied ${denied.height}, ${ago(denied.at * 1000, now)} (${denied.reason})`);
  show(place, [...facts, `validator ${address}`].join(" · "));
}

const kindOf = (vote) => {
  const kind = KINDS[vote.verdict] ?? "unknown";
  return vote.missed && kind !== "denied" ? "missed" : kind;
};

// Logarithmic scale, from 0.1 ms at the bottom to 10 s at the top.
const heightOf = ({ took_us: took }) => (took === null ? 0 : Math.min(1, Math.max(0, Math.log10(took / 100) / 5)));

function showVotes({ chain: id, votes: received }) {
  const panel = chainPanel(id);
  const { buttons, known } = panel;
  // A cosigner's votes become "forgotten" when it stops. Keep the details received earlier.
  const votes = received.map((vote) => (vote.verdict === "forgotten" && known.get(vote.height)) || vote);
  panel.known = new Map(votes.map((vote) => [vote.height, vote]));
  const current = new Set(votes.map((vote) => String(vote.height)));
  for (const [height, button] of buttons) {
    if (current.has(height)) continue;
    const hadFocus = button === document.activeElement;
    button.remove();
    buttons.delete(height);
    if (hadFocus) panel.votes.firstChild?.focus();
  }
  votes.forEach((vote, at) => {
    const height = String(vote.height);
    let button = buttons.get(height);
    if (!button) {
      button = html("button", { type: "button", "data-height": height, "aria-pressed": "false" });
      buttons.set(height, button);
    }
    if (panel.votes.childNodes[at] !== button) panel.votes.insertBefore(button, panel.votes.childNodes[at] ?? null);
    const kind = kindOf(vote);
    const took = vote.took_us === null ? "" : `, ${ms(vote.took_us / 1000)}`;
    const label = `${height}: ${vote.verdict.replaceAll("_", " ")}${took}`;
    if (button.title === label) return;
    button.className = `vote ${kind}`;
    button.title = label;
    button.setAttribute("aria-label", label);
    button.style.setProperty("--height", heightOf(vote).toFixed(3));
  });
  panel.newest = Math.max(0, ...votes.map((vote) => vote.at ?? 0));
  updateTabStop(panel);
  showLegend(panel, votes);
}

// Lists the kinds of vote in the strip, with their counts.
function showLegend(panel, votes) {
  const count = (kind) => votes.filter((vote) => kindOf(vote) === kind).length;
  const times = votes.map((vote) => vote.took_us).filter((took) => took !== null).sort((a, b) => a - b);
  const latency = times.length
    ? `, median ${ms(times[times.length >> 1] / 1000)}, slowest ${ms(times.at(-1) / 1000)}` : "";
  const marks = Object.entries(NAMES).filter(([kind]) => count(kind)).map(([kind, name]) =>
    html("span", {}, html("span", { class: `vote mark ${kind}` }), `${count(kind)} ${name}`));
  const known = votes.length - count("unknown");
  const signed = known - count("missed") - count("denied");
  show(panel.legend, votes.length ? html("span", {}, `${signed} of ${known} votes signed${latency}`) : "No votes yet",
    html("span", { class: "marks" }, marks));
  const shown = visible(panel);
  const ends = new Set([shown[0], shown.at(-1)].filter(Boolean));
  show(panel.ends, [...ends].map((button) => html("span", {}, button.dataset.height)));
  // Align the first height label with the first vote, as long as both labels fit.
  panel.ends.style.paddingLeft = `min(${shown[0]?.offsetLeft ?? 0}px, 100% - 13.25rem)`;
}

// Roving tabindex: Tab reaches one vote, and the arrow keys move between votes.
function updateTabStop({ buttons, selected, votes }) {
  const entry = buttons.get(selected) ?? votes.lastChild;
  for (const button of buttons.values()) button.tabIndex = button === entry ? 0 : -1;
}

// A narrow screen has room for the newest votes only.
const visible = ({ votes }) => [...votes.children].filter((button) => button.offsetParent);

function step(panel, by, takesFocus = false) {
  const all = visible(panel);
  const selected = all.indexOf(panel.buttons.get(panel.selected));
  const from = takesFocus ? all.indexOf(document.activeElement) : selected < 0 ? all.length : selected;
  const button = all[Math.min(all.length - 1, Math.max(0, from + by))];
  if (!button) return;
  if (takesFocus) button.focus();
  select(panel, button.dataset.height);
}

function select(panel, height) {
  panel.buttons.get(panel.selected)?.setAttribute("aria-pressed", "false");
  panel.selected = height;
  panel.buttons.get(height)?.setAttribute("aria-pressed", "true");
  updateTabStop(panel);
  // Debounce, so that holding an arrow key fetches only the last vote.
  setTimeout(() => panel.selected === height && explain(panel, height), 120);
}

// ---- vote explanations -- ----------------------------------------------------------------------------

async function explain(panel, height) {
  let content;
  try {
    const answer = await fetch(`explain?${new URLSearchParams({ chain_id: panel.id, height })}`);
    content = answer.ok ? renderExplanation(await answer.json()) : [html("p", {}, await answer.text())];
  } catch {
    content = [html("p", {}, "The cosigner is not responding.")];
  }
  if (panel.selected === height) show(panel.story, content);
}

// Like `cosigner explain`: the verdict, then each cosigner's events.
function renderExplanation({ height, text, members: parts }) {
  const lines = parts.flatMap(({ member, events, unreachable }) => unreachable
    ? [{ at: Infinity, time: "", text: `no response: ${unreachable}` }]
    : events.map((event) => ({
      at: event.at, time: clock(event.at), text: `cosigner ${member}, ${STEPS[event.step]} of round ${event.round}: ${describeEvent(event)}`,
    })));
  lines.sort((one, other) => one.at - other.at);
  return [
    html("p", {}, html("strong", {}, `Height ${height}: `), withCodeSpans(text)),
    html("details", {}, html("summary", {}, "What each cosigner did"),
      html("ol", {}, lines.map(({ time, text: line }) => html("li", {}, html("time", {}, time), line)))),
  ];
}

function describeEvent({ answered, coordinated, written }) {
  const took = (micros) => ms(micros / 1000);
  if (answered) {
    const { outcome, reason, nil, took_us: total, coordinator } = answered;
    return `request from its node: ${outcome.replaceAll("_", " ")}${nil ? " (nil vote)" : ""}${reason ? ` (${reason})` : ""} `
      + `after ${took(total)}, coordinated by cosigner ${coordinator}`;
  }
  if (coordinated) {
    const answers = coordinated.answers.map(({ member, after_us: after, refused }) =>
      `cosigner ${member} ${after == null ? "did not respond" : `responded after ${took(after)}`}${refused ? ` (${refused})` : ""}`);
    return `coordinated; ${answers.join(", ") || "sent no requests"}`;
  }
  return written ? `watermark written in ${took(written.took_us)}` : "";
}

// ---- the stream -------------------------------------------------------------------------------------

function connect() {
  source?.close();
  lastMessageAt = Date.now();
  source = new EventSource("events");
  source.addEventListener("message", ({ data }) => {
    lastMessageAt = Date.now();
    const message = JSON.parse(data);
    if (message.chain !== undefined) return showVotes(message);
    lastUpdateTime = clock(message.now).slice(0, 8);
    showCluster(message);
    show(byId("link"), "live");
  });
  source.addEventListener("error", onDisconnect);
}

function onDisconnect() {
  source?.close();
  source = null;
  document.body.className = "gone";
  show(byId("headline"), "This cosigner is not responding");
  show(byId("summary"), lastUpdateTime ? `The data below was last updated at ${lastUpdateTime} UTC.` : "");
  showFindings([html("li", { class: "problem" }, html("strong", {}, "Reconnecting automatically"),
    sentence("if this persists, run `systemctl status cosigner` on its machine, or open the status page of another cosigner"))]);
  show(byId("link"), "reconnecting");
  updateTab("gone", "Not responding – cosigner");
}

// Reconnects, and detects connections that died silently. A hidden tab makes no requests.
setInterval(() => {
  if (document.hidden) return;
  if (source === null) connect();
  else if (Date.now() - lastMessageAt > SILENCE_TIMEOUT_MS) onDisconnect();
}, RETRY_INTERVAL_MS);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) {
    source?.close();
    source = null;
  } else connect();
});
connect();
