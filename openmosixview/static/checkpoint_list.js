// This node's jobs of mosrun --checkpoint: when each was last saved, whether it is protected, and how to restart it.

import { get } from "./api.js";
import { h, replace, text } from "./dom.js";
import { ago, moment } from "./format.js";
import { copyLine } from "./window.js";

const PERIOD_MS = 4000;
const SHOWN = 12;
const COLUMNS = [["job", ""], ["user", "less"], ["state", ""], ["last saved", "less"], ["file", ""]];
const URGENCY = { interrupted: 0, saved: 1, running: 2 };

export function checkpointList() {
  const body = h("tbody");
  const table = h("table", {}, h("thead", {}, h("tr", {}, COLUMNS.map(([label, kind]) => h("th", { scope: "col", class: kind }, label)))), body);
  const note = h("p", { class: "soft" });
  const head = h("div", { class: "card-head" }, h("h2", {}, "Checkpoints on this node"));
  const card = h("section", { class: "card checkpoints", "data-what": "checkpoints", hidden: true }, head, h("div", { class: "scroll" }, table), note);
  let shown = "";

  function show(jobs) {
    card.hidden = !jobs.length;
    jobs.sort((one, other) => URGENCY[one.state] - URGENCY[other.state] || Boolean(other.problem) - Boolean(one.problem));
    // Rows are made anew only when they change, so that a button keeps the focus.
    if (shown !== JSON.stringify(jobs)) replace(body, jobs.slice(0, SHOWN).map(makeRow));
    shown = JSON.stringify(jobs);
    for (const age of body.querySelectorAll("[data-saved]")) text(age, ago(Date.now() / 1000 - age.dataset.saved));
    say(jobs.length > SHOWN ? `mosrun --list shows all ${jobs.length}.` : "");
  }

  function say(words) {
    note.hidden = !words;
    text(note, words);
  }

  async function loop() {
    try {
      if (!document.hidden) show((await get("/api/checkpoints")).jobs);
    } catch (refusal) {
      say(refusal.message);
    }
    setTimeout(loop, PERIOD_MS);
  }

  loop();
  return card;
}

function makeRow(job) {
  const isInterrupted = job.state === "interrupted";
  const file = [isInterrupted ? copyLine(job.restart, "the command that restarts it") : h("code", {}, job.path), job.problem ? h("div", { class: "soft" }, job.problem) : null];
  const isUnprotected = job.state === "running" && Boolean(job.problem);
  const words = isUnprotected ? "not protected" : job.state === "saved" && !job.problem ? "resumes at the next boot" : job.state;
  const state = h("span", { class: isInterrupted || isUnprotected ? "chip bad" : "chip plain" }, words);
  const saved = job.saved_s ? h("span", { "data-saved": job.saved_s, title: moment(job.saved_s) }) : "not yet";
  const values = [`${job.pid} ${job.command}`, job.user, state, saved, file];
  return h("tr", {}, COLUMNS.map(([, kind], index) => h("td", { class: kind }, values[index])));
}
