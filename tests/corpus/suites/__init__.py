"""The suites way: packages' own tests run away or move to and fro, and each result is compared with that at home.

Three suites run at a time, each with another node as its home.  In both ways, every test file starts on another node.
Between two tests, at random, "away" sends a recalled process away again, and "to and fro" orders a move, which falls
into the next tests.  That way also moves a long test, about once a second.

The report has, for each suite and way, the tests that ran away at least until a recall, the time away, and the moves
and recalls.  A suite fails if a test's result is one that it never had at home, if no test ran away, or if the logs
have a fault.  Three kinds of test are listed by name, and count neither
as equal nor as a failure:

    unsteady at home  Its result varies at home.  A file with a difference runs there twice more.
    timed             It limits how long something takes, and a move has stopped it.  The catalogue names these.
    excused           The catalogue gives the reason why it may differ.

Outputs and logs stay in build/corpus/suites-SEED/.
"""
