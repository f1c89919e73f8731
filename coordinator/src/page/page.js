"use strict";
// All data come from nodes, participants and users, so the page sets them as text, never as HTML.
const INTERVAL = 1000, TIMEOUT = 8000, SPAN = 300;
// Without an update for this long the cluster's state is unknown. The server's cache adds half a second.
const MAX_AGE = 2500;
// How many items a list has until the reader asks for all, on a wide and on a small screen.
const FIRST = { groups: [6, 3], stuck: [3, 1], participants: [10, 4] };
const SMALL = matchMedia("(max-width: 44rem), (max-height: 30rem)");
const $ = id => document.getElementById(id);

function make(tag, options = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(options)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// The parts that `say` takes beside plain strings.
const PARTS = {
  code: text => make("code", {}, text),
  note: text => make("span", { class: "note" }, text),
  mark: (text, kind) => make("span", { class: "mark " + kind }, text),
  link: (id, text) => make("a", { href: "#" + encodeURIComponent(id) }, text ?? make("code", {}, id)),
  long: (text, limit = 300) => text.length > limit ? make("details", { class: "long" }, make("summary", {}, text)) : text,
};

// Changes the content only if it differs, to preserve selections and avoid repeats in screen readers.
function say(element, ...parts) {
  parts = parts.filter(part => part || part === 0);
  const said = JSON.stringify(parts);
  if (element.said === said) return;
  element.said = said;
  element.replaceChildren(...parts.map(part => Array.isArray(part) ? PARTS[part[0]](...part.slice(1)) : String(part)));
}

// The parts of one of our own sentences, in which backticks mark commands. Not for texts that may quote a user.
const advice = text => text.split("`").map((part, place) => place % 2 ? ["code", part] : part);

function mark(element, kind, text) {
  if (element.className !== "mark " + kind) element.className = "mark " + kind;
  say(element, text);
}

// Shows one child for each item. The children of known items stay, with their focus and open details.
function show(parent, items, key, create, update) {
  const known = new Map([...parent.children].map(child => [child.dataset.key, child]));
  items.forEach((item, place) => {
    const name = String(key(item, place));
    let child = known.get(name);
    known.delete(name);
    if (!child) {
      child = create(item);
      child.dataset.key = name;
    }
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
    update(child, item);
  });
  known.forEach(child => child.remove());
}

// Shows a row for each item. `cells` gives the parts of each cell; a further one gets a line of the table's whole width.
function showRows(table, items, key, cells) {
  const head = table.tHead, labels = [...head.rows[0].cells].map(cell => cell.textContent);
  head.dataset.key = "head";
  show(table, [null, ...items], (item, place) => item ? "row " + key(item, place) : "head", () => {
    const parts = labels.map((label, place) => place ? make("td", { role: "cell", "data-label": label })
      : make("th", { role: "rowheader", scope: "row" }));
    const wide = make("td", { role: "cell", colspan: labels.length });
    const rows = [make("tr", { role: "row" }, ...parts), make("tr", { role: "row" }, wide)];
    return Object.assign(make("tbody", { role: "rowgroup" }, ...rows), { parts: [...parts, wide] });
  }, (body, item) => {
    if (!item) return;
    const content = cells(item);
    body.parts.forEach((cell, place) => say(cell, ...content[place] ?? []));
    body.rows[1].hidden = !content[labels.length];
  });
}

// The first items of a list, or all once the reader has pressed the list's button.
function first(name, items) {
  const button = $(name + "-all"), isOpen = button.ariaExpanded === "true";
  const limit = FIRST[name][+SMALL.matches];
  button.hidden = items.length <= limit;
  say(button, isOpen ? "Show fewer" : `Show all ${items.length}`);
  return isOpen ? items : items.slice(0, limit);
}

// As in the commands' output.
function lasting(ms) {
  const seconds = Math.floor(ms / 1000), minutes = Math.floor(seconds / 60), hours = Math.floor(minutes / 60);
  if (hours >= 24) return `${Math.floor(hours / 24)}d ${hours % 24}h`;
  if (hours > 0) return `${hours}h ${minutes % 60}m`;
  return minutes > 0 ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}

const number = count => count.toLocaleString("en");
const gibibytes = bytes => (bytes / 2 ** 30).toFixed(1);
const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

function short(number) {
  return number >= 100 ? Math.round(number).toLocaleString("en") : String(+number.toPrecision(2));
}

// Rounds up to 1, 2, 5, 10, 20 and so on.
function ceiling(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return [1, 2, 5, 10].map(factor => factor * power).find(bound => bound >= number * 0.999);
}

const shape = (name, attributes) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
};

// Draws bars of two series. Each bar has a time and the upper end of each series, lowest first. The
// time between bars is unknown.
function draw(figure, bars, now, unit, keys, summary) {
  const highest = ceiling(Math.max(1e-9, ...bars.flatMap(bar => bar.ends)));
  if (!figure.chart) {
    figure.top = make("p", { class: "axis", "aria-hidden": "true" });
    figure.chart = shape("svg", { viewBox: `0 0 ${SPAN} 100`, preserveAspectRatio: "none", role: "img" });
    const axis = make("p", { class: "axis", "aria-hidden": "true" }, make("span", {}, "5 min ago"), make("span", {}, "now"));
    figure.keys = make("p", { class: "key" });
    figure.append(figure.top, figure.chart, axis, figure.keys);
  }
  say(figure.top, bars.some(bar => bar.ends.at(-1) > 0) ? unit(highest) : "none seen");
  const x = unixMs => SPAN - (now - unixMs) / 1000;
  const gaps = [...bars, null].flatMap((bar, place) => {
    const from = place ? x(bars[place - 1].from) + bars[place - 1].seconds : 0, width = (bar ? x(bar.from) : SPAN) - from;
    return width > 1 ? [shape("rect", { x: from, y: 0, width, height: 100, class: "gap" })] : [];
  });
  figure.chart.setAttribute("aria-label", summary);
  figure.chart.replaceChildren(...gaps, ...bars.flatMap(bar => {
    return bar.ends.map((end, place) => {
      const from = bar.stacked && place > 0 ? bar.ends[place - 1] : 0;
      const height = 100 * (end - from) / highest;
      return shape("rect", { x: x(bar.from), y: 100 - 100 * from / highest - height, width: bar.seconds * 0.85, height, class: keys[place][0] });
    }).reverse();
  }));
  show(figure.keys, gaps.length ? [...keys, ["gap", "unknown"]] : keys, (_, place) => place, () => {
    const sample = shape("svg", { viewBox: "0 0 1 1", "aria-hidden": "true" });
    return make("span", {}, sample, make("span"));
  }, (child, [kind, text]) => {
    child.firstChild.replaceChildren(shape("rect", { width: 1, height: 1, class: kind }));
    say(child.lastChild, text);
  });
}

function showCharts({ decisions, now_unix_ms: now, status }) {
  // A rate over a fraction of a second is noise.
  const bars = decisions.filter(one => one.covered_ms >= 1000);
  const latest = status.leader === null ? [] : decisions.filter(one => now - one.from_unix_ms < 2000 * one.seconds);
  const sum = name => latest.reduce((total, one) => total + one[name], 0);
  const isKnown = sum("covered_ms") >= 1000;
  const rate = name => isKnown ? `${short(1000 * sum(name) / sum("covered_ms"))} ${name}` : name;
  const rates = [["first", rate("committed")], ["second", rate("aborted")]];
  const ends = one => [one.committed, one.committed + one.aborted].map(count => 1000 * count / one.covered_ms);
  draw($("rate"), bars.map(one => ({ from: one.from_unix_ms, seconds: one.seconds, ends: ends(one), stacked: true })), now,
    highest => `${short(highest)}/s`, rates, `Decisions per second: ${isKnown ? rates.map(key => key[1]).join(", ") : "unknown"}`);
  const time = us => us >= 1e6 ? `${short(us / 1e6)} s` : `${short(us / 1000)} ms`;
  const timed = latest.findLast(one => one.p99_us > 0);
  const times = [
    ["first", timed ? `half within ${time(timed.median_us)}` : "half"],
    ["pale", timed ? `99% within ${time(timed.p99_us)}` : "99%"],
  ];
  draw($("time"), bars.map(one => ({ from: one.from_unix_ms, seconds: one.seconds, ends: [one.median_us, one.p99_us] })), now,
    time, times, `Time to decide: ${timed ? times.map(key => key[1]).join(", ") : "none seen lately"}`);
}

function showTransactions(list, transactions) {
  show(list, transactions, one => one.transaction + one.key, () => {
    const parts = { id: make("h3"), state: make("span", { class: "quiet" }), members: make("ul") };
    for (const name of ["key", "reason", "why", "remedy"]) parts[name] = make("p");
    parts.details = make("details", {}, make("summary", {}, "Members"), parts.members);
    const top = make("div", { class: "top" }, parts.id, parts.state);
    return Object.assign(make("li", {}, top, parts.key, parts.reason, parts.why, parts.remedy, parts.details), { parts });
  }, (card, one) => {
    const { parts } = card, hasEnded = one.cause === "ended";
    card.className = hasEnded ? "card" : "card alert";
    say(parts.id, ["code", one.transaction]);
    say(parts.state, one.state);
    say(parts.key, ...one.key ? ["The latest transaction under the key ", ["code", one.key], one.client && ` of client ${one.client}`] : []);
    say(parts.reason, one.known?.abort_reason && ["long", "Aborted: " + one.known.abort_reason]);
    say(parts.why, !hasEnded && ["long", one.explanation]);
    say(parts.remedy, ...hasEnded ? [] : advice("To do: " + one.remedy));
    parts.details.hidden = !one.members?.length;
    show(parts.members, one.members ?? [], (_, place) => place, () => make("li"), (child, text) => say(child, text));
  });
}

const AWAITED = { commit: "Commit to be applied", decision: "Decision", vote: "Vote", abort: "Abort to be applied" };
// Says how old a part of the data is, if it is older than the rest.
const asOf = part => part?.age_ms > 3000 ? ` As of ${lasting(part.age_ms)} ago.` : "";

function showWaiting({ status, stuck, stuck_count: count }) {
  const census = status.waiting_transactions, groups = census?.groups ?? [];
  const least = census?.is_complete ? "" : "at least ";
  const explained = census?.is_complete && count === 0 ? [] : stuck?.items ?? [];
  let text = status.leader === null ? "Unknown: no leader answers." : "Unknown: they could not be counted.";
  if (census && count > 0) text = `Waiting for two seconds or longer: ${least}${number(count)}.${asOf(census)}`;
  else if (census) text = census.is_complete ? "None has waited for two seconds or longer." + asOf(census) : "Counting.";
  const some = explained.length && explained.length !== count ? " Some are explained below; `unanimo transactions --stuck` lists them." : "";
  say($("waiting"), text, ...advice(some), explained.length > 0 && asOf(stuck), stuck?.error && ` They could not be explained: ${stuck.error}`);

  $("groups-card").hidden = groups.length === 0;
  showRows($("groups"), first("groups", groups), one => one.awaited + one.participant, one => [
    [AWAITED[one.awaited] ?? one.awaited], [one.participant], [least + number(one.count)],
    [["link", one.oldest_transaction, lasting(one.oldest_ms)]],
  ]);
  const locks = explained.flatMap(({ transaction, known }) => known.members.flatMap(({ participant, branch }) =>
    (branch?.lock_holders ?? []).filter(Boolean).slice(0, 3).map(holder => ({ transaction, participant, holder }))));
  $("locks-card").hidden = locks.length === 0;
  showRows($("locks"), locks, (_, place) => place, ({ transaction, participant, holder }) =>
    [[["link", transaction]], [participant], [holder.transaction ? ["link", holder.transaction] : ["long", holder.other, 100]]]);
  showTransactions($("stuck"), first("stuck", explained));
}

function describeNode(node, leader) {
  if (!node.answers) return [["Address", node.address], ["Error", ["long", node.error]]];
  const entries = count => `${count.toLocaleString("en")} ${count === 1 ? "entry" : "entries"}`;
  const behind = node.entries_behind ? `${entries(node.entries_behind)} behind` : "up to date";
  const facts = [
    ["Address", node.address],
    ["Log", leader === null ? `${entries(node.applied_index)} applied` : behind],
    ["Clock", `${node.clock_ahead_ms > 0 ? "+" : ""}${node.clock_ahead_ms} ms`],
  ];
  if (node.disk_bytes) facts.push(["Disk", `${gibibytes(node.disk_available_bytes)} of ${gibibytes(node.disk_bytes)} GiB free`]);
  if (node.accepts_plain_text) facts.push(["Plain text", "accepted from other machines"]);
  return [...facts, ["Version", node.version]];
}

function showNodes(nodes, leader) {
  show($("nodes"), nodes, node => node.node, () => {
    const parts = { name: make("h3"), role: make("span"), facts: make("dl") };
    return Object.assign(make("li", { class: "card" }, make("div", { class: "top" }, parts.name, parts.role), parts.facts), { parts });
  }, ({ parts }, node) => {
    say(parts.name, `Node ${node.node}`);
    if (!node.answers) mark(parts.role, "bad", "no answer");
    else if (node.node === leader) mark(parts.role, "good", "leader");
    else if (node.role === "leader") mark(parts.role, "warn", "leader, not ready yet");
    else mark(parts.role, "quiet", node.role);
    const facts = describeNode(node, leader).flatMap(([name, value]) => [["dt", name], ["dd", value]]);
    show(parts.facts, facts, ([tag], place) => tag + place, ([tag]) => make(tag), (child, [, text]) => say(child, text));
  });
}

const STATES = {
  answering: ["good", "answering"], idle: ["quiet", "idle"], silent: ["warn", "silent"], unknown: ["quiet", "unknown: no leader"],
  aborting: ["bad", "aborts most transactions"], unavailable: ["bad", "unavailable"], errors: ["bad", "replies with errors"],
  faulty_replies: ["bad", "breaks the protocol"], no_vote: ["warn", "does not vote in time"],
};

function describeParticipant(one, status) {
  const [kind, state] = STATES[one.state] ?? ["quiet", one.state];
  const callsFail = !["answering", "unknown"].includes(one.health);
  const contact = one.last_contact_ms !== null ? `last contact ${lasting(one.last_contact_ms)} ago`
    : status.observed_ms ? `no contact in the ${lasting(status.observed_ms)} of this leader` : "";
  const [address, ...others] = one.address.split(",");
  const least = status.waiting_transactions?.is_complete === false ? "at least " : "";
  const causes = (one.aborts ?? []).flatMap((aborts, place) =>
    [place > 0 && ", ", ["link", aborts.latest_transaction, `${number(aborts.count)} ${aborts.cause.replaceAll("_", " ")}`]]);
  const outcomes = one.aborts === null ? ["unknown"] : [...causes.length ? causes : ["none"],
    ["note", (one.decided ? `of ${plural(one.decided, "transaction")} ` : "") + `in ${lasting(status.outcomes_ms)}`]];
  const error = callsFail ? one.last_error : one.abort_reason;
  return [
    [one.participant, ["note", others.length ? `${address} and ${others.length} more` : address]],
    [["mark", state, kind], callsFail && ` for\u00a0${lasting(one.since_ms)}`, contact && ["note", contact]],
    [one.waiting_transactions === null ? "unknown" : least + number(one.waiting_transactions)],
    outcomes,
    error && [["long", error, 100]],
  ];
}

function showParticipants({ status, participant_count: count }) {
  const { participants } = status;
  $("filter").hidden = participants.length <= FIRST.participants[+SMALL.matches];
  const wanted = $("filter").hidden ? "" : $("filter").value.trim().toLowerCase();
  const matching = participants.filter(one => one.participant.toLowerCase().includes(wanted));
  $("participants").hidden = matching.length === 0;
  showRows($("participants"), first("participants", matching), one => one.participant, one => describeParticipant(one, status));
  const hidden = count - participants.length;
  const others = hidden === 1 ? "1 other: `unanimo status` lists it."
    : hidden > 0 ? `${number(hidden)} others: \`unanimo status\` lists them.` : matching.length ? "" : "No name matches.";
  say($("rest"), ...advice(count === null ? "They could not be read." : count === 0 ? "None has registered." : others));
}

function showHistory({ status, commands, now_unix_ms: now }) {
  show($("elections"), status.elections.slice(0, 10), one => one.term, () => make("li"), (child, one) =>
    say(child, `Node ${one.leader} was elected`, ["note", `term ${one.term}, first seen ${lasting(one.seen_ms)} ago`]));
  say($("elections-note"), status.elections.length ? "" : "The nodes that answer report none since their start.");
  const entries = commands?.items ?? [];
  show($("commands"), entries, (_, place) => place, () => make("li", {}, make("div"), make("div"), make("div")), (child, one) => {
    const [command, note, error] = child.children;
    say(command, ["code", one.command]);
    say(note, ["note", `${one.result}, by ${one.caller} at node ${one.node}, ${lasting(Math.max(0, now - one.time_unix_ms))} ago`]);
    say(error, one.error && ["long", one.error]);
  });
  say($("commands-note"), !commands ? "Loading." : commands.error ? `Unknown: ${commands.error}` : entries.length ? "" : "None is recorded.");
}

function showCondition(kind, condition) {
  mark($("condition"), kind, condition);
  $("condition").hidden = false;
  const title = `${latest?.status.cluster ?? "Unanimo"}: ${condition}`;
  if (document.title !== title) document.title = title;
  // Screen readers watch only elements that exist from the beginning.
  say($("news"), document.title);
}

function render(data) {
  const { status } = data;
  say($("cluster"), status.cluster);
  $("attention").hidden = status.problems.length === 0;
  show($("problems"), status.problems, (_, place) => place, () => make("li", { class: "card alert" }), (child, problem) =>
    say(child, ["long", problem[0].toUpperCase() + problem.slice(1)]));
  showWaiting(data);
  showCharts(data);
  showNodes(status.nodes, status.leader);
  showParticipants(data);
  showHistory(data);
  $("main").hidden = false;
}

function summarize(status) {
  const answering = status.nodes.filter(node => node.answers);
  const leader = answering.find(node => node.node === status.leader);
  return `${answering.length} of ${plural(status.nodes.length, "node")} ${answering.length === 1 ? "answers" : "answer"}, ` + (leader
    ? `node ${leader.node} leads: ${number(leader.in_flight)} in flight, ${number(leader.completing)} being delivered`
    : "no leader answers");
}

// The data that is shown, when it arrived, and why the last request has failed.
let latest = null, arrived = { steady: performance.now(), wall: Date.now() }, failure = null;

// Decides between the cluster's condition and "unknown". It runs on a timer, because a request to a paused process does not fail.
function showAge() {
  // The steady clock may stand still while the machine sleeps, and the wall clock may be set back.
  const age = Math.max(performance.now() - arrived.steady, Date.now() - arrived.wall);
  const isOld = failure !== null || age > MAX_AGE;
  $("old").hidden = !isOld;
  document.body.classList.toggle("old", isOld);
  if (!isOld) {
    const kinds = { healthy: "good", degraded: "warn", unavailable: "bad" }, condition = latest?.status.condition ?? "loading";
    showCondition(kinds[condition] ?? "quiet", condition);
    return say($("summary"), latest && summarize(latest.status));
  }
  showCondition("warn", "unknown");
  say($("summary"), "The state of the cluster is unknown.");
  const since = latest ? ` since ${new Date(arrived.wall).toLocaleTimeString()}` : "";
  const cause = failure === null ? ["the answer is overdue"] : failure === GONE ? advice(GONE) : [failure];
  say($("connection"), `No update${since}: `, ...cause, ". Retrying.");
  say($("age"), latest && `What is shown below is ${lasting(age)} old.`);
  // The page of a node is unavailable while the node is down, so it links to the pages of the other nodes. `unanimo page` queries all
  // nodes itself, and needs no links.
  const addresses = IS_AT_NODE ? latest?.status.nodes.map(node => node.address) ?? [] : [];
  show($("others"), addresses.filter(address => address !== location.host), address => address,
    () => make("li", {}, make("a")), (child, address) => {
      child.firstChild.href = `${location.protocol}//${address}${location.pathname}`;
      say(child.firstChild, `Open this page at ${address}`);
    });
}

const IS_AT_NODE = location.pathname === "/page/";
const GONE = IS_AT_NODE ? "this node does not answer" : "`unanimo page` does not answer: start it again";
const describeFailure = error => error instanceof TypeError ? GONE : error.name === "TimeoutError" ? "the request timed out" : error.message;

async function read(path, timeout) {
  const reply = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(timeout) });
  if (!reply.ok) throw new Error((await reply.text()).trim() || `status ${reply.status}`);
  return reply.json();
}

async function refresh() {
  const begun = performance.now();
  const data = await read("data", TIMEOUT).catch(error => void (failure = describeFailure(error)));
  setTimeout(refresh, Math.max(100, INTERVAL - (performance.now() - begun)));
  if (data) {
    // First, so that data which cannot be rendered does not count as shown.
    render(data);
    [latest, arrived, failure] = [data, { steady: performance.now(), wall: Date.now() }, null];
  }
  showAge();
}

let searches = 0;

// Looks up the id or key in the address's fragment, so that a result has a link.
async function find() {
  const search = ++searches;
  let text = location.hash.slice(1);
  try { text = decodeURIComponent(text); } catch { /* A key may have a bare percent sign. */ }
  $("result").hidden = text === "";
  if (text === "") return;
  $("wanted").value = text;
  say($("result-title"), "Search for ", ["code", text]);
  say($("result-note"), "Searching.");
  showTransactions($("found"), []);
  $("result-title").focus();
  const { found, gap } = await read("find?text=" + encodeURIComponent(text), 3 * TIMEOUT)
    .catch(error => ({ found: [], gap: describeFailure(error) }));
  if (search !== searches) return;
  const none = "No retained transaction has this id or key. An interactive one is known only from its commit on.";
  say($("result-note"), gap ? `${found.length ? "Incomplete" : "Unknown"}: ${gap}.` : found.length ? "" : none,
    ` As of ${new Date().toLocaleTimeString()}.`);
  showTransactions($("found"), found);
}

$("search").addEventListener("submit", event => {
  event.preventDefault();
  const hash = "#" + encodeURIComponent($("wanted").value);
  if (location.hash === hash) find();
  else location.hash = hash;
});
addEventListener("hashchange", find);
// A link to the result that is shown changes no address.
addEventListener("click", event => event.target.closest("main a")?.hash === location.hash && find());
$("filter").addEventListener("input", () => render(latest));
for (const name of Object.keys(FIRST)) {
  const button = $(name + "-all");
  button.ariaExpanded = "false";
  button.addEventListener("click", () => {
    button.ariaExpanded = String(button.ariaExpanded !== "true");
    render(latest);
  });
}
SMALL.addEventListener("change", () => latest && render(latest));
document.addEventListener("visibilitychange", showAge);
setInterval(showAge, 100);
showAge();
refresh();
find();
