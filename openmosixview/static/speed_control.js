// The control for a node's speed.

import { post } from "./api.js";
import { h } from "./dom.js";
import { attempt, say } from "./shell.js";
import { forbid } from "./window.js";

const MAX_SPEED = 65535;

// A slider and a number field kept in sync. Live updates do not overwrite a value that the user is editing.
export function speedControl(node) {
  const label = `Speed of node ${node}`;
  const slider = h("input", { type: "range", min: "1", max: String(MAX_SPEED), "aria-label": `${label}, slider` });
  const number = h("input", { type: "number", min: "1", max: String(MAX_SPEED), "aria-label": label });
  let isChanging = false;
  let current = 0;
  const send = (value) => attempt(() => post(`/api/nodes/${node}/set`, { name: "speed", value }));

  async function set(value) {
    const speed = Math.round(Number(value));
    if (!Number.isFinite(speed) || speed < 1 || speed > MAX_SPEED) {
      say(`A speed is a number within 1-${MAX_SPEED}.`, false);
      number.value = slider.value = current;
    } else if (speed !== current) {
      await send(speed);
    }
    isChanging = false;
  }
  slider.addEventListener("input", () => {
    isChanging = true;
    number.value = slider.value;
  });
  slider.addEventListener("change", () => set(slider.value));
  number.addEventListener("input", () => (isChanging = true));
  number.addEventListener("change", () => set(number.value));
  number.addEventListener("blur", () => (isChanging = false));
  // Escape closes the window, and a field that loses the focus reports its change.
  number.addEventListener("keydown", (event) => event.key === "Escape" && (number.value = current));
  const measured = h("button", { type: "button", onclick: () => send(null) }, "Use the measured speed");
  return {
    element: h("div", { class: "group" }, h("div", { class: "speed" }, slider, number), h("div", { class: "row" }, measured)),
    show(value, why) {
      for (const control of [slider, number, measured]) forbid(control, why);
      if (isChanging || value === current) return;
      current = value;
      slider.value = value;
      number.value = value || "";
    },
  };
}
