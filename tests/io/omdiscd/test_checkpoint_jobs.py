"""The node's list of the jobs of `mosrun --checkpoint`."""

from omdiscd.migration.checkpoint_jobs import JobList
from tests.support.paths import TESTS


def test_the_stored_list_of_an_earlier_boot_opens():
    listed = JobList(TESTS / "samples/checkpoints/state")
    (job,) = listed.read()
    assert (job.uid, job.path, job.every_s, job.standing()) == (1000, "/home/om/job.ckpt", 3600, "saved")
    assert listed.find(1000, "/home/om/job.ckpt") == job
