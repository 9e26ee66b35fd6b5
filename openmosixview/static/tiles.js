// Four figures for the whole cluster: busy CPUs, memory, the work that is away now, and the CPU time done away.

import { follow, known } from "./api.js";
import { h, text } from "./dom.js";
import { bytes, counted, cpuTime, moment } from "./format.js";
import { bar, sparkline } from "./gauges.js";

export function tiles() {
  const graph = sparkline("Busy CPUs of the cluster in the last five minutes");
  const used = bar("Used memory", "memory");
  const efficiency = h("span", { "data-what": "efficiency" });
  const load = tile("Busy CPUs", "busy", graph.element);
  const memory = tile("Used memory", "memory", used.element);
  const away = tile("Away from home", "away");
  const gain = tile("CPU time done away", "gain");
  load.element.append(h("div", { class: "soft" }, efficiency));

  follow("cluster", ({ all }) => {
    if (!all) return;
    load.show(`${all.load_percent}%`, `of ${counted(all.cpus, "CPU")}`);
    text(efficiency, `Load-balancing efficiency ${all.efficiency}%`);
    used.set(all.used_percent, all.used_percent > 90);
    memory.show(`${all.used_percent}%`, `of ${bytes(all.total_bytes)}`, `${bytes(all.total_bytes - all.used_bytes)} free`);
    const rate = all.starts_per_s;
    const starts = rate >= 1 ? `${counted(Math.round(rate), "start")} a second on other nodes` : rate ? `${counted(Math.round(60 * rate), "start")} a minute on other nodes` : "";
    away.show(all.away?.toLocaleString("en") ?? "–", all.away === 1 ? "job" : "jobs", starts, all.away ? `${all.recoverable.toLocaleString("en")} would survive the loss of their host` : "");
    showGraph();
  });
  follow("loads", showGraph);
  follow("gain", (sums) => {
    if (sums.error) return gain.show("–", "", sums.error);
    const missing = sums.missing ? `, without ${counted(sums.missing, "silent node")}` : "";
    const losses = sums.recovered || sums.lost ? `, ${sums.recovered} recovered, ${sums.lost} lost` : "";
    const since = sums.since ? `since ${moment(sums.since).slice(0, 10)}${missing}` : "";
    gain.show(cpuTime(sums.cpu_s), sums.own_cpu_s ? `${cpuTime(sums.own_cpu_s)} yours` : "", `${counted(sums.moves, "move")}, ${counted(sums.placed, "start")}${losses}`, since);
  });

  function showGraph() {
    const [loads, cluster] = [known("loads"), known("cluster")];
    if (loads && cluster) graph.set(clusterLoads(cluster.nodes, loads.nodes), loads.steps);
  }

  return h("section", { class: "tiles", "aria-label": "The whole cluster" }, [load, memory, away, gain].map((one) => one.element));
}

function tile(title, what, picture = null) {
  const figure = h("strong", {}, "–");
  const unit = h("span", { class: "soft" });
  const lines = h("div", { class: "soft lines" });
  const element = h("div", { class: "card tile", "data-what": what }, h("h2", {}, title), h("div", { class: "figure" }, figure, unit), picture, lines);
  return {
    element,
    show(value, beside, ...below) {
      text(figure, value);
      text(unit, beside);
      text(lines, below.filter(Boolean).join("\n"));
    },
  };
}

// The share of all CPUs that was busy at each step. The series of the nodes end together, but differ in length.
function clusterLoads(nodes, loads) {
  const busy = [];
  const cpus = [];
  for (const row of nodes) {
    (loads[row.node] ?? []).forEach((load, index, all) => {
      const age = all.length - 1 - index;
      busy[age] = (busy[age] ?? 0) + row.cpus * Math.min(100, load);
      cpus[age] = (cpus[age] ?? 0) + row.cpus;
    });
  }
  return busy.map((sum, age) => sum / (cpus[age] || 1)).reverse();
}
