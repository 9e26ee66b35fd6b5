"""A host need not have the profile of a guest, unless it enforces something."""

from pathlib import Path

from migrated.images.image import read_first
from migrated.images.messages import CoreEntry
from migrated.images.security_labels import forget_profiles
from tests.support.images import write_image


def test_only_a_profile_that_enforces_something_stays(tmp_path: Path) -> None:
    cores = {name: tmp_path / f"core-{pid}.img" for pid, name in enumerate((b"snap.code.code", b"vscode", b"man"), 7)}
    for name, path in cores.items():
        write_image(path, CoreEntry(thread_core={"creds": {"lsm_profile": name}}))
    forget_profiles(str(tmp_path), ["snap.code.code (complain)", "vscode (unconfined)", "man (enforce)"])
    assert [read_first(path).thread_core.creds.lsm_profile for path in cores.values()] == [b"", b"", b"man"]


def test_only_a_context_that_enforces_something_stays(tmp_path: Path) -> None:
    contexts = ["unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023", "system_u:system_r:httpd_t:s0"]
    cores = {context: tmp_path / f"core-{pid}.img" for pid, context in enumerate(contexts, 7)}
    for context, path in cores.items():
        write_image(path, CoreEntry(thread_core={"creds": {"lsm_profile": context.encode()}}))
    forget_profiles(str(tmp_path), contexts)
    assert [read_first(path).thread_core.creds.lsm_profile.decode() for path in cores.values()] == ["", contexts[1]]
