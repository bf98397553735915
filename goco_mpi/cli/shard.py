"""The command ``goco shard``: convert data of any source to a shard store."""

import argparse
import sys
import time

from goco_mpi.mpi.process import launcher

KEYS = ("shards", "partition", "test_fraction", "dtype", "target")
"""Options that are keys of ``[data]``."""
PROGRESS_PERIOD_S = 10.0


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    launcher.limit_threads(launcher.inspect())
    import msgspec

    from goco_mpi.config.reading import data_keys, parse_config
    from goco_mpi.data.decisions import decided_for_store
    from goco_mpi.data.store_writer import STORE, make_store
    from goco_mpi.record.software import software

    data = {key: getattr(options, key) for key in KEYS if getattr(options, key) is not None}
    data |= data_keys(options.set, "shard")
    config = parse_config({"seed": options.seed, "data": {"source": options.source, **data}})
    STORE.check_before_work(options.out, options.force)
    start = last = time.monotonic()
    config = decided_for_store(config)

    def progress(what: str, row: int, n_rows: int) -> None:
        nonlocal last
        if not options.quiet and time.monotonic() - last > PROGRESS_PERIOD_S:
            last = time.monotonic()
            print(f"{what}: row {row} of {n_rows}", file=sys.stderr, flush=True)

    origin = {"data": msgspec.to_builtins(config.data), "seed": config.seed, "software": software()}
    made = make_store(config.data, config.seed, options.out, options.force, origin, progress)
    if not options.quiet:
        sizes = (
            f"{min(made.sizes)} to {max(made.sizes)} rows" if min(made.sizes) < max(made.sizes) else f"{made.sizes[0]}"
        )
        kind = f"{'CSR' if made.sparse else 'dense'} {made.dtype}"
        print(
            f"{made.n_samples} rows of {made.n_features} features ({kind}): {len(made.sizes)} shards of {sizes}, "
            f"{made.n_test} test rows; {sum(made.files.values()) / 2**20:.1f} MiB in {time.monotonic() - start:.1f} s"
        )
        print(f"shard store in {options.out}: use this directory as data.source")
    return 0
