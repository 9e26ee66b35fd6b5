"""The variables that `mosrun --mpi` and `mosrun --wide` set for MPI.

Open MPI ends a job whose parameters contradict each other, so one that would contradict the user's is left out.
`wide_tools/mpirun/mpirun` does the same for each mpirun that is started later through PATH.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from moscmd.command_texts import text_named, texts_of

BY_TCP: Final = {
    # Open MPI
    "OMPI_MCA_btl": "self,tcp",
    "OMPI_MCA_btl_tcp_if_include": "lo",
    "PMIX_MCA_gds": "hash",
    # MPICH
    "MPIR_CVAR_NOLOCAL": "1",
    "UCX_MEM_EVENTS": "no",  # or UCX rewrites the C library's code, which a host's hooks then do not recognise
    "UCX_TLS": "tcp,self",
}
"""Makes the ranks of one machine talk by TCP.  With shared memory, their default, they cannot move separately."""
_WINDOWS_BY_TCP: Final = {"OMPI_MCA_osc": "^ucx"}
"""Debian also excludes pt2pt, by which Open MPI 4 provides windows over TCP."""
OVERSUBSCRIBE: Final = {
    "OMPI_MCA_rmaps_base_oversubscribe": "01",  # Open MPI 4
    "PRTE_MCA_rmaps_default_mapping_policy": ":OverSubscribe",  # Open MPI 5
}
"""Open MPI would refuse the result of `nproc`.  By their spelling the wrapper tells these values from a user's."""


def tcp_variables(command: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """The variables to set for `mosrun --mpi`."""
    variables = BY_TCP | _WINDOWS_BY_TCP
    if _is_set("btl_tcp_if_exclude", command, environment):
        del variables["OMPI_MCA_btl_tcp_if_include"]
    return {name: value for name, value in variables.items() if name not in environment}


def oversubscribing_variables(command: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """The variables to set for `mosrun --wide`.  They also reach an mpirun for which no wrapper is run."""
    if _is_set("no_?oversubscribe", command, environment):
        return {}
    return {name: value for name, value in OVERSUBSCRIBE.items() if name not in environment}


def _is_set(pattern: str, command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Whether the command, a file that it names, a variable or a parameter file has it outside a comment."""
    files = f"{environment.get('HOME', '')}/.openmpi/mca-params.conf", "/etc/openmpi/openmpi-mca-params.conf"
    variables = (f"{name}={value}" for name, value in environment.items() if "_MCA_" in name)
    texts = *texts_of(command), *map(text_named, files), *variables
    return any(re.search(rf"^[^#\n]*{pattern}", text, re.IGNORECASE | re.MULTILINE) for text in texts)
