// The jobs away from home that have run longest, and what the loss of its host would do to each.

import { follow, get, known } from "./api.js";
import { h, replace, text } from "./dom.js";
import { duration, lossOf } from "./format.js";
import { openProcessWindow } from "./process_window.js";

const PERIOD_MS = 4000;
const SHOWN = 6;
const HOMES_ASKED = 4; // each has to read all its processes for the answer
const COLUMNS = [["job", ""], ["user", "less"], ["home", "less"], ["runs on", ""], ["CPU time", "number less"], ["if that node were lost, it", ""]];

export function jobsAway() {
  const body = h("tbody");
  const table = h("table", { hidden: true }, h("thead", {}, h("tr", {}, COLUMNS.map(([label, kind]) => h("th", { scope: "col", class: kind }, label)))), body);
  const note = h("p", { class: "soft" }, "No job is away from home.");

  async function refresh() {
    const { nodes, own_node } = known("cluster");
    const homes = nodes.filter((row) => row.away).sort((one, other) => (other.node === own_node) - (one.node === own_node) || other.away - one.away);
    let failure = "";
    let rows = [];
    try {
      const answers = await Promise.all(homes.slice(0, HOMES_ASKED).map((row) => get(`/api/processes?home=${row.node}&node=-1&sort=time`)));
      rows = answers.flatMap((answer) => answer.rows).sort((one, other) => other.waiting - one.waiting || other.time_s - one.time_s);
      failure = answers.flatMap((answer) => Object.values(answer.failures)).join(" ");
    } catch (refusal) {
      failure = refusal.message;
    }
    show(rows.slice(0, SHOWN));
    table.hidden = !rows.length;
    note.hidden = rows.length > 0 && !failure;
    text(note, failure || (homes.length ? "The jobs that were away have just ended." : "No job is away from home."));
  }

  // Rows are made anew only when the jobs change, so that a button keeps the focus.
  function show(rows) {
    const jobs = rows.map((row) => `${row.home}.${row.pid}.${row.start}`).join();
    if (body.dataset.jobs !== jobs) replace(body, rows.map(makeRow));
    body.dataset.jobs = jobs;
    rows.forEach((row, index) => {
      const [, ...cells] = body.children[index].children;
      const values = [row.user, `node ${row.home}`, `${row.waiting ? "waiting for " : ""}node ${row.node}`, duration(row.time_s), lossOf(row) || "–"];
      values.forEach((value, column) => text(cells[column], value));
      cells[2].classList.toggle("is-waiting", row.waiting);
    });
  }

  async function loop() {
    if (!document.hidden) await refresh();
    setTimeout(loop, PERIOD_MS);
  }

  // The first look waits for the counts, which say which homes to ask.
  let isStarted = false;
  follow("cluster", ({ trouble }) => {
    if (trouble && !isStarted) loop();
    isStarted ||= Boolean(trouble);
  });
  const head = h("div", { class: "card-head" }, h("h2", {}, "Jobs away"), h("a", { href: "/processes?home=all&node=-1" }, "All jobs away"));
  return h("section", { class: "card jobs-away", "data-what": "jobs-away" }, head, h("div", { class: "scroll" }, table), note);
}

// The name of a script's process is often that of its interpreter, so the table shows the command line.
function withoutDirectories(command) {
  return command.replace(/\S*\/(?=\S)/g, "");
}

function makeRow(row) {
  const open = h("button", { type: "button", class: "link", title: row.command, onclick: () => openProcessWindow(row) }, `${row.pid} ${withoutDirectories(row.command) || row.name}`);
  return h("tr", {}, COLUMNS.map(([, kind], index) => h("td", { class: kind }, index ? null : open)));
}
