"""Healthy experiments get no notices."""

import pytest

from goco_mpi.config.notices import notices
from goco_mpi.config.reading import parse_config


@pytest.mark.parametrize(("partition", "n_notices"), [("iid", 0), ("in_order", 1), ("by_label", 1)])
def test_only_ordered_shards_get_the_notice_of_random_ranks(partition, n_notices):
    graph = {"kind": "edges", "edges": [[0, 1], [1, 2]]}
    config = parse_config({"data": {"source": "digits", "partition": partition}, "topology": graph})
    assert len(notices(config, 3)) == n_notices
