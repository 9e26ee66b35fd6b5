// What is wrong, each item with its cause, its remedy and a button; or one line that says that nothing is.

import { follow } from "./api.js";
import { openDoctorWindow } from "./doctor_window.js";
import { h, icon, replace, text, textWithCode } from "./dom.js";
import { openNodeWindow } from "./node_window.js";

const NODE_BUTTONS = 3;

export function troubleList() {
  const list = h("ul");
  let layout = "";
  follow("cluster", (cluster) => {
    const items = itemsOf(cluster);
    // Texts change often, since they hold times. The buttons stay, so that they keep the focus.
    const wanted = JSON.stringify(items.map((item) => [item.level, item.action, item.nodes]));
    if (wanted !== layout) replace(list, items.map(makeItem));
    layout = wanted;
    items.forEach((item, index) => {
      const [title, words] = list.children[index].querySelector("div").children;
      text(title, item.title);
      textWithCode(words, `${item.cause} ${item.remedy}`.trim());
    });
  });
  return h("section", { class: "card trouble", "aria-label": "Trouble", "data-what": "trouble" }, list);
}

function itemsOf({ trouble, nodes }) {
  if (!trouble) return [{ level: "note", title: "Asking the nodes…", cause: "", remedy: "" }];
  const isKnown = nodes.every((row) => row.has_activity || !row.up);
  if (!isKnown || trouble.some((item) => item.level !== "note")) return trouble;
  const uneven = unevenWork(nodes);
  if (uneven) return [uneven, ...trouble];
  const cause = nodes.length === 1 ? "This is the only node: add a machine to share the work." : "No node is down, no job is waiting, and no move has failed in the last ten minutes.";
  return [{ level: "good", title: "Nothing is wrong", cause, remedy: "" }, ...trouble];
}

// A node with two processes for each CPU, while a node that takes guests is nearly idle.
function unevenWork(nodes) {
  const crowded = nodes.find((row) => row.up && row.busy >= 2);
  const idle = nodes.find((row) => row.up && row.busy < 0.25 && !row.stopped && !row.flags.includes("block"));
  if (!crowded || !idle) return null;
  const title = `Processes wait for a CPU on node ${crowded.node}, while node ${idle.node} is idle`;
  return { level: "note", title, cause: "The balancer needs a few seconds, and some processes cannot move.", remedy: "If this lasts, `mosctl explain PID` says why a process stays." };
}

function makeItem(item) {
  return h("li", { "data-level": item.level }, icon(item.level), h("div", {}, h("strong"), h("span", { class: "soft" })), h("span", { class: "row" }, buttons(item)));
}

function buttons({ action, nodes }) {
  if (action === "jobs") return h("a", { class: "button", href: `/processes?home=${nodes.length === 1 ? nodes[0] : "all"}&node=-1` }, "Show the jobs");
  if (!action) return [];
  const [words, open] = action === "doctor" ? ["Check node", openDoctorWindow] : ["Node", openNodeWindow];
  return nodes.slice(0, NODE_BUTTONS).map((node, index) => h("button", { type: "button", "aria-label": `${words} ${node}`, onclick: () => open(node) }, index ? String(node) : `${words} ${node}`));
}
