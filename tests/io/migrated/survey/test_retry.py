"""A move surveys a refused tree again, but not for long."""

import asyncio
import time

from migrated.survey import retry
from tests.io.migrated.survey.test_check import END_OF_CHILD, FORK, program


def test_costly_surveys_are_not_repeated_twenty_times(monkeypatch):
    surveys, survey = [], retry.survey

    def costly(pid, **options):
        until_s = time.thread_time() + 0.3
        surveys.append(survey(pid, **options))
        while time.thread_time() < until_s:
            pass
        return surveys[-1]

    monkeypatch.setattr(retry, "survey", costly)
    with program(f"end = os.open('/proc/self/fd/0', os.O_PATH)\n{FORK}", at_end=END_OF_CHILD) as root:
        assert asyncio.run(retry.survey_with_retries(root)).reasons
    assert len(surveys) == 3
