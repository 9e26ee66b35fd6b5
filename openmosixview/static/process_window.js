// The window for one process: its details, where it runs, why it cannot move, and actions on it.

import { follow, get, known, post } from "./api.js";
import { attribute, h, replace, text, textWithCode } from "./dom.js";
import { bytes, duration, loadOf, nodeTitle } from "./format.js";
import { attempt } from "./shell.js";
import { confirmed, facts, forbid, openWindow } from "./window.js";

const POLL_MS = 1500;
const NODE_BUTTONS = 9; // with more nodes, a list takes their place
const SIGNALS = [
  ["SIGTERM", "Terminate", true],
  ["SIGKILL", "Kill", true],
  ["SIGSTOP", "Stop (SIGSTOP)", false],
  ["SIGCONT", "Continue (SIGCONT)", false],
];

export function openProcessWindow(row) {
  const { pid, start, home: origin } = row;
  const isOwn = !origin || origin === known("cluster")?.own_node;
  const made = openWindow(isOwn ? `Process ${pid}` : `Process ${pid} of node ${origin}`, {
    onclose: () => {
      unfollow.forEach((stop) => stop());
      clearTimeout(timer);
    },
  });
  const controls = [];
  const problem = h("div", { class: "banner", role: "status", hidden: true });
  const command = h("code", {});
  const about = h("div");
  const moving = h("div", { class: "banner", role: "status", hidden: true });
  const nodes = h("div", { class: "row", role: "group", "aria-label": "Nodes" });
  const reasons = h("p");
  const waitingWords = h("div");
  const waiting = h("div", { class: "banner bad", role: "status", hidden: true }, waitingWords);
  const explain = h("div", { class: "explain" });
  const figures = h("div", { class: "explain soft" });
  const moreFigures = h("details", { hidden: true }, h("summary", {}, "The balancer's figures"), figures);
  const whyHere = h("section", { class: "group" }, h("h3", {}, "Why it is where it is"), reasons, explain, moreFigures);
  const lock = h("button", { type: "button" }, "Lock");
  const nice = h("input", { type: "range", min: "-20", max: "19", "aria-label": "Nice value" });
  const niceNumber = h("output", { class: "number" });
  const renice = h("button", { type: "button" }, "Renice");
  let isLocked = false;
  let isNiceChanged = false;
  let why = row.why_not ?? "";
  let ended = false;
  let isWaiting = false;

  const order = (action, values) => attempt(() => post(`/api/processes/${pid}/${action}`, { start, home: origin, ...values })).then(refresh);
  const move = (to) => order("migrate", { to, command: row.name });
  const home = h("button", { type: "button", onclick: () => move("home") }, "Home");
  const best = h("button", { type: "button", onclick: () => move("balance") }, "Best node");
  lock.addEventListener("click", () => order("lock", { value: !isLocked }));
  nice.addEventListener("input", () => {
    isNiceChanged = true;
    text(niceNumber, nice.value);
  });
  renice.addEventListener("click", () => {
    isNiceChanged = false;
    order("renice", { value: Number(nice.value) });
  });
  const signals = SIGNALS.map(([name, label, asks]) =>
    h("button", { type: "button", class: asks ? "danger" : "", onclick: () => signal(name, label, asks) }, label),
  );
  controls.push(lock, nice, renice, ...signals);

  async function signal(name, label, asks) {
    if (asks && !(await confirmed(label, `Send ${name} to process ${pid} (${row.name})?`, label, true))) return;
    await order("signal", { name });
  }

  made.body.append(
    problem,
    waiting,
    moving,
    h("div", { class: "group" }, command, about),
    h("section", { class: "group" }, h("h3", {}, "Move it to"), nodes, h("div", { class: "row" }, home, best)),
    whyHere,
    h(
      "section",
      { class: "group" },
      h("h3", {}, "Settings and signals"),
      h("div", { class: "row" }, lock, h("label", { class: "nice" }, "Nice", nice, niceNumber), renice),
      h("div", { class: "row" }, signals),
    ),
  );
  text(command, row.command);

  function allow() {
    const reason = ended ? "It has ended." : why;
    const stuck = isWaiting ? "It cannot move while its host cannot be reached." : "";
    for (const control of controls) forbid(control, reason);
    for (const control of [home, best, ...nodes.children]) forbid(control, control.dataset.why || reason || stuck);
    if (why && !ended) {
      problem.hidden = false;
      text(problem, `You may look, but not touch: ${why}`);
    }
  }

  function onCluster(cluster) {
    const key = JSON.stringify(cluster.nodes.map((node) => [node.node, node.name, node.up, node.flags.includes("block")]));
    if (nodes.dataset.key !== key) {
      nodes.dataset.key = key;
      replace(nodes, cluster.nodes.length > NODE_BUTTONS ? nodeList(cluster.nodes) : cluster.nodes.map(nodeButton));
      markPlace();
      allow();
    }
    cluster.nodes.forEach(showLoad);
  }

  function showLoad(node) {
    const [label, option] = [`[data-node="${node.node}"] .soft`, `option[value="${node.node}"]`].map((selector) => nodes.querySelector(selector));
    if (label) text(label, node.up ? loadOf(node) : "down");
    if (option) text(option, `${nodeTitle(node)}, load ${loadOf(node)}`);
  }

  const whyNot = (node) => (!node.up ? "The node is down." : node.flags.includes("block") && node.node !== origin ? "It accepts no guests." : "");

  function nodeButton(node) {
    return h("button", { type: "button", "data-node": node.node, "data-why": whyNot(node), onclick: () => move(node.node) }, nodeTitle(node), h("span", { class: "soft" }));
  }

  function nodeList(rows) {
    const able = rows.filter((node) => !whyNot(node)).sort((one, other) => one.busy - other.busy);
    const list = h("select", { "aria-label": "Node" }, able.map((node) => h("option", { value: node.node })));
    return [list, h("button", { type: "button", onclick: () => move(Number(list.value)) }, "Move")];
  }

  let place = row.node;
  function markPlace() {
    const here = place || origin;
    for (const button of nodes.children) attribute(button, "aria-current", Number(button.dataset.node) === here ? "true" : null);
  }

  function onMoves(moves) {
    const mine = moves.filter((one) => one.pid === pid && one.home === origin);
    const running = mine.findLast((one) => one.state === "running");
    const wasMoving = !moving.hidden;
    moving.hidden = !running;
    if (running) text(moving, `It is being moved: ${running.phase}${running.bytes ? `, ${bytes(running.bytes)} sent` : ""}`);
    else if (wasMoving) {
      const last = mine.at(-1);
      if (last?.state === "failed") {
        problem.hidden = false;
        text(problem, last.message);
      }
      refresh();
    }
  }

  function showFacts(now, more) {
    isLocked = more.lock ?? now.lock;
    replace(
      about,
      facts([
        ["User", now.user],
        ["Where", placeOf(now, origin)],
        ["Migrations", String(more.nmigs ?? now.nmigs)],
        ["State", now.waiting ? "waiting" : now.state],
        ["CPU", `${now.cpu_percent.toFixed(1)}%, ${duration(now.time_s)} in all`],
        ["Memory", bytes(now.rss_bytes)],
        ["Locked", isLocked ? "yes" : "no"],
        ["Decay of statistics", more.decay ?? "…"],
        ...(now.kept_in ? [["Files kept by a rollback", now.kept_in]] : []),
      ]),
    );
    text(lock, isLocked ? "Unlock" : "Lock");
    if (!isNiceChanged) {
      nice.value = now.nice;
      text(niceNumber, now.nice);
    }
  }

  function show(body) {
    const now = body.row;
    if (now.start !== start) return end();
    why = now.why_not;
    place = now.node;
    showFacts(now, body.facts);
    const blocked = body.facts.cantmove;
    const said = explanation(body);
    isWaiting = now.waiting;
    waiting.hidden = !isWaiting;
    whyHere.hidden = isWaiting;
    textWithCode(waitingWords, isWaiting ? said.join(" ") : "");
    text(reasons, body.facts.error ? body.facts.error.message : blocked?.length ? `It cannot move: ${blocked.join(", ")}.` : isLocked ? "It could move, but it is locked." : "");
    reasons.hidden = !reasons.textContent;
    text(explain, said.join("\n"));
    text(figures, body.sentences.figures.join("\n"));
    moreFigures.hidden = !body.sentences.figures.length;
    markPlace();
    allow();
  }

  function end() {
    ended = true;
    problem.hidden = false;
    text(problem, "This process has ended.");
    allow();
  }

  let timer = 0;
  async function refresh() {
    clearTimeout(timer);
    if (!made.isOpen() || ended) return;
    try {
      show(await get(`/api/processes/${pid}?home=${origin}`));
    } catch (refusal) {
      if (refusal.code === "no-such-process") end();
      else {
        problem.hidden = false;
        text(problem, refusal.message);
      }
    }
    if (!ended) timer = setTimeout(refresh, POLL_MS);
  }

  showFacts(row, {});
  text(reasons, "Asking its daemon…");
  const unfollow = [follow("cluster", onCluster), follow("moves", onMoves)];
  refresh();
}

// `lister`: the node whose list has the row, which for a guest is its host.
function placeOf(row, lister) {
  if (row.node) return `node ${row.node}`;
  if (row.jail_of) return `node ${lister}, as a guest from its home, node ${row.jail_of}`;
  return lister ? `at home (node ${lister})` : "at home";
}

function explanation({ explain: { error }, sentences }) {
  if (error?.code === "unknown-verb") return ["This daemon runs without a balancer: there is no decision to explain."];
  return error ? [error.message] : sentences.reasons;
}
