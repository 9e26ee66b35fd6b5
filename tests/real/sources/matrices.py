"""Solves and checks systems of equations.  The output does not depend on rounding in the last bit."""

import numpy

generator = numpy.random.default_rng(11)
total = 0.0
for turn in range(40):
    matrix = generator.standard_normal((700, 700)) + 40 * numpy.eye(700)
    wanted = generator.standard_normal(700)
    solved = numpy.linalg.solve(matrix, matrix @ wanted)
    assert numpy.allclose(solved, wanted)
    total += float(numpy.abs(numpy.linalg.eigvalsh(matrix @ matrix.T)).sum())
    print(turn, f"{total:.6e}", flush=True)
