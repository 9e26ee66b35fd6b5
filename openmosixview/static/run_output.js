// Shows the output and exit status of started programs: one section each, labelled by node in a parallel run.

import { get } from "./api.js";
import { h, text } from "./dom.js";
import { status } from "./format.js";

const POLL_MS = 500;

export function runOutput(list, onchange) {
  let parts = new Map();
  let timer = 0;

  function part(run) {
    const heading = h("h3", { hidden: !run.node });
    const output = h("pre", { class: run.node ? "output one-of-many" : "output", tabindex: "0", "aria-label": run.node ? `Output on node ${run.node}` : "Output of the program" });
    list.append(h("div", { class: "group" }, heading, output));
    return { heading, output, run };
  }

  function show(run) {
    const { heading, output } = parts.get(run.id);
    parts.get(run.id).run = run;
    const atEnd = output.scrollTop + output.clientHeight >= output.scrollHeight - 4;
    text(heading, `Node ${run.node}: ${status(run)}`);
    text(output, (run.dropped_bytes ? `… ${run.dropped_bytes} bytes before this are not kept …\n` : "") + run.output);
    if (atEnd) output.scrollTop = output.scrollHeight;
  }

  const runs = () => [...parts.values()].map((one) => one.run);
  const differs = (one, run) => one && (one.run.written_bytes !== run.written_bytes || one.run.is_running !== run.is_running);

  // Fetch only the runs that have changed, since there may be hundreds.
  async function look() {
    const watched = parts;
    try {
      const changed = (await get("/api/runs")).runs.filter((run) => differs(watched.get(run.id), run));
      for (const run of changed) {
        const now = await get(`/api/runs/${run.id}`);
        if (watched !== parts) return;
        show(now);
      }
      onchange(runs());
    } catch (refusal) {
      onchange(runs(), refusal.message);
    }
    if (watched === parts && list.isConnected && runs().some((run) => run.is_running)) timer = setTimeout(look, POLL_MS);
  }

  function follow(started) {
    clearTimeout(timer);
    list.replaceChildren();
    parts = new Map();
    for (const run of started) {
      parts.set(run.id, part(run));
      show(run);
    }
    onchange(runs());
    timer = setTimeout(look, POLL_MS);
  }
  return { follow, runs, end: () => clearTimeout(timer) };
}
