"""Which mount of /mfs a jail gets."""

import pytest

from migrated.mfs import mount_point


@pytest.mark.parametrize(
    ("at_home", "on_host", "is_bound"),
    [
        ("/mfs", "/mfs", True),
        ("/net", "/net", True),
        ("/net", "/mfs", False),
        ("", "/mfs", False),
        ("/mfs", "/net", False),
    ],
)
def test_a_jail_has_cluster_files_only_where_home_has_them(monkeypatch, tmp_path, at_home, on_host, is_bound):
    monkeypatch.setattr(mount_point, "mounted_here", lambda _run_dir: on_host)
    assert mount_point.mounted_for(tmp_path, at_home) == (on_host if is_bound else None)
