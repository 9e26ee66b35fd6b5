"""One module per target, with two names.

`SEEDS` is a list of valid inputs. `run(data)` feeds one input to the parser, in this process and without touching a
file or the network. It returns whether the parser accepted the input, and raises only if the parser broke its contract.
"""
