work <- function(number) {
    total <- 0
    for (i in 1:2000000) total <- (total + i * number) %% 1000003
    total
}
print(unlist(parallel::mclapply(1:12, work, mc.cores = 3)))
