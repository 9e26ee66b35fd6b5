"""The suites way: packages' own tests run away or move to and fro, and each result is compared with that at home."""
