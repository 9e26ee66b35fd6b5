// The table of nodes. A large cluster also gets a square for each node, a filter, and only its first rows until asked.

import { follow, known } from "./api.js";
import { attribute, h, replace, text } from "./dom.js";
import { loadOf, megabytes, nodeMarks, nodeTitle, stateOf } from "./format.js";
import { bar, sparkline } from "./gauges.js";
import { openNodeWindow } from "./node_window.js";

const FIRST_ROWS = 12;
// Key for what.js, heading, class of the column, and the value to sort by.
const COLUMNS = [
  ["node", "node, address, version", "c-node", (row) => -row.node],
  ["load", "load, last 5 min", "c-load", (row) => row.busy],
  ["memory", "used memory", "c-memory", (row) => row.used_percent],
  ["all-cpu", "CPUs", "c-count number", (row) => row.cpus],
  ["guests", "guests", "c-count number", (row) => row.guests ?? -1],
  ["away", "away", "c-count number", (row) => row.away ?? -1],
  ["speed", "speed", "c-speed number", (row) => row.speed],
];

export function nodeTable() {
  const rows = new Map();
  const squares = new Map();
  let sorted = 0;
  let showsAll = false;
  const headers = COLUMNS.map(([what, label, kind], index) => h("th", { scope: "col", class: kind, "data-what": what }, h("button", { type: "button", onclick: () => sortBy(index) }, label)));
  const body = h("tbody");
  const map = h("div", { class: "node-map", "data-what": "map", "aria-hidden": "true" });
  const filter = h("input", { type: "search", placeholder: "name, number or state", "aria-label": "Filter the nodes", oninput: () => show() });
  const position = h("span", { class: "soft" });
  const more = h("button", { type: "button", onclick: () => ((showsAll = !showsAll), show()) });
  const foot = h("div", { class: "card-foot" }, position, more);

  function sortBy(index) {
    sorted = index;
    headers.forEach((header, column) => attribute(header, "aria-sort", column !== index ? null : index ? "descending" : "ascending"));
    show();
  }

  function show() {
    const cluster = known("cluster");
    if (!cluster?.all) return;
    const isLarge = cluster.nodes.length > FIRST_ROWS;
    const matching = cluster.nodes.filter((row) => !isLarge || matches(row, filter.value.trim().toLowerCase()));
    const value = COLUMNS[sorted][3];
    // Rows must not change places under the pointer.
    const isHeld = body.matches(":hover") || body.contains(document.activeElement);
    const places = [...body.children].map((element) => Number(element.dataset.node));
    const place = (row) => (places.indexOf(row.node) + 1 || Infinity);
    matching.sort((one, other) => (isHeld && sorted && place(one) - place(other)) || value(other) - value(one));
    const shown = showsAll ? matching : matching.slice(0, FIRST_ROWS);
    const ownVersion = cluster.nodes.find((row) => row.node === cluster.own_node)?.version;
    arrange(body, rows, shown, makeRow, (row, parts) => fillRow(row, parts, ownVersion));
    arrange(map, squares, isLarge ? cluster.nodes : [], makeSquare, fillSquare);
    map.hidden = filter.hidden = foot.hidden = !isLarge;
    more.hidden = matching.length <= FIRST_ROWS;
    text(more, showsAll ? "Show fewer" : "Show all");
    text(position, `${shown.length} of ${cluster.nodes.length} nodes`);
  }

  for (const topic of ["cluster", "loads"]) follow(topic, show);
  return h(
    "section",
    { class: "card node-list" },
    h("div", { class: "card-head" }, h("h2", {}, "Nodes"), filter, h("button", { type: "button", "data-what": "all-nodes", onclick: () => openNodeWindow("all") }, "Settings of all nodes")),
    map,
    h("div", { class: "scroll" }, h("table", { class: "nodes" }, h("thead", {}, h("tr", {}, headers)), body)),
    foot,
  );
}

// Make the children of `parent` those of `nodes`, in their order. `made` keeps each node's parts between calls.
function arrange(parent, made, nodes, make, fill) {
  const wanted = new Set(nodes.map((row) => row.node));
  for (const [node, parts] of made) {
    if (wanted.has(node)) continue;
    parts.element.remove();
    made.delete(node);
  }
  nodes.forEach((row, index) => {
    if (!made.has(row.node)) made.set(row.node, make(row.node));
    const parts = made.get(row.node);
    fill(row, parts);
    if (parent.children[index] !== parts.element) parent.insertBefore(parts.element, parent.children[index] ?? null);
  });
}

function matches(row, wanted) {
  return String(row.node) === wanted || [row.name, row.address, row.version, stateOf(row), ...nodeMarks(row)].some((word) => word.toLowerCase().includes(wanted));
}

function makeRow(node) {
  const parts = {
    badge: h("span", { class: "badge" }),
    button: h("button", { type: "button", class: "name", onclick: () => openNodeWindow(node) }),
    address: h("span"),
    version: h("span"),
    chips: h("div", { class: "chips" }),
    graph: sparkline(`Load of node ${node} in the last five minutes`),
    load: h("span", { class: "number" }),
    used: bar(`Used memory of node ${node}`, "memory"),
    memory: h("span", { class: "soft" }),
    counts: [h("span"), h("span"), h("span"), h("span")],
  };
  const contents = [
    [h("div", { class: "node-cell" }, parts.badge, parts.button, parts.chips), h("div", { class: "node-facts" }, parts.address, parts.version)],
    h("div", { class: "load-cell" }, parts.graph.element, parts.load),
    h("div", { class: "memory-cell" }, parts.used.element, parts.memory),
    ...parts.counts,
  ];
  const cells = COLUMNS.map(([what, label, kind], index) => h("td", { class: kind, "data-what": what, "data-label": index ? label : null }, contents[index]));
  return { ...parts, element: h("tr", { "data-node": String(node) }, cells) };
}

function fillRow(row, parts, ownVersion) {
  const loads = known("loads");
  const marks = nodeMarks(row);
  attribute(parts.badge, "data-state", stateOf(row));
  text(parts.badge, `${row.node} ${stateOf(row)}`);
  text(parts.button, row.name || row.address);
  attribute(parts.button, "title", row.name || null);
  text(parts.address, row.address);
  text(parts.version, row.version);
  parts.version.classList.toggle("differs", Boolean(row.up && row.version && ownVersion) && row.version !== ownVersion);
  attribute(parts.button, "aria-label", `Node ${row.node}, ${row.name || row.address}: settings`);
  if (parts.marks !== marks.join()) replace(parts.chips, marks.map((mark) => h("span", { class: "chip" }, mark)));
  parts.marks = marks.join();
  parts.element.classList.toggle("lost", !row.up);
  parts.graph.set(loads?.nodes[row.node] ?? [], loads?.steps);
  text(parts.load, loadOf(row));
  parts.used.set(row.used_percent, row.used_percent > 90);
  text(parts.memory, `${row.used_percent}% of ${megabytes(row.total_bytes)}`);
  [row.up ? row.cpus : null, row.guests, row.away, row.up ? row.speed : null].forEach((count, index) => text(parts.counts[index], count ?? "–"));
}

// The squares repeat the table for the eye and the mouse; the keyboard has the filter.
function makeSquare(node) {
  return { element: h("span", { onclick: () => openNodeWindow(node) }) };
}

function fillSquare(row, { element }) {
  const takesNone = row.stopped || row.flags.includes("block") || row.problems.length > 0;
  attribute(element, "data-state", !row.up ? stateOf(row) : takesNone ? "closed" : "up");
  attribute(element, "title", [`${nodeTitle(row)}: ${row.up ? `load ${loadOf(row)}` : stateOf(row)}`, ...nodeMarks(row)].join(", "));
  element.style.setProperty("--load", `${row.load_percent}%`);
}
