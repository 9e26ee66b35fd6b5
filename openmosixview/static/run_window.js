// The "advanced execution" window: runs a program with mosrun's settings, and shows its output and exit status.

import { known, post } from "./api.js";
import { h, text } from "./dom.js";
import { status } from "./format.js";
import { runOutput } from "./run_output.js";
import { openWindow } from "./window.js";

const MAX_NODE = 65535;
const PLACES = [
  ["wide", "On the whole cluster (--wide)"],
  ["nodes", "On a chosen node"],
  ["parallel", "Once on every node"],
];
const RARE_PLACES = [
  ["free", "Free to move (-l)"],
  ["nomig", "Locked where it starts (-L)"],
  ["home", "Locked at home (-h)"],
  ["keep", "Locked only if this view is (-k)"],
];
const DECAYS = [
  ["", "As it is"],
  ["cpu", "CPU job"],
  ["io", "I/O job"],
  ["none", "No decay"],
  ["slow", "Slow decay"],
  ["fast", "Fast decay"],
  ["own", "Own decay"],
];
const AFTER_EXEC = [["", "as it is usual"], ["ends", "ends there"], ["stays", "stays"]];
const CHILDREN = [["", "as it is usual"], ["yes", "yes"], ["no", "no"]];

let lastOrder = { command: "", folder: "", place: "wide", decay: "", nodes: "", force: false, unlock: false, rate: 975, interval_s: 2, exec: "", children: "", argv0: "", checkpoint: "", every: "", first: 1, last: MAX_NODE, inverse: false };

export function openRunWindow() {
  const made = openWindow("Run a program on the cluster", { onclose: () => outputs.end() });
  const command = h("input", { type: "text", value: lastOrder.command, placeholder: "as in a shell, for example: make -j$(mosctl nproc)", spellcheck: "false", autocomplete: "off", name: "command" });
  const folder = h("input", { type: "text", value: lastOrder.folder, placeholder: "your home folder", spellcheck: "false", autocomplete: "off", name: "folder" });
  const nodes = h("input", { type: "text", value: lastOrder.nodes, placeholder: "for example 2 or 1-3,7", autocomplete: "off", name: "nodes" });
  const called = h("input", { type: "text", value: lastOrder.argv0, placeholder: "its path", spellcheck: "false", autocomplete: "off", name: "argv0" });
  const checkpoint = h("input", { type: "text", value: lastOrder.checkpoint, placeholder: "none", spellcheck: "false", autocomplete: "off", name: "checkpoint" });
  const every = h("input", { type: "text", value: lastOrder.every, placeholder: "1h", autocomplete: "off", name: "every" });
  const [force, unlock, inverse] = ["force", "unlock", "inverse"].map((name) => {
    const box = h("input", { type: "checkbox" });
    box.checked = lastOrder[name];
    return box;
  });
  const rate = h("input", { type: "number", min: "0", max: "1000", value: String(lastOrder.rate) });
  const interval = h("input", { type: "number", min: "1", max: "65535", value: String(lastOrder.interval_s) });
  const onNodes = h(
    "div",
    { class: "group" },
    h("label", { class: "field" }, h("span", {}, "Nodes, one of which is chosen"), nodes),
    h("label", {}, force, "Run anyway when none of them can take it"),
    h("label", {}, unlock, "May migrate on from there"),
  );
  const nodeNumber = (name, value) => h("input", { type: "number", min: "1", max: String(MAX_NODE), value: String(value), name });
  const first = nodeNumber("first", lastOrder.first);
  const last = nodeNumber("last", lastOrder.last === MAX_NODE ? "" : lastOrder.last);
  last.placeholder = "the last";
  const inParallel = h(
    "div",
    { class: "group" },
    h("div", { class: "row" }, h("label", { class: "row" }, "Once on every node from", first), h("label", { class: "row" }, "to", last)),
    h("label", {}, inverse, "Inverse: on all nodes outside of these"),
    h("span", { class: "why" }, "On every node, the program sees the host name and the files of this node. The heading above each output says where it ran."),
  );
  const ownDecay = h("div", { class: "row" }, h("label", { class: "row" }, "Keep", rate, "of 1000"), h("label", { class: "row" }, "every", interval, "seconds"));
  const select = (options, chosen) => {
    const made = h("select", {}, options.map(([word, label]) => h("option", { value: word }, label)));
    made.value = chosen;
    return made;
  };
  const [afterExec, children] = [select(AFTER_EXEC, lastOrder.exec), select(CHILDREN, lastOrder.children)];
  const inherited = h("div", { class: "row" }, h("label", { class: "row" }, "At its next exec", afterExec), h("label", { class: "row" }, "Children have it", children));
  const onDecay = h("div", { class: "group" }, ownDecay, inherited);
  const showPlace = (value) => {
    onNodes.hidden = value !== "nodes";
    inParallel.hidden = value !== "parallel";
  };
  const places = choices("place", PLACES, lastOrder.place, showPlace);
  const rarePlaces = choices("place", RARE_PLACES, lastOrder.place, showPlace);
  const showDecay = (value) => {
    onDecay.hidden = value === "";
    ownDecay.hidden = value !== "own";
  };
  const decays = choices("decay", DECAYS, lastOrder.decay, showDecay);
  showDecay(lastOrder.decay);
  showPlace(lastOrder.place);
  const refused = h("div", { class: "banner", role: "alert", hidden: true });
  const state = h("p", { class: "why", role: "status" });
  const outputs = runOutput(show);
  const execute = h("button", { type: "button", class: "main" }, "Execute");
  const stop = h("button", { type: "button", disabled: true }, "Stop");
  const kill = h("button", { type: "button", class: "danger", hidden: true }, "Kill");
  const rare = h(
    "details",
    { class: "rare" },
    h("summary", {}, "Rarely needed options"),
    h(
      "div",
      { class: "group" },
      h("fieldset", { class: "card pad group" }, h("legend", {}, "Other choices for where"), rarePlaces),
      h("fieldset", { class: "card pad group" }, h("legend", {}, "Statistics for the balancer"), decays, onDecay),
      h("label", { class: "field" }, h("span", {}, "Called (argv[0])"), called),
    ),
  );
  rare.open = Boolean(lastOrder.decay || lastOrder.argv0 || rarePlaces.querySelector("input:checked"));
  made.body.append(
    h("div", { class: "command-line" }, h("label", { class: "field" }, h("span", {}, "Command line"), command), h("label", { class: "field" }, h("span", {}, "Working folder"), folder)),
    h("fieldset", { class: "card pad group" }, h("legend", {}, "Where"), places, onNodes, inParallel),
    h("div", { class: "command-line" }, h("label", { class: "field" }, h("span", {}, "Checkpoint file (--checkpoint)"), checkpoint), h("label", { class: "field" }, h("span", {}, "Saved every"), every)),
    rare,
    refused,
    h("div", { class: "group" }, h("h3", {}, "Output"), outputs.list, state, outputs.sections),
  );
  made.foot.hidden = false;
  made.foot.append(stop, kill, h("button", { type: "button", onclick: () => made.close() }, "Close"), execute);
  text(state, `It runs as ${known("user")?.name ?? "you"} on this node, with the settings of mosrun, and ends when the view ends.`);

  // Execute is disabled while the program that is shown runs, until the command line is edited.
  let isEdited = false;
  let isStarting = false;
  let started = { runs: [], down: [] };
  const running = () => outputs.runs().filter((run) => run.is_running);
  const allowExecute = () => (execute.disabled = isStarting || (running().length > 0 && !isEdited));

  function show(runs, problem = "") {
    stop.disabled = !running().length;
    kill.hidden = !running().some((run) => run.is_stopping);
    allowExecute();
    const down = runs[0]?.id === started.runs[0]?.id ? started.down : [];
    text(state, problem || (runs[0].node ? together(runs, running(), down) : alone(runs[0])));
  }

  async function start() {
    lastOrder = {
      command: command.value,
      folder: folder.value,
      place: value(made.body, "place"),
      decay: value(made.body, "decay"),
      nodes: nodes.value,
      force: force.checked,
      unlock: unlock.checked,
      rate: Number(rate.value),
      interval_s: Number(interval.value),
      exec: afterExec.value,
      children: children.value,
      argv0: called.value,
      checkpoint: checkpoint.value,
      every: checkpoint.value && every.value,
      first: Number(first.value),
      last: Number(last.value) || MAX_NODE,
      inverse: inverse.checked,
    };
    isStarting = true;
    allowExecute();
    try {
      started = await post("/api/runs", lastOrder);
      isEdited = false;
      refused.hidden = true;
      outputs.follow(started.runs);
      outputs.sections.scrollIntoView({ block: "nearest" });
    } catch (refusal) {
      showRefusal(refusal);
    }
    isStarting = false;
    allowExecute();
  }

  function showRefusal(refusal) {
    text(refused, refusal.message);
    refused.hidden = false;
    refused.scrollIntoView({ block: "nearest" });
  }

  const end = (how) => Promise.all(running().map((run) => post(`/api/runs/${run.id}/${how}`, {}))).catch(showRefusal);
  execute.addEventListener("click", start);
  command.addEventListener("keydown", (event) => event.key === "Enter" && execute.click());
  command.addEventListener("input", () => {
    isEdited = true;
    allowExecute();
  });
  stop.addEventListener("click", () => end("stop"));
  kill.addEventListener("click", () => end("kill"));
  outputs.look();
  command.focus();
}

function alone(run) {
  return `${run.command}: ${status(run)}${run.pid && run.is_running ? `, process ${run.pid}` : ""}`;
}

function together(runs, running, down) {
  const failed = runs.filter((run) => !run.is_running && run.status !== 0);
  const missing = down.length ? ` Not run, since down: node ${down.join(", ")}.` : "";
  return `On ${runs.length} ${runs.length === 1 ? "node" : "nodes"}: ${running.length} running, ${runs.length - running.length - failed.length} done, ${failed.length} failed.${missing}`;
}

function choices(name, options, chosen, onchange) {
  return h(
    "div",
    { class: "choices" },
    options.map(([word, label]) => {
      const radio = h("input", { type: "radio", name, value: word });
      radio.checked = word === chosen;
      radio.addEventListener("change", () => onchange(word));
      return h("label", {}, radio, label);
    }),
  );
}

function value(parent, name) {
  return parent.querySelector(`input[name="${name}"]:checked`).value;
}
