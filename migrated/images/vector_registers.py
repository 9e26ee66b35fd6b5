"""Finds data in registers that this processor lacks.  CRIU would drop it, and report success.

A placed job with such data is started anew at home in place of a recall, if its recovery point is valid.
"""

from pathlib import Path
from typing import Final

from migrated.core.processor import Processor
from migrated.images.image import images_of, read_first

_FIELDS: Final = {2: "ymmh_space", 5: "opmask_reg", 6: "zmm_upper", 7: "hi16_zmm"}
"""By XSAVE component."""


def has_data_beyond(images_dir: Path, processor: Processor) -> bool:
    """Whether a thread in the images has data in a register that `processor` lacks.  Raises ValueError, OSError."""
    lacked = _FIELDS.keys() - {number for number, _, _ in processor.xsave}
    for path in images_of(images_dir, "core-") if lacked else ():
        saved = read_first(path).thread_info.fpregs.xsave
        if any(any(getattr(saved, _FIELDS[number])) for number in lacked):
            return True
    return False
