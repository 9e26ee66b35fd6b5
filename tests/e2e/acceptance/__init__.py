"""The manual, the default settings and whole suites, as a user meets them."""
