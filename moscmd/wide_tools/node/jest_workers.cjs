// Below `mosrun --wide`, jest starts a worker for each processor of the cluster. All other code gets the node's count.
"use strict";

const os = require("os");

const [, cpus, homeCpus] = (process.env.OPENMOSIX_WIDE || "").split(",").map(Number);
const ofNode = os.availableParallelism;

if (cpus && ofNode) {
    os.availableParallelism = function availableParallelism() {
        const caller = String(new Error().stack).split("\n")[2] || "";
        // jest subtracts a processor for its main process, which mostly waits.
        return caller.includes("/jest-config/") && ofNode() >= homeCpus ? cpus + 1 : ofNode();
    };
}
