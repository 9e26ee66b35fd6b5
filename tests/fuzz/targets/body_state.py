"""The state of a returning process, as its host sends it."""

import msgspec

from migrated.ptrace.process_state import BodyState, decode_state, encode_state
from tests.fuzz.inputs import examples

_STATES = examples(BodyState)
SEEDS = [*map(encode_state, _STATES), encode_state(msgspec.structs.replace(_STATES[0], cwd="/\udcff"))]


def run(data: bytes) -> bool:
    try:
        decode_state(data)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return False
    return True
