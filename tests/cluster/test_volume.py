"""A run directory that is a mount point, as the volume of a container is."""

import subprocess

import jobs
import nodes
import pytest

pytestmark = pytest.mark.cluster


def test_a_run_in_a_volume_is_saved_and_resumed(need, tmp_path):
    need(nodes.missing())
    place = jobs.copy(tmp_path)
    run = (
        "goco run experiments/train.toml --out 'my out' --resume --set checkpoint.every=5 --set placement.replication=1"
    )
    script = f"""
        . ./site.sh; mkdir volume 'my out'; mount --bind volume 'my out'
        {run} --set rounds=10; {run} --set rounds=20
    """
    subprocess.run(["unshare", "--mount", "bash", "-ec", script], cwd=place, check=True, timeout=120)
    assert jobs.check(place / "volume", n_ranks=1).run["result"]["resumed_from"]["rounds"] == [10]
    assert list((place / "volume").glob(".checkpoints/*/complete.json"))
    assert [path.name for path in place.glob("*my out*")] == ["my out"]
