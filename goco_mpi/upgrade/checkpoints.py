"""Find the portable part in a checkpoint of release 0.6.0 or earlier, which stored the objects of its solvers.

None of their classes is needed: an object is read as a dict of its attributes, with its name under ``class``.
"""

import json
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

type Table = dict[str, Any]
type Arrays = Mapping[str, NDArray[Any]]

_GRADIENT_COUNTS = ("gradients", "partial_gradients", "late_gradients", "shard_gradients")


def of_rank(text: str, arrays: Arrays) -> Table:
    """Return the portable part of a rank's file in the checkpoint of a run."""
    stored = _decoded(text, arrays)
    costs = _attributes(stored["counts"]) | _attributes(stored["exchange"]["counts"])
    costs |= dict(zip(_GRADIENT_COUNTS, stored["gradients"]["counts"], strict=False))
    found = {
        "round": stored["round"],
        "costs": costs,
        "set_up_bytes": stored.get("set_up_bytes", 0),
        "observers": stored["observers"],
        "attendance": stored.get("attendance", (stored["round"],)),
        "tally": stored.get("tally"),
    }
    if (state := stored.get("state")) is None:  # another rank has stored the solver
        return found
    found |= {"params": stored["params"], "result": state.get("average", stored["params"])}
    if state["class"] == "RoundState":
        return found | {"solver": _progress(state["solver"])}
    first_norm = (state.get("solver") or {}).get("_first_norm", state.get("first_norm", 0.0))
    return found | {"solver": {"params": stored["params"], "n_passes": 0, "first_norm": first_norm}}


def of_fit(text: str, arrays: Arrays) -> Table:
    """Return the portable part of the checkpoint of a fit."""
    states, history, wall_s = _decoded(text, arrays)
    targets = {
        target: _progress(state) if "class" in state else state | {"path": _scores(state.get("path"))}
        for target, state in states.items()
    }
    return {"targets": targets, "history": history, "wall_s": wall_s}


def _progress(state: Table) -> Table:
    """Return the table of `goco_mpi.linear.solvers.state.InterimResult.portable` for the state of a solver."""
    match state["class"]:
        case "ErrorState":
            return _progress(state["fit"])
        case "RefitState" if state["test"] is None:
            return _progress(state["fit"])
        case "RefitState":
            test = {name: state[name] for name in ("training_loss", "scored_params")}
            test |= {"scores": _attributes(state["test"]), "weights_are_counts": state["held_out"]["counts"]}
            return _progress(state["fit"]) | {"test": test, "path": _scores(state["chosen"])}
        case "PathState" | "SearchState":
            return _progress(state["solver"]) | {"path": _scores(state["scores"])}
    return {"params": _params(state), "n_passes": state.get("n_passes", 0), "first_norm": state.get("first_norm", 0.0)}


def _params(solver: Table) -> NDArray[np.float64]:
    """Return the best parameters of a solver. Most have stored them for centred columns, without the unused ones."""
    match solver:
        case {"first_params": params} | {"class": "PlainLbfgsState", "search": {"point": params}}:
            return np.asarray(params)
        case {"columns": columns, "search": {"point": point}, "n_outputs": n_outputs}:
            return _of_point(columns, point, n_outputs)
        case {"_statistics": {"columns": columns}, "search": {"point": point}, "_n_outputs": n_outputs}:
            return _of_point(columns, point, n_outputs)
        case {"working": working, "point": point} | {"_working": working, "_point": point, "_value": float()}:
            columns = working["every"] | {"used": working["every"]["used"][working["places"]]}
            return _of_point(columns, point, working["n_outputs"])
    if solver["_start"] is not None:
        return np.asarray(solver["_start"])
    return np.zeros(solver["_statistics"]["columns"]["n_all"] * solver["_n_outputs"])


def _of_point(columns: Table, point: NDArray[np.float64], n_outputs: int) -> NDArray[np.float64]:
    table = np.zeros((columns["n_all"], n_outputs))
    table[columns["used"]] = point.reshape(-1, n_outputs)
    if columns["has_intercept"]:
        offset = 0.0 if columns["shift"] is None else columns["shift"] @ table
        table[-1] += columns["target_shift"] - offset
    return table.ravel()


def _scores(scores: Table | None) -> Table | None:
    if scores is None:
        return None
    fits = [_attributes(fit) for fit in scores["fits"]]
    return _attributes(scores) | {"fits": fits, "is_by_strength": scores["class"] == "SearchScores"}


def _attributes(stored: Table) -> Table:
    return {name: value for name, value in stored.items() if name != "class"}


def _decoded(text: str, arrays: Arrays) -> Any:
    objects: dict[int, Table] = {}

    def value(node: Any) -> Any:
        match node:
            case {"array": name}:
                return arrays[name]
            case {"scalar": name}:
                return arrays[name][()]
            case {"dict": items}:
                return {value(key): value(item) for key, item in items}
            case {"tuple": items}:
                return tuple(map(value, items))
            case {"list": items} | {"deque": items}:
                return list(map(value, items))
            case {"object": number, "class": name, "attributes": items}:
                found = objects[number] = {"class": name.partition(":")[2]}
                found.update((key, value(item)) for key, item in items)
                return found
            case {"reference": number}:
                return objects[number]
            case {"not_saved": _}:
                return None
        return node

    return value(json.loads(text))
