// The steps for adding a machine. For root it makes the invitation, but only on request: the token is a secret.

import { known, post } from "./api.js";
import { h, replace } from "./dom.js";
import { roughly } from "./format.js";
import { copyLine, openWindow } from "./window.js";

export function openInviteWindow() {
  const made = openWindow("Add a machine");
  const invitation = h("div", { class: "group" });

  async function invite() {
    try {
      const { command, valid_s } = await post("/api/invite", {});
      replace(invitation, copyLine(command, "the invitation"), h("span", { class: "why" }, `It works once, within ${roughly(valid_s)}. Whoever uses it gets the cluster key: keep it secret.`));
    } catch (refusal) {
      replace(invitation, h("div", { class: "banner bad", role: "alert" }, refusal.message));
    }
  }

  if (known("user")?.is_root) invitation.append(h("div", {}, h("button", { type: "button", class: "main", onclick: invite }, "Make an invitation")));
  else invitation.append(copyLine("mosctl invite", "the command"));
  made.body.append(
    h(
      "ol",
      { class: "steps" },
      h("li", {}, h("strong", {}, "Install openMosix on the new machine."), h("span", { class: "why" }, "Use the same package as on this node.")),
      h("li", {}, h("strong", {}, "Make an invitation on this node, as root."), invitation),
      h("li", {}, h("strong", {}, "Run the invitation on the new machine, as root."), h("span", { class: "why" }, "It is a line that begins with mosctl join.")),
      h("li", {}, h("strong", {}, "Run the doctor."), h("span", { class: "why" }, "The machine appears among the nodes within seconds. The doctor proves that processes can move there.")),
    ),
  );
}
