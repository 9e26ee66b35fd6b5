-- Gives each job the licences for its processors and memory. Options for other clusters are translated, or the job is
-- refused with what to write instead. mosctl puts RESERVATION, NODES (the largest last) and CLUSTER before this text.

local EXCLUSIVE = 0 -- a value of job.shared

local function given(value, unset)
    if value ~= unset and value ~= 0 then
        return value
    end
end

local function refuse(message)
    slurm.log_user("%s", message)
    return slurm.ERROR
end

local function misfit(cpus, mib)
    local sizes = {}
    for _, node in ipairs(NODES) do
        if cpus <= node.cpus and mib <= node.mib then
            return nil
        end
        table.insert(sizes, string.format("-c %d --mem %dM", node.cpus, node.mib))
    end
    return string.format("No single node has room for a task of -c %d --mem %dM. The nodes allow %s. "
        .. "For several processes, use --ntasks.", cpus, mib, table.concat(sizes, ", or "))
end

local function excess(cpus, task_cpus, mib)
    if cpus > CLUSTER.cpus then
        return string.format("The job asks for %d processors, and the cluster has %d now. "
            .. "Write --ntasks=%d, or submit independent tasks with --array.",
            cpus, CLUSTER.cpus, math.floor(CLUSTER.cpus / task_cpus))
    elseif mib > CLUSTER.mib then
        return string.format("The job asks for %d MiB, and the cluster has less now. Write --mem=%dM at most.",
            mib, CLUSTER.mib)
    end
end

local function foreign_option(job, nodes, tasks)
    if nodes > 1 or tasks > (given(job.ntasks_per_node, slurm.NO_VAL16) or tasks) then
        return string.format("Slurm sees this cluster as one node, and openMosix spreads the tasks. "
            .. "Write --ntasks=%d instead of --nodes and --ntasks-per-node. --mem is then for all tasks.", tasks)
    elseif given(job.het_job_offset, slurm.NO_VAL) then
        return "A heterogeneous job cannot run here. Submit one job with --ntasks for all its parts."
    end
    for name in string.gmatch(job.licenses or "", "[^,;|:]+") do
        if name == "cpus" or name == "memory" then
            return "Each job gets the licences cpus and memory by itself. Write --ntasks and --mem instead."
        end
    end
end

function slurm_job_submit(job)
    if slurm.reservations[RESERVATION] == nil then
        return refuse("Slurm does not know the cluster's size yet. Try again in a few seconds, "
            .. "or have root run 'mosctl slurm-update'.")
    end
    local nodes = given(job.min_nodes, slurm.NO_VAL) or 1
    local tasks = given(job.num_tasks, slurm.NO_VAL) or nodes * (given(job.ntasks_per_node, slurm.NO_VAL16) or 1)
    local task_cpus = given(job.cpus_per_task, slurm.NO_VAL16) or 1
    local cpus = math.max(tasks * task_cpus, given(job.pn_min_cpus, slurm.NO_VAL16) or 1)
    if job.shared == EXCLUSIVE then -- Slurm would give the job all of its oversized node
        cpus = math.max(cpus, NODES[#NODES].cpus)
        job.shared, job.pn_min_cpus, job.min_cpus = slurm.NO_VAL16, cpus, cpus
        slurm.log_user("--exclusive gives this job %d processors, but no machine of its own.", cpus)
    end
    if given(job.pn_min_tmp_disk, slurm.NO_VAL) then
        job.pn_min_tmp_disk = 0
        slurm.log_user("--tmp reserves nothing here. All jobs share the /tmp of this machine.")
    end
    local mib = job.min_mem_per_node or (job.min_mem_per_cpu or 0) * cpus
    local why = foreign_option(job, nodes, tasks) or misfit(task_cpus, math.ceil(mib / tasks))
        or excess(cpus, task_cpus, mib)
    if why then
        return refuse(why)
    end
    local memory = mib > 0 and string.format(",memory:%d", mib) or ""
    job.licenses = string.format("cpus:%d", cpus) .. memory .. (job.licenses and "," .. job.licenses or "")
    return slurm.SUCCESS
end

function slurm_job_modify(change)
    if change.licenses or change.min_mem_per_node or change.min_mem_per_cpu
        or given(change.num_tasks, slurm.NO_VAL) or given(change.min_cpus, slurm.NO_VAL)
        or given(change.ntasks_per_node, slurm.NO_VAL16) or given(change.cpus_per_task, slurm.NO_VAL16)
        or given(change.pn_min_cpus, slurm.NO_VAL16) or given(change.min_nodes, slurm.NO_VAL)
        or change.shared == EXCLUSIVE then
        slurm.log_user("A job's processors, memory and licences cannot be changed. Cancel it and submit it again.")
        return slurm.ESLURM_ACCESS_DENIED -- Slurm 22.05 shows only this
    end
    return slurm.SUCCESS
end
