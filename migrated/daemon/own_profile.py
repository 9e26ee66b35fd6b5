"""Determines this node's profile: its CRIU version, its processor, and any problem that prevents migration."""

import os
import textwrap

from migrated.core.compatibility import PROBLEM_CHARACTERS, PROTOCOL, Profile
from migrated.core.processor import Processor
from migrated.criu.locate import find_criu
from migrated.linux import kernel_features
from migrated.linux.cpuid import this_processor
from omprotocol.errors import MosixError


def read_own_profile() -> tuple[Profile, list[str]]:
    """Return the profile and the full text of each problem, one line each.  Blocks while it runs `criu --version`."""
    if (machine := os.uname().machine) != "x86_64":
        problem = f"processes migrate on x86-64 only, and this machine is {machine}"
        return Profile(PROTOCOL, problem=problem), [problem]
    problems = kernel_features.problems()
    criu: tuple[int, ...] = ()
    processor = Processor("0")
    try:
        criu = find_criu().version
    except MosixError as error:
        problems.append(error.message)
    try:
        processor = this_processor()
    except OSError as error:
        problems.append(f"the processor cannot be identified, since no memory may be made executable: {error.strerror}")
    first = textwrap.shorten(problems[0], PROBLEM_CHARACTERS, placeholder=" ...") if problems else ""
    return Profile(PROTOCOL, criu, processor, first), problems
