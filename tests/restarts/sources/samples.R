set.seed(1)
parts <- sapply(1:30, function(n) {
  system2("./step", n)
  part <- tempfile()
  saveRDS(unlist(parallel::mclapply(list(rnorm(100), runif(100)), mean, mc.cores = 2)), part)
  part
})
write.csv(t(sapply(parts, readRDS, USE.NAMES = FALSE)), "means.csv")
