// The first page: is anything wrong, what is the cluster doing, and what has it gained?

import { follow, known } from "./api.js";
import { checkpointList } from "./checkpoint_list.js";
import { openDoctorWindow } from "./doctor_window.js";
import { h, icon, replace, text } from "./dom.js";
import { eventList } from "./event_list.js";
import { openInviteWindow } from "./invite_window.js";
import { jobsAway } from "./jobs_away.js";
import { nodeTable } from "./node_table.js";
import { startShell } from "./shell.js";
import { tiles } from "./tiles.js";
import { troubleList } from "./trouble_list.js";

const summary = h("span", { class: "soft" });
const banner = h("div", { class: "banner", role: "alert", hidden: true });
const empty = h("div", { class: "card empty" }, h("strong", {}, "Asking the daemon…"));
const trouble = troubleList();
const overview = h("div", { class: "overview", hidden: true }, trouble, tiles(), h("div", { class: "column" }, nodeTable(), jobsAway(), checkpointList()), eventList());

replace(
  document.getElementById("page"),
  h(
    "div",
    { class: "page-head cluster-head" },
    h("h1", {}, "Cluster"),
    summary,
    h("button", { type: "button", "data-what": "doctor", onclick: () => openDoctorWindow() }, icon("pulse"), "Run the doctor"),
    h("button", { type: "button", "data-what": "invite", onclick: openInviteWindow }, icon("plus"), "Add a machine"),
  ),
  banner,
  empty,
  overview,
);

const STATES = {
  "no-daemon": ["bad", "The daemon does not run", "What is shown is what was known last. Start it on this machine: systemctl start omdiscd"],
  failed: ["", "The daemon does not answer as it should", "What is shown is what was known last. It is asked again every second."],
  "not-configured": ["", "openMosix is not configured here", "This node has no number in a cluster yet. It gets one within seconds when the daemon finds its network, or by setpe."],
};

// A verdict on old data would mislead, so the banner takes its place.
function showBanner(kind, title, ...words) {
  banner.hidden = !title;
  trouble.hidden = Boolean(title);
  overview.classList.toggle("is-stale", Boolean(title));
  banner.className = `banner ${kind}`;
  if (title) replace(banner, h("div", {}, h("strong", {}, title), words));
}

function onCluster(cluster) {
  const hasRows = cluster.all !== null && cluster.nodes.length > 0;
  if (hasRows) text(summary, `${cluster.all.up} of ${cluster.all.nodes} nodes up · this is node ${cluster.own_node}`);
  overview.hidden = !hasRows;
  empty.hidden = hasRows;
  const [kind, title, words] = STATES[cluster.state] ?? ["", "", ""];
  showBanner(kind, title, words, h("div", { class: "soft" }, cluster.message));
  if (!hasRows && cluster.state !== "loading") {
    replace(empty, h("strong", {}, "No nodes to show"), h("p", {}, "As soon as the daemon knows nodes, they appear here by themselves."));
  }
}

follow("cluster", onCluster);
follow("connection", (news) => {
  if (news.state === "open") known("cluster") && onCluster(known("cluster"));
  else if (news.state === "locked") showBanner("bad", "This browser is locked out", news.message);
  else showBanner("bad", "The view does not answer", "What is shown is what was known last. Start openmosixview again in its terminal, and open the address it prints.");
});
startShell();
