"""A placed job whose home cannot carry out an acknowledged write, or is short of descriptors."""

import contextlib
import resource
import signal

import pytest

from tests.support.placer_rig import placer_rig, until

pytestmark = [pytest.mark.root, pytest.mark.fuse]
LARGEST_BYTES = 1 << 30


@pytest.mark.parametrize(("has_point", "for_compilers"), [(True, False), (False, False), (True, True)])
async def test_a_job_does_not_go_on_from_a_write_that_has_failed(*, has_point: bool, for_compilers: bool) -> None:
    async with contextlib.AsyncExitStack() as stack:
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (LARGEST_BYTES, usual[1]))  # for the file server, not for the job
        try:
            rig = await stack.enter_async_context(placer_rig(for_compilers=for_compilers))
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, usual)
        first = ":" if has_point else "echo passed on; read word"
        script = f"{first}; echo 1 >> out && echo 2 >> out && : > done"
        job = await rig.place(script, before=f"truncate -s {LARGEST_BYTES - 2} out")
        if not has_point:
            assert await job.line() == b"passed on\n"
        status, _ = await job.finish(b"\n")
        if (job.directory / "done").exists():  # it has started anew at home
            assert (status, (job.directory / "out").stat().st_size) == (0, LARGEST_BYTES + 2)
        else:
            assert status in (-signal.SIGKILL, 1)  # 1 if the credit had expired, so that the job got the error


async def test_a_job_stays_at_home_if_the_placer_is_short_of_descriptors() -> None:
    async with placer_rig() as rig:
        resource.prlimit(rig.placer.pid, resource.RLIMIT_NOFILE, (72, 72))
        job = await rig.place("echo ran")
        assert await job.finish() == (0, b"ran\n")
        await until(lambda: "nearly all of its 72 descriptors" in str(job.reports))
