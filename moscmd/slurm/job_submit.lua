-- Gives each job the licences for its processors and memory, and refuses one whose tasks fit no single node.
-- mosctl puts RESERVATION and NODES before this text.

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

function slurm_job_submit(job)
    if slurm.reservations[RESERVATION] == nil then
        return refuse("Slurm does not know the cluster's size yet. Try again in a few seconds, "
            .. "or have root run 'mosctl slurm-update'.")
    end
    local tasks = given(job.num_tasks, slurm.NO_VAL) or given(job.ntasks_per_node, slurm.NO_VAL16) or 1
    local task_cpus = given(job.cpus_per_task, slurm.NO_VAL16) or 1
    local cpus = math.max(tasks * task_cpus, given(job.pn_min_cpus, slurm.NO_VAL16) or 1)
    local mib = job.min_mem_per_node or (job.min_mem_per_cpu or 0) * cpus
    local why = misfit(task_cpus, math.ceil(mib / tasks))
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
        or given(change.pn_min_cpus, slurm.NO_VAL16) then
        slurm.log_user("A job's processors, memory and licences cannot be changed. Cancel it and submit it again.")
        return slurm.ESLURM_ACCESS_DENIED -- Slurm 22.05 shows only this
    end
    return slurm.SUCCESS
end
