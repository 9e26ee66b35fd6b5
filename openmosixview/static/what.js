// "What is this" mode: the next element activated by mouse or keyboard is explained instead of triggered.

import { h } from "./dom.js";
import { openWindow } from "./window.js";

export const WORDS = {
  trouble: "Jobs that are waiting, moves that have failed in the last ten minutes, and nodes that take no guests; each with its cause and what to do.",
  doctor: "Runs mosctl doctor: it checks this machine and its connections, and moves a test process to each node and back.",
  invite: "Shows the steps by which another machine joins this cluster.",
  gain: "The CPU time that processes have used on other nodes than their home, as in mosctl report.",
  "jobs-away": "The jobs away from home that have run longest, and what the loss of its host would do to each.",
  checkpoints: "The jobs of mosrun --checkpoint on this node; only their owners and administrators see them. An interrupted one was not saved as it ended, so its restart will ask for --force.",
  events: "The latest moves, failed moves and starts on other nodes. The starts of one program are counted in one entry.",
  map: "One square for each node, filled as high as its load. A red one is down, and one with an amber edge takes no guests.",
  node: "The number, state, address and version of a node; a version other than this node's is amber. Its name opens its window: its settings, its guests and processes, a shell on it.",
  "all-nodes": "Changes a setting on every node that is up.",
  efficiency: "How well the work of the cluster is spread. 100 % means that no process waits for a processor while the average of the cluster is lower.",
  speed: "The speed of the node. Change it in the node's window, to make the balancer see the node faster or slower than it is. 15000 is openMosix's standard processor, which mosctl calls PIV/1500.",
  load: "100% is one runnable process for each CPU. The graph covers the last five minutes.",
  busy: "The share of the cluster's CPUs that are busy. The graph covers the last five minutes.",
  memory: "Memory in use that cannot be freed, of all physical memory.",
  "all-cpu": "The CPUs of the node.",
  guests: "Processes of other nodes that run on this one. A process tree counts once.",
  away: "Processes that run on another node than their home. A process tree counts once.",
  cluster: "What is wrong, what the cluster is doing, and what it has gained.",
  more: "Settings of this view, explanations, the version, and ending the view.",
  everything: "Also lists processes that use less than 1% of a CPU, and openMosix's own. A search always finds them.",
  collector: "Starts and stops the collector, which records load, memory, migrations and processes for the analyzer and the history.",
  help: "What the pages show, and how to use them.",
  run: "Runs a program on the cluster with the settings of mosrun.",
  save: "Keeps the configuration in this browser.",
  procs: "The processes of the node on which this view runs.",
  timeline: "The jobs of each node over time, with the file that each works on. Only its owner and administrators see the file.",
  longest: "The jobs in the picture that took longest. One that ends after the others holds up the build.",
  migmon: "The nodes as a picture with processes at them; drag a process to move it.",
  analyzer: "Graphs of load and memory over the time the collector has been on.",
  history: "The processes of a past moment.",
  what: "Explains what you click next.",
  status: "The last action and how it ended.",
  process: "Opens the window of this process.",
  moves: "Migrations that are running, with their phase and the bytes sent so far.",
};

export function askWhat() {
  document.body.classList.add("asking");
  const end = () => {
    document.body.classList.remove("asking");
    document.removeEventListener("click", onClick, true);
    document.removeEventListener("keydown", onKey, true);
  };
  const onClick = (event) => {
    event.preventDefault();
    event.stopPropagation();
    end();
    const found = event.target.closest("[data-what]");
    const made = openWindow("What is this?", { small: true });
    made.body.append(h("p", {}, (found && WORDS[found.dataset.what]) ?? "There is nothing more to say about this: see Help."));
  };
  const onKey = (event) => {
    if (event.key !== "Escape") return;
    event.preventDefault();
    end();
  };
  document.addEventListener("click", onClick, true);
  document.addEventListener("keydown", onKey, true);
}
