// openmosixprocs: the processes of a node or of all, sorted, filtered, in pages of two hundred.

import { follow, get, hostName, known } from "./api.js";
import { attribute, h, replace, text } from "./dom.js";
import { bytes, duration, needsConsent, nodeTitle, roughly } from "./format.js";
import { openGuestsWindow } from "./guests_window.js";
import { openProcessWindow } from "./process_window.js";
import { startShell } from "./shell.js";

const PERIOD_MS = 2000;
const COLUMNS = [
  ["pid", "pid", "number", ""],
  ["home", "home", "place", "less home"],
  ["node", "runs on", "place", ""],
  ["user", "user", "", ""],
  ["state", "stat", "", "less"],
  ["cpu", "CPU %", "number", ""],
  ["memory", "memory", "number", "less"],
  ["time", "time", "number", "less"],
  ["nice", "nice", "number", "less"],
  ["nmigs", "migrations", "number", "less"],
  ["command", "command", "", ""],
];

const query = new URLSearchParams(location.search);
// The filters and the order are kept in the page's address, unless they have these values.
const DEFAULTS = { home: "", sort: "cpu", down: true, user: "", text: "", node: "", reasons: false, everything: false };
const wanted = { ...DEFAULTS, offset: 0 };
for (const [name, usual] of Object.entries(DEFAULTS)) {
  if (query.has(name)) wanted[name] = typeof usual === "boolean" ? query.get(name) === "true" : query.get(name);
}
const page = document.getElementById("page");
const summary = h("span", { class: "soft" });
const banner = h("div", { class: "banner", role: "alert", hidden: true });
const homes = h("select", { "aria-label": "Processes of" });
const users = h("select", { "aria-label": "User" }, h("option", { value: "" }, "everybody"));
const places = h("select", { "aria-label": "Where" });
const search = h("input", { type: "search", placeholder: "command or pid", "aria-label": "Filter by command or pid", value: wanted.text });
const reasons = h("input", { type: "checkbox", checked: wanted.reasons });
const everything = h("input", { type: "checkbox", checked: wanted.everything });
const pause = h("input", { type: "checkbox" });
const headers = COLUMNS.map(([key, label, kind, less]) =>
  h("th", { scope: "col", class: `${kind} ${less}` }, h("button", { type: "button", onclick: () => sortBy(key) }, label)),
);
const body = h("tbody");
const table = h("table", { class: "processes" }, h("thead", {}, h("tr", {}, headers)), body);
const empty = h("div", { class: "empty" }, h("strong", {}, "Reading the processes…"));
const position = h("span", { class: "soft" });
const back = h("button", { type: "button", onclick: () => turn(-1) }, "Previous");
const forth = h("button", { type: "button", onclick: () => turn(1) }, "Next");

replace(
  page,
  h("div", { class: "page-head" }, h("h1", {}, "Processes"), summary, h("button", { type: "button", onclick: openGuestsWindow }, "Guests of all nodes")),
  banner,
  h(
    "div",
    { class: "card" },
    h(
      "div",
      { class: "filters" },
      h("label", {}, "Of", homes),
      h("label", {}, "User", users),
      h("label", {}, "Where", places),
      search,
      h("label", { "data-what": "everything" }, everything, "Show idle and helpers"),
      h("label", {}, reasons, "Say what cannot move"),
      h("label", {}, pause, "Hold still"),
      h("span", { class: "pager" }, back, position, forth),
    ),
    h("div", { class: "scroll" }, table),
    empty,
  ),
);

const rows = new Map();
const nameOf = (row) => `${row.home}.${row.pid}.${row.start}`;
let total = 0;
let perPage = 200;

function makeRow(row) {
  const open = h("button", { type: "button", class: "link", "data-what": "process" }, String(row.pid));
  const cells = COLUMNS.map(([, , kind, less]) => h("td", { class: `${kind} ${less}` }));
  const element = h("tr", {}, cells);
  const made = { element, cells, open, row };
  open.addEventListener("click", () => openProcessWindow(made.row));
  element.addEventListener("dblclick", () => openProcessWindow(made.row));
  cells[0].append(open);
  cells.at(-1).classList.add("command");
  return made;
}

const placeName = (number) => `${number} ${hostName(number)}`.trim();

const recovery = (row) => (row.repeat_s !== null ? `recovery repeats ${roughly(row.repeat_s)}` : needsConsent(row) ? "recoverable on request" : row.why_lost && "not recoverable");

function fill(made, row) {
  made.row = row;
  const [, home, node, user, state, cpu, memory, time, nice, nmigs, command] = made.cells;
  text(home, row.home ? placeName(row.home) : "");
  text(node, row.node ? placeName(row.node) : row.guest || row.jail_of ? "here" : "home");
  node.title = row.node ? `It runs on node ${row.node}.` : row.jail_of ? `Its home is node ${row.jail_of}.` : "It is at home.";
  text(user, row.user);
  text(state, row.state);
  text(cpu, Math.round(row.cpu_percent));
  text(memory, bytes(row.rss_bytes));
  text(time, duration(row.time_s));
  text(nice, row.nice);
  text(nmigs, row.nmigs);
  const marks = [row.guest ? `guest of node ${row.guest}` : row.jail_of ? `part of a guest of node ${row.jail_of}` : "", row.waiting ? `waiting for node ${row.node}` : row.node ? "migrated" : "", recovery(row), row.lock ? "locked" : "", row.cantmove ? `cannot move: ${row.cantmove}` : ""].filter(Boolean);
  const key = `${row.command}\n${marks.join("\n")}`;
  if (made.key !== key) {
    made.key = key;
    replace(command, marks.map((mark) => [h("span", { class: mark === "migrated" ? "chip" : mark.startsWith("waiting") ? "chip bad" : "chip plain" }, mark), " "]), new Text(row.command));
    command.title = row.command;
  }
}

// A text search also covers idle processes and helpers.
const isActiveOnly = () => !wanted.everything && !wanted.text;

async function refresh() {
  const path = new URLSearchParams({ home: wanted.home || "0", sort: wanted.sort, down: wanted.down ? "1" : "0", user: wanted.user, text: wanted.text, node: wanted.node, offset: wanted.offset, reasons: wanted.reasons ? "1" : "", active: isActiveOnly() ? "1" : "" });
  let answer;
  try {
    answer = await get(`/api/processes?${path}`);
  } catch (refusal) {
    banner.hidden = false;
    text(banner, refusal.message);
    return;
  }
  const failures = Object.entries(answer.failures);
  banner.hidden = !failures.length;
  text(banner, failures.map(([node, why]) => (node === "0" ? `Where processes run is not known: ${why}` : `Node ${node}: ${why}`)).join(" "));
  total = answer.listed;
  perPage = answer.page;
  wanted.offset = Math.min(wanted.offset, Math.floor(Math.max(0, total - 1) / perPage) * perPage);
  show(answer);
}

// While the pointer or the keyboard focus is in the table, keep the row order unless the set of rows changes.
function show(answer) {
  const isPointed = body.matches(":hover") || body.contains(document.activeElement);
  const staysSorted = isPointed && answer.rows.length === rows.size && answer.rows.every((row) => rows.has(nameOf(row)));
  const seen = new Set();
  answer.rows.forEach((row, index) => {
    const key = nameOf(row);
    seen.add(key);
    if (!rows.has(key)) rows.set(key, makeRow(row));
    const made = rows.get(key);
    fill(made, row);
    if (!staysSorted && body.children[index] !== made.element) body.insertBefore(made.element, body.children[index] ?? null);
  });
  for (const [key, made] of rows) {
    if (!seen.has(key)) {
      made.element.remove();
      rows.delete(key);
    }
  }
  empty.hidden = answer.rows.length > 0;
  if (!empty.hidden) {
    const isFiltered = wanted.user || wanted.text || wanted.node;
    const hidden = isActiveOnly() ? "Idle processes and openMosix's helpers are hidden. " : "";
    const words = hidden + (isFiltered ? "Change the filters above to see others." : banner.hidden ? "" : "The reason is above.");
    replace(empty, h("strong", {}, isFiltered ? "No process matches" : "No processes to show"), h("p", {}, words));
  }
  table.classList.toggle("of-all", wanted.home === "all");
  const whose = wanted.home === "all" ? "all nodes" : wanted.home ? `node ${wanted.home}` : "this node";
  text(summary, `${answer.all} processes of ${whose} · ${answer.away} away`);
  const last = Math.min(total, wanted.offset + perPage);
  const more = answer.total > total ? `, the first of ${answer.total}: filter to see others` : "";
  text(position, total > perPage ? `${wanted.offset + 1}–${last} of ${total}${more}` : `${total} shown`);
  back.hidden = forth.hidden = total <= perPage;
  back.disabled = wanted.offset === 0;
  forth.disabled = last >= total;
  fillUsers(answer.users);
}

function fillUsers(names) {
  const key = names.join("\n");
  if (users.dataset.key === key) return;
  users.dataset.key = key;
  const all = wanted.user && !names.includes(wanted.user) ? [...names, wanted.user] : names;
  replace(users, h("option", { value: "" }, "everybody"), all.map((name) => h("option", { value: name }, name)));
  users.value = wanted.user;
}

function fillPlaces(cluster) {
  const nodes = cluster.nodes.map((row) => [String(row.node), nodeTitle(row)]);
  const key = `${nodes.join(" ")}/${cluster.own_node}`;
  if (places.dataset.key === key && places.firstChild) return;
  places.dataset.key = key;
  const options = (pairs) => pairs.map(([value, label]) => h("option", { value }, label));
  const others = nodes.filter(([node]) => node !== String(cluster.own_node));
  replace(homes, options([["", "this node"], ["all", "all nodes"], ...others]));
  if (wanted.home === String(cluster.own_node)) wanted.home = "";
  homes.value = wanted.home;
  replace(places, options([["", "anywhere"], ["0", "at home"], ["-1", "away from home"], ...nodes]));
  places.value = wanted.node;
  for (const made of rows.values()) fill(made, made.row);
}

function sortBy(key) {
  if (wanted.sort === key) wanted.down = !wanted.down;
  else Object.assign(wanted, { sort: key, down: !["pid", "user", "command"].includes(key) });
  change({});
}

function turn(pages) {
  change({ offset: Math.max(0, wanted.offset + pages * perPage) });
  page.scrollIntoView();
}

function change(values) {
  Object.assign(wanted, values.offset === undefined ? { offset: 0 } : {}, values);
  COLUMNS.forEach(([key], index) => attribute(headers[index], "aria-sort", key === wanted.sort ? (wanted.down ? "descending" : "ascending") : null));
  const changed = new URLSearchParams(Object.keys(DEFAULTS).filter((name) => wanted[name] !== DEFAULTS[name]).map((name) => [name, wanted[name]]));
  history.replaceState(null, "", `?${changed}`);
  refresh();
}

homes.addEventListener("change", () => change({ home: homes.value }));
users.addEventListener("change", () => change({ user: users.value }));
places.addEventListener("change", () => change({ node: places.value }));
search.addEventListener("input", () => change({ text: search.value.trim() }));
everything.addEventListener("change", () => change({ everything: everything.checked }));
reasons.addEventListener("change", () => change({ reasons: reasons.checked }));

// Schedule the next refresh only after the previous answer, so that requests do not pile up on a slow node. With ten
// thousand processes a refresh costs the node a second, so slow answers also lengthen the interval.
async function loop() {
  const began = performance.now();
  if (!pause.checked && !document.hidden) await refresh();
  setTimeout(loop, Math.max(PERIOD_MS, 4 * (performance.now() - began)));
}

fillPlaces(known("cluster") ?? { nodes: [], own_node: 0 });
follow("cluster", fillPlaces);
follow("moves", (moves) => moves.some((move) => move.state !== "running") && !pause.checked && refresh());
startShell();
change({});
setTimeout(loop, PERIOD_MS);
