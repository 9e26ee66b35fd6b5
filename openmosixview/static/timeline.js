// The timeline: which job has run on which node, and when. It stands still at the last job while none runs.

import { follow, known } from "./api.js";
import { attribute, h, replace, text } from "./dom.js";
import { counted, moment, roughly, stateOf } from "./format.js";
import { startShell } from "./shell.js";
import { Lanes } from "./timeline_lanes.js";
import { HOW, clock, fetchStays, labelOf, seconds } from "./timeline_stays.js";

const PERIOD_MS = 1000;
const FRAME_MS = matchMedia("(prefers-reduced-motion: reduce)").matches ? PERIOD_MS : 66;
const LAG_S = 1.5; // by then the end of a job is known, so that no bar is drawn too long at first
// The time shown, its label, and the step of the grid.
const SPANS = [[5, "5 s", 1], [20, "20 s", 5], [60, "1 min", 15], [300, "5 min", 60]];
const IDLE_NODES_SHOWN = 12;
const LONGEST_SHOWN = 8;
const COLUMNS = [["file", "file"], ["program", "less"], ["user", "less"], ["home", "less"], ["ran on", ""], ["began", "less"], ["time", "number time"], ["CPU time", "number less"]];

let [span, , step] = SPANS[innerWidth < 600 ? 0 : 1];
let stays = [];
let lastEnd = 0; // Infinity while a job runs
let heldAt = null; // the right edge while the picture is paused
let chosen = null;
const rows = new Map();

const summary = h("span", { class: "soft" });
const banner = h("div", { class: "banner", role: "status", hidden: true });
const spans = SPANS.map(([value, label, grid]) => h("button", { type: "button", onclick: () => (([span, step] = [value, grid]), show(true)) }, label));
const earlier = h("button", { type: "button", onclick: () => hold(rightEdge() - span / 2) }, "Earlier");
const later = h("button", { type: "button", onclick: () => hold(rightEdge() + span / 2) }, "Later");
const pause = h("button", { type: "button", class: "pause", onclick: () => hold(heldAt === null ? rightEdge() : null) });
const search = h("input", { type: "search", placeholder: "file, program or user", "aria-label": "Find jobs by file, program or user", oninput: () => show() });
const axis = h("div", { class: "ticks" });
const nodeList = h("div");
const tip = h("div", { class: "tip", hidden: true });
const legend = h("div", { class: "legend" }, Object.entries(HOW).map(([how, words]) => h("span", {}, h("i", { "data-how": how }), words)));
const picture = h(
  "section",
  { class: "card timeline", "data-what": "timeline", hidden: true },
  h("div", { class: "filters" }, h("span", { class: "pair", role: "group", "aria-label": "Time shown" }, spans), h("span", { class: "row" }, earlier, later, pause), search),
  h("div", { class: "lanes axis", "aria-hidden": "true" }, h("span"), axis),
  nodeList,
  h("div", { class: "card-foot" }, legend),
);
const longestRows = h("tbody");
const longest = h(
  "section",
  { class: "card longest", "data-what": "longest", hidden: true },
  h("div", { class: "card-head" }, h("h2", {}, "Longest jobs in the picture")),
  h("table", {}, h("thead", {}, h("tr", {}, COLUMNS.map(([label, kind]) => h("th", { scope: "col", class: kind }, label)))), longestRows),
);
const empty = h("div", { class: "card empty" }, h("strong", {}, "Asking the daemon…"));
replace(document.getElementById("page"), h("div", { class: "page-head cluster-head" }, h("h1", {}, "Timeline"), summary), banner, empty, picture, longest, tip);

const liveEdge = () => Math.min(clock() - LAG_S, lastEnd + span / 50);
const rightEdge = () => heldAt ?? liveEdge();
const lengthOf = (stay) => Math.max(0, Math.min(stay.ended, clock()) - stay.began);
const placeOf = (stay) => (stay.node === stay.home ? `node ${stay.node}, ${HOW[stay.how]}` : `node ${stay.node}, from node ${stay.home}`);

function isWanted(stay) {
  const words = search.value.trim().toLowerCase();
  return !words || [stay.file, stay.program, stay.user].some((one) => one.toLowerCase().includes(words));
}

function hold(edge) {
  heldAt = edge === null ? null : Math.min(edge, liveEdge());
  show(true);
}

function show(mayShrink = false) {
  const end = rightEdge();
  const visible = stays.filter((stay) => stay.ended > end - span && stay.began < end && isWanted(stay));
  const running = stays.filter((stay) => stay.ended === Infinity).length;
  const away = visible.filter((stay) => stay.node !== stay.home).length;
  const state = running ? `${running} running` : `the last ended ${roughly(Math.max(0, clock() - lastEnd))} ago`;
  text(summary, stays.length ? `${counted(visible.length, "job")} shown, ${away.toLocaleString("en")} away from home · ${state}` : "");
  spans.forEach((button, index) => attribute(button, "aria-pressed", String(SPANS[index][0] === span)));
  text(pause, heldAt === null ? "Pause" : "Follow");
  earlier.disabled = !(stays[0]?.began < end - span);
  later.disabled = heldAt === null || heldAt >= liveEdge();
  showNodes(visible, end, mayShrink);
  showLongest(visible);
  draw();
}

function showNodes(visible, end, mayShrink) {
  const { nodes } = known("cluster");
  const used = new Set(stays.map((stay) => stay.node));
  const shown = nodes.filter((node) => used.has(node.node) || (node.up && nodes.length <= IDLE_NODES_SHOWN));
  if (shown.map((node) => node.node).join() !== [...rows.keys()].join()) {
    rows.clear();
    replace(nodeList, shown.map(({ node }) => rows.set(node, makeRow(node)).get(node).element));
  }
  for (const node of shown) {
    const row = rows.get(node.node);
    const jobs = `${counted(visible.filter((stay) => stay.node === node.node).length, "job")} shown`;
    attribute(row.badge, "data-state", stateOf(node));
    text(row.badge, `${node.node} ${stateOf(node)}`);
    text(row.name, node.name || node.address);
    text(row.about, node.up ? `${jobs} · ${counted(node.cpus, "CPU")}` : jobs);
    attribute(row.lanes.canvas, "aria-label", `${jobs} on node ${node.node}`);
    row.lanes.arrange(stays.filter((stay) => stay.node === node.node), end - span, heldAt ?? Infinity, mayShrink);
  }
}

function makeRow(node) {
  const row = { badge: h("span", { class: "badge" }), name: h("strong"), about: h("span", { class: "soft" }), lanes: new Lanes() };
  for (const kind of ["pointermove", "pointerdown"]) row.lanes.canvas.addEventListener(kind, (event) => choose(row.lanes.stayAt(event), event));
  row.lanes.canvas.addEventListener("pointerleave", (event) => event.pointerType === "mouse" && choose());
  return { ...row, element: h("div", { class: "lanes", "data-node": node }, h("div", { class: "whose" }, row.badge, row.name, row.about), row.lanes.canvas) };
}

function showLongest(visible) {
  const shown = visible.sort((one, other) => lengthOf(other) - lengthOf(one)).slice(0, LONGEST_SHOWN);
  longest.hidden = !shown.length;
  while (longestRows.children.length > shown.length) longestRows.lastChild.remove();
  while (longestRows.children.length < shown.length) longestRows.append(h("tr", {}, COLUMNS.map(([, kind]) => h("td", { class: kind }))));
  shown.forEach((stay, index) => {
    const time = `${seconds(lengthOf(stay))}${stay.ended === Infinity ? " so far" : ""}`;
    const values = [stay.file || "–", stay.program, stay.user, `node ${stay.home}`, `node ${stay.node}`, moment(stay.began, false), time, stay.cpu_s === null ? "–" : seconds(stay.cpu_s)];
    values.forEach((value, column) => text(longestRows.children[index].children[column], value));
  });
}

// Mark a stay, and describe it beside the pointer.
function choose(stay, pointer) {
  chosen = stay?.key;
  tip.hidden = !stay;
  if (stay) {
    const time = `${stay.ended === Infinity ? "running for " : ""}${seconds(lengthOf(stay))}${stay.cpu_s === null ? "" : `, ${seconds(stay.cpu_s)} of CPU time`}`;
    replace(tip, h("code", {}, stay.file || labelOf(stay)), [`${stay.program}, PID ${stay.pid} of ${stay.user}`, `on ${placeOf(stay)}`, time].map((line) => h("span", { class: "soft" }, line)));
    tip.style.left = `${Math.max(8, Math.min(pointer.clientX + 12, document.documentElement.clientWidth - tip.offsetWidth - 8))}px`;
    tip.style.top = `${pointer.clientY + (pointer.clientY + tip.offsetHeight + 60 > innerHeight ? -tip.offsetHeight - 14 : 18)}px`;
  }
  draw();
}

function draw() {
  const end = rightEdge();
  const start = end - span;
  const first = Math.ceil(start / step) * step;
  const ticks = Array.from({ length: span / step }, (_, index) => first + index * step);
  while (axis.children.length !== ticks.length) axis.children.length < ticks.length ? axis.append(h("span")) : axis.lastChild.remove();
  ticks.forEach((time, index) => {
    text(axis.children[index], moment(time, false));
    axis.children[index].style.left = `${(100 * (time - start)) / span}%`;
  });
  for (const { lanes } of rows.values()) lanes.draw(start, end, ticks, (stay) => (stay.key === chosen ? "chosen" : isWanted(stay) ? "plain" : "faint"));
}

async function refresh() {
  const cluster = known("cluster");
  const { stays: found, gaps } = cluster.state === "ok" ? await fetchStays() : { stays, gaps: [cluster.message] };
  const wasIdle = lastEnd < clock() - span;
  stays = found;
  lastEnd = stays.reduce((last, stay) => Math.max(last, stay.ended), 0);
  banner.hidden = !gaps.length;
  text(banner, gaps.join(" "));
  picture.hidden = !stays.length;
  empty.hidden = stays.length > 0;
  if (!stays.length) replace(empty, h("strong", {}, "No jobs yet"), h("p", {}, "Start a build, such as ", h("code", {}, "make -j$(mosctl nproc)"), ". Each run of the compiler appears here, on the node where it runs, and so does every job that moves."));
  show(wasIdle);
}

async function loop() {
  if (!document.hidden) await refresh();
  setTimeout(loop, PERIOD_MS);
}

setInterval(() => !document.hidden && heldAt === null && lastEnd + span / 50 > clock() - LAG_S && draw(), FRAME_MS);
for (const kind of ["resize", "beforeprint", "afterprint"]) addEventListener(kind, draw);
addEventListener("scroll", () => choose());
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
const stopWaiting = follow("cluster", () => (stopWaiting(), loop()));
startShell();
