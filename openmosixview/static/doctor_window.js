// The findings of mosctl doctor, by node. Nodes with a failed check come first, and are unfolded.

import { post } from "./api.js";
import { h, icon, replace } from "./dom.js";
import { counted } from "./format.js";
import { openWindow } from "./window.js";

const LEVELS = { ok: "good", failed: "bad", skipped: "note" };

// `node` is the only other node to check; 0 means all.
export async function openDoctorWindow(node = 0) {
  const made = openWindow(node ? `Doctor: node ${node}` : "Doctor");
  const whither = node ? `node ${node}` : "every other node";
  replace(made.body, h("p", { role: "status" }, `Checking this machine and its connection to ${whither}, and moving a test process there and back. That takes a few seconds for each node.`), h("progress"));
  try {
    const { findings } = await post("/api/doctor", { node });
    const failed = findings.filter(isFailed).length;
    const subjects = new Map();
    for (const finding of findings) subjects.set(finding.subject, [...(subjects.get(finding.subject) ?? []), finding]);
    const ordered = [...subjects].sort(([, one], [, other]) => other.some(isFailed) - one.some(isFailed));
    replace(made.body, h("strong", { role: "status" }, failed ? `${counted(failed, "check")} failed.` : findings.some((finding) => finding.state !== "ok") ? "No check failed, but some were skipped." : "All is well."), h("div", { class: "findings" }, ordered.map(subject)));
  } catch (refusal) {
    replace(made.body, h("div", { class: "banner bad", role: "alert" }, refusal.message));
  }
}

const isFailed = (finding) => finding.state === "failed";

function subject([name, findings]) {
  const failed = findings.filter(isFailed).length;
  const passed = findings.filter((finding) => finding.state === "ok").length;
  const level = failed ? "bad" : passed === findings.length ? "good" : "note";
  return h(
    "details",
    { open: level !== "good" },
    h("summary", { "data-level": level }, icon(level), h("strong", {}, name), h("span", { class: "soft" }, `${passed} of ${counted(findings.length, "check")} passed`)),
    h("ul", {}, findings.toSorted((one, other) => (one.state === "ok") - (other.state === "ok")).map(line)),
  );
}

function line({ state, check, text }) {
  const level = LEVELS[state] ?? "warning";
  return h("li", { "data-level": level }, icon(level), h("span", {}, check, h("span", { class: "hide-visually" }, `: ${state}`)), h("span", { class: state === "ok" ? "soft" : "" }, text));
}
