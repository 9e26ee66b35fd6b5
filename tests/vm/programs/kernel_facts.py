"""Prints, as JSON, what the kernel really offers.  Its version number does not say that."""

import ctypes
import json
import os

from migrated.linux.kernel_features import Feature, has

AT_RSEQ_FEATURE_SIZE = 27

libc = ctypes.CDLL(None)
facts = {
    "kernel": os.uname().release,
    "C library": os.confstr("CS_GNU_LIBC_VERSION"),
    "rseq bytes offered": libc.getauxval(AT_RSEQ_FEATURE_SIZE),
    "rseq bytes used": ctypes.c_uint.in_dll(libc, "__rseq_size").value,
}
print(json.dumps(facts | {feature.value: has(feature) for feature in Feature}))
