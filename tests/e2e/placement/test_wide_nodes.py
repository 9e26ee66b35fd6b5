"""A build on emulated nodes of many processors."""

import pytest

from bench import wide
from omprotocol.processor_count import EMULATED_VARIABLE
from tests.support.clusters import own_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
CPUS = 8


@pytest.mark.slow
def test_two_placers_fill_the_hosts_of_a_wide_home(run_label: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(EMULATED_VARIABLE, str(CPUS))
    with own_cluster(3, f"{run_label}-wide", real_time=True) as cluster:
        result = wide.build(cluster, files=64, seconds=2.0)
        assert "Traceback" not in cluster.logs()
    assert result.is_right
    assert len(result.helpers_ms["placer"]) == 2
    assert all(ended >= CPUS // 2 for ended in result.ended_on)
