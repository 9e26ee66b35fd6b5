library(future)
plan(multisession)
spin <- compiler::cmpfun(function(x) { for (i in seq_len(1.6e6)) x <- (x * 48271 + 1) %% 2147483647; x })
print(unlist(value(lapply(seq_len(as.integer(Sys.getenv("TASKS"))), function(seed) future(spin(seed))))))
