"""Moves a variant of a test from `make test` to `make test-slow`."""

import pytest


def slow(*values: object, needs: tuple[str, ...] = ()):
    """The parameters of a variant whose feature another variant, or a slower tier, covers."""
    return pytest.param(*values, marks=[pytest.mark.slow, pytest.mark.needs(*needs)])
