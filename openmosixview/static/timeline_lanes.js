// Draws the stays of one node as bars on a canvas. Stays that overlap in time get different lanes.

import { h } from "./dom.js";
import { labelOf } from "./timeline_stays.js";

const LANE = 24;
const LANES_MIN = 2;
const LANE_WITH_TEXT = 15;
const HEIGHT_MAX = 16 * LANE_WITH_TEXT;
const MARGIN = 6;
const TEXT_INSET = 5;
const LETTERS_MIN = 9; // fewer say little of a name that is cut

// As much of a file's name as fits: all of it, the part before its suffix, its beginning, or nothing.
function fitted(name, room) {
  const whole = [name, name.replace(/\.\w+$/, "")].find((one) => one.length <= room);
  return whole ?? (room < LETTERS_MIN ? "" : `${[...name].slice(0, room - 1).join("")}…`);
}

export class Lanes {
  #bars = [];
  #count = LANES_MIN;
  #drawn = [];

  constructor() {
    this.canvas = h("canvas", { role: "img" });
  }

  // `stays` are sorted by their beginning. All known ones get a lane, so that none changes it as the picture moves on.
  // The height follows those that overlap `start` to `end`. While the picture moves, it only grows.
  arrange(stays, start, end, mayShrink) {
    const freeFrom = [];
    this.#bars = stays.map((stay) => {
      const free = freeFrom.findIndex((time) => time <= stay.began);
      const lane = free < 0 ? freeFrom.length : free;
      freeFrom[lane] = stay.ended;
      return { stay, lane };
    });
    const needed = this.#bars.reduce((most, { stay, lane }) => (stay.ended > start && stay.began < end ? Math.max(most, lane + 1) : most), LANES_MIN);
    this.#count = mayShrink ? needed : Math.max(needed, this.#count);
    this.canvas.style.height = `${Math.min(HEIGHT_MAX, this.#count * LANE) + 2 * MARGIN}px`;
  }

  // `ticks`: the times of the grid's lines. `look(stay)` is "plain", "chosen" or "faint".
  draw(start, end, ticks, look) {
    const { width, height, top, bottom } = this.canvas.getBoundingClientRect();
    if (!width || ((bottom < 0 || top > innerHeight) && !matchMedia("print").matches)) return;
    const style = getComputedStyle(this.canvas);
    const colours = {};
    const colour = (name) => (colours[name] ??= style.getPropertyValue(`--${name}`));
    this.canvas.width = Math.round(width * devicePixelRatio);
    this.canvas.height = Math.round(height * devicePixelRatio);
    const pen = this.canvas.getContext("2d");
    pen.scale(devicePixelRatio, devicePixelRatio);
    pen.font = `11.5px ${style.fontFamily}`;
    pen.textBaseline = "middle";
    const x = (time) => Math.max(-4, Math.min(width + 4, (width * (time - start)) / (end - start)));
    pen.fillStyle = colour("track");
    for (const time of ticks) pen.fillRect(Math.round(x(time)), 0, 1, height);
    const pitch = (height - 2 * MARGIN) / this.#count;
    const gap = Math.min(3, pitch / 6);
    const letter = pen.measureText("m").width;
    this.#drawn = [];
    for (const { stay, lane } of this.#bars) {
      if (stay.ended <= start || stay.began >= end) continue;
      const box = { stay, left: x(stay.began), top: MARGIN + lane * pitch + gap / 2, width: Math.max(1, x(stay.ended) - x(stay.began) - 1), height: pitch - gap };
      this.#drawn.push(box);
      const state = look(stay);
      pen.globalAlpha = state === "faint" ? 0.2 : 1;
      pen.fillStyle = colour(state === "chosen" ? "ink" : `stay-${stay.how}`);
      pen.beginPath();
      pen.roundRect(box.left, box.top, box.width, box.height, 3);
      pen.fill();
      const from = Math.max(0, box.left) + TEXT_INSET;
      const room = Math.floor((Math.min(width, box.left + box.width) - from - 2) / letter);
      if (pitch < LANE_WITH_TEXT || room < 1) continue;
      pen.fillStyle = colour(state === "chosen" ? "card" : "ink");
      pen.fillText(fitted(labelOf(stay), room), from, box.top + box.height / 2 + 0.5);
    }
  }

  // The stay under the pointer. A thin bar is also hit from a little beside it.
  stayAt({ offsetX, offsetY }) {
    const within = (slack) => this.#drawn.find((box) => Math.abs(offsetX - box.left - box.width / 2) <= box.width / 2 + slack && Math.abs(offsetY - box.top - box.height / 2) <= box.height / 2 + 2);
    return (within(0) ?? within(4))?.stay;
  }
}
