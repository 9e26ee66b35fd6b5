// The programs that were started with Run: a list of them, and the output and exit status of the one that is chosen.
// The programs of a parallel run form one group, with a section for each node.

import { get, hostName } from "./api.js";
import { attribute, h, replace, text } from "./dom.js";
import { nodeTitle, status } from "./format.js";

const POLL_MS = 500;
const ENDED_LISTED = 5;

export function runOutput(onchange) {
  const list = h("div", { class: "runs", role: "group", "aria-label": "Started programs" });
  const sections = h("div", { class: "group" }, h("pre", { class: "output", "aria-label": "Output of the program" }));
  let parts = new Map();
  let timer = 0;
  let looks = 0;

  function part(run) {
    const heading = h("h3", { hidden: !run.node });
    const output = h("pre", { class: run.node ? "output one-of-many" : "output", tabindex: "0", "aria-label": run.node ? `Output on node ${run.node}` : "Output of the program" });
    sections.append(h("div", { class: "group" }, heading, output));
    return { heading, output, run, shown: "" };
  }

  const progress = (run) => `${run.written_bytes} ${run.is_running}`;
  const runs = () => [...parts.values()].map((one) => one.run);

  function show(one, run) {
    const { heading, output } = one;
    const atEnd = output.scrollTop + output.clientHeight >= output.scrollHeight - 4;
    one.shown = progress(run);
    text(heading, `${nodeTitle({ node: run.node, name: hostName(run.node) })}: ${status(run)}`);
    text(output, (run.dropped_bytes ? `… ${run.dropped_bytes} bytes before this are not kept …\n` : "") + run.output);
    if (atEnd) output.scrollTop = output.scrollHeight;
  }

  // Every group that runs, and the latest that have ended.
  function showList(groups) {
    const ended = groups.filter((group) => !isRunning(group)).slice(0, ENDED_LISTED);
    const listed = [...groups.filter(isRunning), ...ended];
    const key = listed.map((group) => `${group[0].id} ${isRunning(group)}`).join();
    if (list.dataset.key !== key) {
      list.dataset.key = key;
      const entry = (group) => h("button", { type: "button", onclick: () => follow(group) }, h("span", { class: "chip plain" }, isRunning(group) ? "running" : "ended"), h("code", {}, group[0].command), group.length > 1 ? `and ${group.length - 1} more` : null);
      replace(list, listed.map(entry));
    }
    listed.forEach((group, index) => attribute(list.children[index], "aria-current", parts.has(group[0].id) ? "true" : null));
  }

  // Fetch only the output that has changed, since there may be hundreds of programs.
  async function look() {
    clearTimeout(timer);
    const mine = (looks += 1);
    try {
      const all = (await get("/api/runs")).runs;
      const groups = groupsOf(all);
      if (mine !== looks) return;
      if (!parts.size && groups.some(isRunning)) return follow(groups.find(isRunning));
      for (const run of all.filter(({ id }) => parts.has(id))) {
        const one = parts.get(run.id);
        one.run = run;
        if (one.shown !== progress(run)) show(one, await get(`/api/runs/${run.id}`));
        if (mine !== looks) return;
      }
      showList(groups);
      if (parts.size) onchange(runs());
      if (!groups.some(isRunning)) return;
    } catch (refusal) {
      onchange(runs(), refusal.message);
    }
    if (mine === looks && list.isConnected) timer = setTimeout(look, POLL_MS);
  }

  function follow(group) {
    sections.replaceChildren();
    parts = new Map(group.map((run) => [run.id, part(run)]));
    onchange(runs());
    look();
  }
  return { list, sections, follow, look, runs, end: () => clearTimeout(timer) };
}

const isRunning = (group) => group.some((run) => run.is_running);

// The newest group first, each in the order of its nodes.
function groupsOf(newestFirst) {
  const groups = new Map();
  for (const run of newestFirst) groups.set(run.group, [run, ...(groups.get(run.group) ?? [])]);
  return [...groups.values()];
}
