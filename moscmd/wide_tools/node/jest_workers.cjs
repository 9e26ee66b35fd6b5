// Below `mosrun --wide`, jest and vitest start a worker for each processor of the cluster. All other code gets the
// node's count.
"use strict";

const fs = require("fs");
const os = require("os");

const SIZES_JEST = /\/jest-config\//;
const SIZES_VITEST = /\b(create(Vm)?ForksPool|resolveMaxWorkers|getDefaultMaxWorkers) .*\/vitest\//;
const THREAD_POOL = /pool\W+(vmT|t)hreads/;
const LAUNCHER = /\/node_modules\/|\/(npm|npx|pnpm|pnpx|yarn|corepack|nx|turbo|lerna)[^/]*$/;
const RUNNER = /\/(jest|vitest)(\.m?js)?$/;

const [, cpus, homeCpus] = (process.env.OPENMOSIX_WIDE || "").split(",").map(Number);
const ofNode = os.availableParallelism;

// The children of a project's own scripts and tests must not load this file: they may lack the permission to read it.
function leaveEnvironment() {
    const others = (process.env.NODE_OPTIONS || "").replace(/--require "[^"]*\/jest_workers\.cjs" ?/g, "");
    if (others) process.env.NODE_OPTIONS = others;
    else delete process.env.NODE_OPTIONS;
}

// From version 4 on, vitest sizes its pools of threads and of processes in one place.
function vitestUsesThreads() {
    const files = fs.readdirSync(".").filter((name) => /^vite(st)?\..*[jt]s$/.test(name));
    return THREAD_POOL.test([...process.argv, ...files.map((name) => fs.readFileSync(name, "utf8"))].join(" "));
}

function isAskedForWorkers() {
    try {
        const caller = new Error().stack.split("\n")[3];
        return SIZES_JEST.test(caller) || (SIZES_VITEST.test(caller) && !vitestUsesThreads());
    } catch (_) {
        return false; // The program has its own form of stack traces, or a file cannot be read.
    }
}

function availableParallelism() {
    if (ofNode() < homeCpus || !isAskedForWorkers()) return ofNode();
    leaveEnvironment();
    return cpus + 1; // Both subtract a processor for their main process, which mostly waits.
}

if (!LAUNCHER.test(process.argv[1]) || RUNNER.test(process.argv[1])) leaveEnvironment();
if (cpus && ofNode) {
    os.availableParallelism = Object.assign(availableParallelism, ofNode);
    require("module").syncBuiltinESMExports();
}
