"""The speed of each host and its share of the rows, as ``deal`` in the result of a run."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from goco_mpi.config.layout import Layout, SumLayout, lay_out
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import ranks_text
from goco_mpi.pieces.piece_holders import Deal, PieceHolders

if TYPE_CHECKING:
    from goco_mpi.record.run_directory import RunRecord

SHARE_TITLES = ["speed", "share of the rows"]


def deal_rows(holders: PieceHolders, hosts: Sequence[str]) -> list[dict[str, Any]] | None:
    """Return the entry of each rank; None if the nodes were not timed."""
    if not holders.slowness:
        return None
    return [
        {
            "host": host,
            "slowness": round(holders.slowness[rank], 2) if rank in holders.slowness else None,
            "pieces": len(holders.own(rank)),
            "quota": holders.deal.n_held[rank] if holders.deal else None,
        }
        for rank, host in enumerate(hosts)
    ]


def recorded_layout(run: RunRecord, config: RunConfig, n_ranks: int) -> Layout:
    """Return the layout of the last job of a run, to which its events refer; on fewer ranks, one without a deal."""
    layout, rows = lay_out(config, n_ranks), run.run["result"].get("deal")
    if not rows or len(rows) != n_ranks or rows[0]["quota"] is None:
        return layout
    deal = Deal(tuple(row["pieces"] for row in rows), tuple(row["quota"] for row in rows))
    return cast("SumLayout", layout).with_holders(replace(layout.piece_holders, deal=deal))


def hosts_table(result: Mapping[str, Any]) -> tuple[list[str], list[list[str]]]:
    """Return the titles and rows of a table of the hosts. Ranks of one host have a row for each of their speeds."""
    rows, alike = result.get("deal", ()), defaultdict(list)
    for rank, row in enumerate(rows):
        alike[row["host"], row["slowness"]].append(rank)
    n_pieces, cells = sum(row["pieces"] for row in rows), []
    for (host, slowness), ranks in alike.items():
        share = sum(rows[rank]["pieces"] for rank in ranks) / n_pieces
        cells.append([host, ranks_text(ranks), *share_cells(slowness, share)])
    return ["host", "ranks", *SHARE_TITLES], cells


def share_cells(slowness: float | None, share: float) -> list[str]:
    """Return a speed relative to the fastest rank, and a share.

    Examples
    --------
    >>> share_cells(3.0, 0.125), share_cells(None, 0.0)
    (['0.33', '12.5 %'], ['not timed', '0 %'])
    """
    return ["not timed" if slowness is None else f"{1.0 / slowness:.2f}", f"{100 * share:.3g} %"]
