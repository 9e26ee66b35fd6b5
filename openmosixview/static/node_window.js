// The window for one node or all nodes: current state, settings and actions.

import { follow, get, known, post } from "./api.js";
import { attribute, h, replace, text } from "./dom.js";
import { bytes, loadOf, megabytes, stateOf } from "./format.js";
import { onNode, settings } from "./settings.js";
import { attempt } from "./shell.js";
import { speedControl } from "./speed_control.js";
import { confirmed, copyLine, facts, forbid, openWindow } from "./window.js";

// Setting name, whether "yes" turns the setting off, title, description.
const SWITCHES = [
  ["stay", true, "Automatic migration", "The balancer may move processes away from this node."],
  ["quiet", true, "Talk to other nodes", "Tells the others its load, and takes theirs into account."],
  ["lstay", false, "Local processes stay", "Own processes do not migrate away by themselves; guests may."],
  ["block", true, "Accept guests", "Processes of other nodes may come here."],
  ["nomfs", true, "Serve /mfs", "Other nodes see this node's files below /mfs. Its jobs that are away reach their files either way."],
];
const POLL_MS = 1500;

export function openNodeWindow(node) {
  const isAll = node === "all";
  const made = openWindow(isAll ? "All nodes" : `Node ${node}`, {
    onclose: () => {
      unfollow.forEach((stop) => stop());
      clearInterval(timer);
    },
  });
  const controls = [];
  const start = h("button", { type: "button" }, "Start openMosix");
  const stop = h("button", { type: "button", class: "danger" }, "Stop openMosix");
  const runs = h("span", { class: "soft", role: "status" });
  const about = h("div");
  const problem = h("div", { class: "banner", hidden: true, role: "status" });
  const switches = SWITCHES.map(([name, isInverse, title, words]) => switchRow(name, isInverse, title, words));
  made.body.append(problem, about, h("section", { class: "group" }, h("h3", {}, "Settings"), switches.map((one) => one.row)));
  const speed = isAll ? null : speedControl(node);
  if (speed) made.body.append(h("section", { class: "group" }, h("h3", {}, "Speed"), h("span", { class: "why" }, "A node with a higher speed gets more work. Each node measures its own, so this rarely needs a change."), speed.element));
  made.body.append(emptying(), starting());
  text(runs, isAll ? "Stopped nodes stay in the table and wait for the order to start." : "");
  const remote = h("section", { class: "group" });
  if (!isAll) made.body.append(remote);

  function switchRow(name, isInverse, title, words) {
    const yes = h("button", { type: "button", "aria-label": `${title}: yes` }, "Yes");
    const no = h("button", { type: "button", "aria-label": `${title}: no` }, "No");
    const state = h("span", { class: "soft" });
    controls.push(yes, no);
    yes.addEventListener("click", () => order(name, !isInverse, `${title}: yes`));
    no.addEventListener("click", () => order(name, isInverse, `${title}: no`));
    const row = h(
      "div",
      { class: "switch" },
      h("span", {}, title, " ", state, h("small", {}, words)),
      h("span", { class: "pair", role: "group", "aria-label": title }, yes, no),
    );
    return { name, row, isInverse, yes, no, state };
  }

  function show(name, value) {
    const found = switches.find((one) => one.name === name);
    if (!found) return;
    const isYes = value === null ? null : value !== found.isInverse;
    attribute(found.yes, "aria-pressed", isYes === true);
    attribute(found.no, "aria-pressed", isYes === false);
    text(found.state, value === null ? "(differs between the nodes)" : "");
  }

  async function order(name, value, words) {
    if (isAll && !(await confirmed("All nodes", `Set "${words}" on every node that is up?`, "Set on all nodes"))) return;
    await attempt(() => post(`/api/nodes/${node}/set`, { name, value }));
    await refresh();
  }

  function emptying() {
    const what = isAll ? "all nodes" : `node ${node}`;
    const button = (label, action, words, isDangerous) => {
      const made = h("button", { type: "button", class: isDangerous ? "danger" : "" }, label);
      made.addEventListener("click", async () => {
        if (!(await confirmed(label, words, label, isDangerous))) return;
        made.disabled = true;
        await attempt(() => post(`/api/nodes/${node}/do`, { action }));
        made.disabled = false;
        await refresh();
      });
      controls.push(made);
      return made;
    };
    const undrain = h("button", { type: "button" }, "Undrain");
    undrain.addEventListener("click", () => order("drain", false, "no longer drained"));
    controls.push(undrain);
    return h(
      "section",
      { class: "group" },
      h("h3", {}, "Processes"),
      h(
        "div",
        { class: "row" },
        h("a", { class: "button main", href: `/processes?home=${node}` }, isAll ? "Processes of all nodes" : "Processes of this node"),
        button("Send guests away", "expel", `All guests leave ${what}, and no new ones are accepted until "Accept guests" is set again.`, true),
        button("Bring processes home", "bring", `The processes of ${what} that run elsewhere come home and stay there.`),
        button("Drain", "drain", `All guests leave ${what}, and none come until you undrain it: for maintenance.`),
        undrain,
      ),
    );
  }

  // Stopping evacuates the node and suspends migration. Its daemon keeps running, so it can be started again.
  function starting() {
    const what = isAll ? "all nodes" : `node ${node}`;
    start.addEventListener("click", () => order("stopped", false, "openMosix runs"));
    stop.addEventListener("click", async () => {
      const words = `Guests leave ${what}, its own processes come home, and no process moves there until openMosix is started again.`;
      if (!(await confirmed("Stop openMosix", words, "Stop openMosix", true))) return;
      text(runs, "stopping…");
      await attempt(() => post(`/api/nodes/${node}/do`, { action: "stop" }));
      await refresh();
    });
    controls.push(start, stop);
    return h(
      "section",
      { class: "group" },
      h("h3", {}, "openMosix"),
      h("div", { class: "row" }, start, stop),
      runs,
    );
  }

  function elsewhere(row) {
    const init = onNode(row.address, "systemctl start omdiscd");
    replace(
      remote,
      h("h3", {}, "A shell on this node"),
      copyLine(onNode(row.address, "") || "(on its console)", "shell on the node"),
      row.up ? null : [h("h3", {}, "Its daemon does not answer. When the machine runs, this starts it:"), copyLine(init, "start the daemon")],
      settings.ssh ? null : h("p", { class: "why" }, "More, Use ssh is off: type this on the node itself."),
    );
  }

  let shownFor = "";
  function onCluster(cluster) {
    const row = isAll ? null : cluster.nodes.find((one) => one.node === node);
    const why = known("user")?.why_not || (cluster.state === "ok" ? "" : cluster.message) || (row && !row.up ? "The node is down." : "");
    const isStopped = row?.stopped === true;
    for (const control of controls) forbid(control, why || (isStopped && control !== start ? "openMosix is stopped on this node." : ""));
    if (!isAll && !why) forbid(start, isStopped ? "" : "It runs.");
    if (isAll) {
      const up = cluster.nodes.filter((one) => one.up);
      for (const { name } of switches) {
        const on = up.filter((one) => one.flags.includes(name)).length;
        show(name, on === 0 ? false : on === up.length ? true : null);
      }
      replace(about, cluster.all ? facts([["Nodes up", `${cluster.all.up} of ${cluster.all.nodes}`], ["CPUs", String(cluster.all.cpus)], ["Memory", bytes(cluster.all.total_bytes)], ["Yardstick", String(cluster.yardstick)]]) : "");
    } else if (row) {
      speed.show(row.speed, why);
      const key = JSON.stringify([row.address, row.version, stateOf(row), row.load, row.used_percent, row.name, row.guests, row.away]);
      if (key !== shownFor) {
        shownFor = key;
        replace(about, facts([["Host name", row.name || "unknown"], ["Address", row.address], ["Version", row.version || "unknown"], ["State", stateOf(row)], ["Guests", String(row.guests ?? "unknown")], ["Processes away", String(row.away ?? "unknown")], ["Load", loadOf(row)], ["CPUs", String(row.cpus)], ["Used memory", `${row.used_percent}% of ${megabytes(row.total_bytes)}`]]));
      }
      if (remote.dataset.key !== String(row.up)) {
        remote.dataset.key = String(row.up);
        elsewhere(row);
      }
    }
    problem.hidden = !why;
    text(problem, why);
  }

  async function refresh() {
    if (isAll) return;
    try {
      const body = await get(`/api/nodes/${node}`);
      for (const { name } of switches) show(name, body.settings[name] === true);
      const overruled = body.settings.drain ? "(none while it is drained)" : body.owner_active ? "(none while its owner is using it)" : "";
      text(switches.find((one) => one.name === "block").state, overruled);
      const isStopped = body.settings.stopped;
      text(made.heading, `Node ${node}${isStopped ? ", stopped" : body.settings.drain ? ", drained" : body.owner_active ? ", lent and in use" : body.lent ? ", lent" : ""}`);
      text(runs, isStopped ? "It is stopped: no process comes or goes. Its settings count again at the start." : "It runs.");
    } catch (refusal) {
      problem.hidden = false;
      text(problem, refusal.message);
    }
  }

  const unfollow = [follow("cluster", onCluster)];
  const timer = setInterval(refresh, POLL_MS);
  refresh();
}
