@everywhere function spin(seed)
    for _ in 1:25_000_000
        seed = (seed * 48271 + 1) % 2147483647
    end
    seed
end
println(pmap(spin, 1:parse(Int, ENV["TASKS"])))
