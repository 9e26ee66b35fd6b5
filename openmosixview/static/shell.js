// The parts shared by all pages: navigation bar with menus, migrations in progress, and status bar.

import { GONE, connect, disconnect, follow, get, known, post } from "./api.js";
import { attribute, h, icon, replace, text } from "./dom.js";
import { bytes, moment } from "./format.js";
import { menuBar } from "./menus.js";
import { openRunWindow } from "./run_window.js";
import { save, settings } from "./settings.js";
import { askWhat } from "./what.js";
import { confirmed, facts, openWindow } from "./window.js";

// Path, label, icon, and the key of its help text in what.js.
const PAGES = [
  ["/", "Cluster", "nodes", "cluster"],
  ["/processes", "Processes", "list", "procs"],
  ["/timeline", "Timeline", "bars", "timeline"],
  ["/migmon", "Migration monitor", "picture", "migmon"],
  ["/analyzer", "Analyzer", "chart", "analyzer"],
  ["/history", "History", "clock", "history"],
  ["/help", "Help", "help", "help"],
];

const said = h("span", { class: "said" }, "Ready");
const who = h("span", { class: "soft" });
const lamp = h("span", { class: "lamp", "data-state": "off" }, "Collector off");
const moves = h("section", { class: "moves", "aria-label": "Migrations", "data-what": "moves", "aria-live": "polite" });

export function say(words, ok = true) {
  text(said, words);
  attribute(said, "data-ok", ok);
}

// Run a user action and show any error in the status bar. Returns true on success.
export async function attempt(order) {
  try {
    await order();
    return true;
  } catch (refusal) {
    say(refusal.message, false);
    return false;
  }
}

export function startShell() {
  const bar = document.getElementById("status");
  bar.dataset.what = "status";
  bar.append(said, who);
  bar.hidden = !settings.statusbar;
  document.body.append(moves);
  document.getElementById("shell").append(
    h("a", { class: "brand", href: "/" }, h("img", { src: "/static/icon.svg", alt: "" }), "openMosixview"),
    h("nav", { class: "row", "aria-label": "Pages" }, PAGES.map(tab)),
    h(
      "div",
      { class: "row actions" },
      h("button", { type: "button", class: "tool", "data-what": "run", onclick: openRunWindow }, icon("run"), "Run"),
      menuBar(MENUS),
    ),
  );
  follow("said", (news) => news.at > startedAt && say(news.text, news.ok));
  follow("collector", (news) => {
    text(lamp, news.is_roots_on ? "Root's collector on" : { on: "Collector on", late: "Collector late", off: "Collector off" }[news.state]);
    attribute(lamp, "data-state", news.is_roots_on ? "on" : news.state);
    lamp.title = news.message;
  });
  follow("user", (user) => text(who, user.is_admin ? `${user.name}, administrator` : user.name));
  follow("moves", showMoves);
  follow("cluster", () => {}); // for the host names
  follow("connection", (news) => {
    if (news.state !== "open") say(news.message, false);
    else if (said.textContent === GONE.message) say("Ready");
  });
  connect();
}

const startedAt = Date.now() / 1000 - 5;

function tab([path, name, picture, what]) {
  const current = location.pathname === path ? "page" : null;
  return h("a", { class: "button tab", href: path, "data-what": what, "aria-current": current }, icon(picture), name);
}

const MENUS = [
  {
    name: "Collector",
    label: lamp,
    what: "collector",
    items: () => {
      const state = known("collector")?.state ?? "off";
      const off = state === "off" ? "Your collector is off." : "";
      return [
        { name: "Start", why: state === "off" ? "" : "It is on.", act: () => collector("start") },
        { name: "Stop", why: off, act: () => collector("stop") },
        { name: "Checkpoint", why: off, act: () => collector("checkpoint") },
        { name: "Save history", act: () => collector("save") },
      ];
    },
  },
  {
    name: "More",
    label: [icon("settings"), "More"],
    what: "more",
    items: () => [
      { name: "Status bar", checked: settings.statusbar, act: toggleStatusBar },
      { name: "Use ssh", checked: settings.ssh, act: () => change({ ssh: !settings.ssh }) },
      { name: "User for ssh…", act: openSettings },
      { name: "Save settings", what: "save", act: saveSettings },
      null,
      { name: "What is this?", what: "what", act: askWhat },
      { name: "About", act: about },
      { name: "Exit", act: leave },
    ],
  },
];

function change(values) {
  Object.assign(settings, values);
  dispatchEvent(new CustomEvent("settings"));
  say(settings.ssh ? `Commands for other nodes use ssh as ${settings.user}; not saved yet` : "Commands for other nodes do without ssh; not saved yet");
}

function saveSettings() {
  save();
  say("Configuration saved in this browser");
}

function toggleStatusBar() {
  settings.statusbar = !settings.statusbar;
  document.getElementById("status").hidden = !settings.statusbar;
}

function openSettings() {
  const made = openWindow("User for ssh", { small: true });
  const user = h("input", { type: "text", value: settings.user, maxlength: "64", spellcheck: "false", autocomplete: "off" });
  made.body.append(h("label", { class: "field" }, h("span", {}, "Commands for other nodes begin with ssh, as this user"), user));
  made.foot.hidden = false;
  made.foot.append(
    h("button", { type: "button", onclick: () => made.close() }, "Cancel"),
    h("button", { type: "button", class: "main", onclick: () => (change({ user: user.value.trim() || "root" }), made.close()) }, "Use"),
  );
  user.focus();
}

const collector = (order) => attempt(() => post("/api/collector", { order }));

async function leave() {
  const words = "This ends openmosixview for every browser, and the programs that were started with Run. Other jobs keep running.";
  if (!(await confirmed("End the view", words, "End the view", true)) || !(await attempt(() => post("/api/exit", {})))) return;
  disconnect();
  replace(document.body, h("main", { class: "notice" }, h("h1", {}, "The view has ended"), h("p", {}, "Run openmosixview to start it again.")));
}

async function about() {
  const made = openWindow("About openMosixview", { small: true });
  try {
    const body = await get("/api/about");
    const daemon = body.daemon;
    made.body.append(
      h("p", {}, "openMosix in user space: processes of a Linux cluster move to where there is room for them."),
      facts([
        ["View", body.version],
        ["Runs on", body.host],
        ["As user", body.user],
        ["Daemon", daemon ? daemon.version : body.error],
        ["Node", daemon ? String(daemon.node || "none yet") : "unknown"],
        ["Cluster key", daemon?.key_fingerprint ?? "unknown"],
      ]),
      h("p", { class: "soft" }, "After openMosixview by Matthias Rechenburg. Free software: GPL, version 2 or later."),
    );
  } catch (refusal) {
    made.body.append(h("p", {}, refusal.message));
  }
}

const shown = new Map();
const dismissed = new Set();

function showMoves(list) {
  const now = Date.now();
  for (const move of list) {
    if (dismissed.has(move.id)) continue;
    if (!shown.has(move.id)) {
      // Do not show moves that ended before this page was opened.
      if (move.state !== "running") {
        dismissed.add(move.id);
        continue;
      }
      const card = h("div", { class: "move" }, h("strong"), h("span"), h("progress"));
      shown.set(move.id, card);
      moves.append(card);
    }
    const card = shown.get(move.id);
    const where = move.to === "home" ? "home" : move.to === "balance" ? "where it is best" : `to node ${move.to}`;
    attribute(card, "data-state", move.state);
    const whose = move.home && move.home !== known("cluster")?.own_node ? ` of node ${move.home}` : "";
    text(card.children[0], `${move.pid}${whose} ${move.command ? `(${move.command.slice(0, 40)}) ` : ""}${where}`);
    text(card.children[1], move.state === "running" ? `${move.phase}${move.bytes ? `, ${bytes(move.bytes)}` : ""}` : move.message);
    if (move.state !== "running" && !dismissed.has(move.id)) {
      dismissed.add(move.id);
      card.children[2].hidden = true;
      card.title = moment(now / 1000, false);
      setTimeout(() => {
        card.remove();
        shown.delete(move.id);
      }, move.state === "done" ? 5000 : 15000);
    }
  }
}
