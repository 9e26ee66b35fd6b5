// The latest moves, failed moves, starts and losses of all nodes. The starts of one program are one entry.

import { follow } from "./api.js";
import { attribute, h, text, textWithCode } from "./dom.js";
import { ago, counted, roughly } from "./format.js";

const SHOWN = 6;
const SHOWN_BESIDE_MANY_NODES = 14;

export function eventList() {
  const list = h("ol");
  const empty = h("p", { class: "soft" }, "None since the daemons started. Processes move when a node has more busy ones than CPUs.");
  const foot = h("div", { class: "card-foot" }, h("a", { href: "/timeline" }, "Each job on a timeline"));
  let events = [];
  let room = SHOWN;

  function show() {
    const shown = withEveryKind(events, room);
    empty.hidden = shown.length > 0;
    foot.hidden = !shown.length;
    while (list.children.length > shown.length) list.lastChild.remove();
    while (list.children.length < shown.length) list.append(h("li", {}, h("strong"), h("span", { class: "soft number" }), h("span", { class: "soft" })));
    shown.forEach((event, index) => {
      const item = list.children[index];
      const [title, detail] = WORDS[event.kind](event);
      attribute(item, "data-kind", event.kind === "failed" && !event.remedy ? "refused" : event.kind);
      textWithCode(item.children[0], title);
      text(item.children[1], ago(event.age_s));
      text(item.children[2], detail);
    });
  }

  follow("events", (news) => {
    events = news;
    show();
  });
  follow("cluster", ({ nodes }) => (room = nodes.length > SHOWN ? SHOWN_BESIDE_MANY_NODES : SHOWN));
  return h("section", { class: "card events", "data-what": "events" }, h("div", { class: "card-head" }, h("h2", {}, "Recent moves and starts")), list, empty, foot);
}

// The newest events; but starts, which go on all the time during a build, take at most half of the room from the others.
function withEveryKind(events, room) {
  const starts = events.filter((event) => event.kind === "started");
  const kept = new Set(starts.slice(0, Math.max(room / 2, room - (events.length - starts.length))));
  return events.filter((event) => event.kind !== "started" || kept.has(event)).slice(0, room);
}

const whither = (event) => (event.target === event.home ? "home" : `to node ${event.target}`);
const program = (event) => (event.command ? `\`${event.command.replaceAll("`", "'")}\`` : "A process");
const who = (event) => `PID ${event.pid} of node ${event.home}`;
const standstill = ({ frozen_ms }) => (frozen_ms < 1000 ? `${frozen_ms}\u00a0ms` : `${(frozen_ms / 1000).toFixed(1)}\u00a0s`);
const jobs = (event) => `${counted(event.count, "job")}${event.user ? ` of ${event.user}` : ""}`;

const WORDS = {
  moved: (event) => [`${program(event)} moved ${whither(event)}`, `${who(event)}${event.by_balancer ? "" : ", on request"}, stood still for ${standstill(event)}`],
  failed: (event) => [`${program(event)} ${event.remedy ? "failed to move" : "was not sent"} ${whither(event)}`, `${who(event)}${event.count > 1 ? `, the last of ${event.count} such moves` : ""}. ${event.why}`],
  recovered: (event) => [`${jobs(event)} recovered`, `Node ${event.target} was lost. Work goes on at home, on node ${event.home}.`],
  lost: (event) => [`${jobs(event)} lost`, `Node ${event.target} was lost. Home was node ${event.home}.`],
  started: (event) => [
    `${program(event)} started on ${event.hosts > 1 ? `${event.hosts} nodes` : `node ${event.target}`}`,
    `${event.count > 1 ? `${counted(event.count, "time")} in ${roughly(event.span_s)}, from` : "From"} node ${event.home}`,
  ],
};
