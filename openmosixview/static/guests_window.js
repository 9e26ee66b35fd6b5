// The window that lists the guests of all nodes: one card each, with resource usage and two buttons to move it.

import { get, post } from "./api.js";
import { h, replace, text } from "./dom.js";
import { bytes, duration } from "./format.js";
import { attempt } from "./shell.js";
import { facts, forbid, openWindow } from "./window.js";

const POLL_MS = 1500;

export function openGuestsWindow() {
  let timer = 0;
  const made = openWindow("Guests of all nodes", { onclose: () => clearTimeout(timer) });
  const problem = h("p", { class: "soft", role: "status", hidden: true });
  const list = h("div", { class: "group" });
  made.body.append(problem, list);
  const cards = new Map();

  // In a guest's row, `home` is the hosting node, which reported it, and `guest` is its home node.
  const nameOf = (guest) => `${guest.home}/${guest.pid}/${guest.start}`;

  function card(guest) {
    const about = h("div");
    const send = (label, to) =>
      h("button", { type: "button", onclick: () => attempt(() => post(`/api/guests/${guest.pid}/send`, { to, home: guest.home, start: guest.start })).then(refresh) }, label);
    const buttons = [send("Go to home node", "home"), send("Go to best node", "balance")];
    const element = h("article", { class: "card guest" }, h("h3", {}), about, h("div", { class: "row" }, buttons));
    return { element, about, buttons };
  }

  function show({ guests, total, failures }) {
    const seen = new Set(guests.map(nameOf));
    for (const [name, one] of cards) {
      if (!seen.has(name)) {
        one.element.remove();
        cards.delete(name);
      }
    }
    for (const guest of guests) {
      const name = nameOf(guest);
      if (!cards.has(name)) {
        cards.set(name, card(guest));
        list.append(cards.get(name).element);
      }
      const one = cards.get(name);
      text(one.element.firstChild, `Node ${guest.home}, ${guest.pid}: ${guest.command}`);
      for (const button of one.buttons) forbid(button, guest.why_not);
      replace(
        one.about,
        facts([
          ["Home", `node ${guest.guest}, pid ${guest.home_pid}`],
          ["User", guest.user],
          ["State", guest.state],
          ["CPU time", duration(guest.time_s)],
          ["Memory", bytes(guest.rss_bytes)],
          ["Migrations", String(guest.nmigs)],
        ]),
      );
    }
    const said = Object.entries(failures).map(([node, why]) => (node === "0" ? why : `Node ${node}: ${why}`));
    if (total > guests.length) said.push(`The first ${guests.length} of ${total} are shown.`);
    if (!total && !said.length) said.push("No node has a guest now.");
    problem.hidden = !said.length;
    text(problem, said.join(" "));
  }

  async function refresh() {
    clearTimeout(timer);
    if (!made.isOpen()) return;
    try {
      show(await get("/api/guests"));
    } catch (refusal) {
      problem.hidden = false;
      text(problem, refusal.message);
    }
    timer = setTimeout(refresh, POLL_MS);
  }
  refresh();
}
