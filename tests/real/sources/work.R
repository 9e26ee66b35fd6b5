# Regressions on resampled data.
set.seed(1)
x <- matrix(rnorm(2e5), ncol = 20)
y <- x %*% seq_len(20) + rnorm(nrow(x))
for (round in 1:12) {
  slopes <- replicate(20, {
    rows <- sample(nrow(x), replace = TRUE)
    coef(lm(y[rows] ~ x[rows, ]))[2]
  })
  cat(round, sprintf("%.12f", sd(slopes)), "\n")
}
