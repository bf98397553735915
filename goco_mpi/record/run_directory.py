"""Write and read run directories.

A run directory is written atomically and contains these files:

- ``run.json``: schema version, config, environment, result, data (`goco_mpi.record.data_identity`), and the other files
- ``history.csv``: loss and cost of every recorded round; columns ``HISTORY``
- ``ranks.csv``: counters of every rank
- ``params.npy``: final parameters of every rank, shape (n_ranks, n_params); one row if all are equal
- ``events.npz``: the steps of every rank, from which `goco replay` recomputes the run (`goco_mpi.record.events`)
- ``timeline.npz``: the times of these steps, with ``record.timeline``
- ``preparation.npz``: labels and scaling of the samples, which a prediction needs, for built-in models
- ``state.npz``: the named arrays of a model of the user, such as the ``state_dict`` of a module
- ``first_params.npy``: first parameters of all ranks, if they are not zero
- ``start``: the checkpoint from which the run was resumed (``--resume``); the events begin there
"""

import csv
import hashlib
import json
import math
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.own_model_keys import has_own_model
from goco_mpi.config.schema import RunConfig, replace, to_dict
from goco_mpi.errors import InputError, RunError
from goco_mpi.linear.objectives import score_name
from goco_mpi.record import command, data_identity
from goco_mpi.record.endings import unfinished_text
from goco_mpi.record.history_columns import FURTHER_COLUMNS, RANK_SCORES
from goco_mpi.record.outcome import STACKED_BYTES, Outcome, TableRows, stores_one_row
from goco_mpi.record.result_table import absent_ranks, result_table, suboptimality
from goco_mpi.record.run_listing import FIRST_PARAMS as FIRST_PARAMS
from goco_mpi.record.run_listing import MODEL_STATE as MODEL_STATE
from goco_mpi.record.run_listing import PREPARATION as PREPARATION
from goco_mpi.record.run_listing import RUN
from goco_mpi.record.run_listing import START as START
from goco_mpi.record.software import software
from goco_mpi.record.verdict import Verdict, verdict_of

SCHEMA_VERSION = 4
"""Version of ``run.json``. Raise it when a key is removed or changes its meaning; a new key needs no new version."""

EQUAL_ROWS = ("lbfgs", "goco_exact")
"""The methods for which all rows of ``params.npy`` are equal."""

HISTORY = (
    "round",
    "wall_s",
    "loss",
    "suboptimality",
    "consensus_distance",
    "test_score",
    "bytes_sent",
    "shard_gradients",
)
"""Columns of ``history.csv``. The last two are cumulative costs per rank: the mean over all ranks."""


class DamagedRunError(InputError):
    """The files of a run directory are damaged. Its checkpoints may be intact."""


@dataclass(frozen=True, eq=False)
class RunRecord:
    """The content of a run directory.

    Attributes
    ----------
    path : Path
    run : dict
        Content of ``run.json``.
    history : dict of str to ndarray
        Columns of ``history.csv``; NaN for an empty cell.
    ranks : list of dict
        Rows of ``ranks.csv`` without failed ranks; numbers as float.
    """

    path: Path
    run: dict[str, Any]
    history: dict[str, NDArray[np.float64]]
    ranks: list[dict[str, Any]]

    def history_rows(self) -> list[dict[str, Any]]:
        """Return the history as in `Outcome`: in rows, without ``suboptimality``, and with None for an empty cell."""
        columns = {name: column.tolist() for name, column in self.history.items() if name != "suboptimality"}
        columns["round"] = [int(round_) for round_ in columns["round"]]
        rows = (zip(columns, row, strict=True) for row in zip(*columns.values(), strict=True))
        return [{name: None if math.isnan(value) else value for name, value in row} for row in rows]

    @property
    def rank_error_text(self) -> str:
        """A sentence about the last ``rank_loss``; empty if the history has none."""
        if "rank_loss" not in self.history:
            return ""
        loss, result = float(self.history["rank_loss"][-1]), self.run["result"]
        error = suboptimality(loss, result.get("loss_reference", result["loss_start"]), result["loss_optimum"])
        left = "" if error is None else f", with {100 * error:.3g} % of the initial error left"
        return f"The median rank of {self.name} alone has the loss {loss:.6g}{left}."

    @property
    def rank_score_text(self) -> str:
        """A sentence about the last scores of single ranks; empty if the history has none."""
        if RANK_SCORES[0] not in self.history or self.run["result"].get("test_score") is None:
            return ""
        mean, lowest, highest = (self.score_number(float(self.history[name][-1])) for name in RANK_SCORES)
        return f"The single ranks of {self.name} have a mean {self._score_name} of {mean}, from {lowest} to {highest}."

    @property
    def in_effect_text(self) -> str:
        """A line with the settings in effect; empty if the run has recorded none."""
        settings = [f"{name} = {value}" for name, value in self.run["result"].get("in_effect", {}).items()]
        return f"in effect: {', '.join(settings)}" if settings else ""

    @property
    def name(self) -> str:
        """Name of the directory, with spaces for underscores."""
        return self.path.resolve().name.replace("_", " ")

    @property
    def experiment(self) -> dict[str, Any]:
        """The keys of the experiment, with dots. Those that its release did not know have their defaults."""
        from goco_mpi.config.reading import recorded_keys  # most ranks of a run read no experiment file

        return recorded_keys({**to_dict(RunConfig()), "method": {}}) | recorded_keys(self.run["config"])

    @property
    def has_own_model(self) -> bool:
        """Whether ``model.kind`` names a function of the user."""
        return has_own_model(self.run["config"])

    @property
    def score_name(self) -> str:
        """The name of the test score, such as ``accuracy``; empty if the run has none."""
        return "" if self.run["result"].get("test_score") is None else self._score_name

    @property
    def score_text(self) -> str | None:
        """The test score with its name, such as ``accuracy 87.5 %``."""
        number = self._score_number("test_score")
        return number and f"{self._score_name} {number}"

    @property
    def baseline_text(self) -> str | None:
        """The test score of the best constant, without its name."""
        return self._score_number("test_baseline")

    @property
    def _score_name(self) -> str:
        if name := self.run["result"].get("score_name"):
            return str(name)
        return "score" if self.has_own_model else score_name(self.run["config"]["model"]["kind"])

    def _score_number(self, key: str) -> str | None:
        score = self.run["result"].get(key)
        return None if score is None else self.score_number(score)

    def score_number(self, score: float) -> str:
        """Return a score of this run's kind as text, without its name."""
        if self._score_name == "accuracy":
            return f"{100 * score:.1f} %"
        if self.has_own_model:
            return f"{score:.4g}"
        return f"{score:.3f}" if abs(score) < 1e6 else f"{score:.3g}"

    @property
    def verdict(self) -> Verdict:
        """Whether the run has succeeded, by the rules of this release."""
        from goco_mpi.config.readable_config import readable_config  # most ranks of a run read no experiment file

        return verdict_of(readable_config(self.run["config"]), self.run["result"])

    @property
    def bias(self) -> str:
        """The warning of a run in which some shards have counted too little; empty for other runs."""
        return str(self.run["result"].get("warning", "")) if self.run["result"].get("biased") else ""

    @property
    def unfinished(self) -> str:
        """The warning of a run that was stopped before its end; empty for other runs."""
        stopped_by, round_ = self.run["result"].get("stopped_by", "rounds"), int(self.history["round"][-1])
        return unfinished_text(self.path, stopped_by, round_, bool(self.run["environment"].get("simulated")))


def check_output(out: Path, force: bool) -> None:
    """Check before a run that its run directory can be written and that nothing else is overwritten.

    Raises
    ------
    InputError
        If ``out`` exists and ``force`` is False, if it is of another kind, or if it cannot be written.
    """
    RUN.check_before_work(out, force)


def is_run(path: Path) -> bool:
    """Return whether a directory has a ``run.json`` that goco has written."""
    try:
        return RUN.marker in RUN.own(path)
    except OSError:
        return False


def write_run(
    out: Path,
    config: RunConfig,
    environment: dict[str, Any],
    outcome: Outcome,
    force: bool,
    check: Callable[[], None] = lambda: None,
) -> dict[str, Any]:
    """Write a run directory. The files of an earlier run are replaced when the new ones are complete; all others stay.

    Parameters
    ----------
    out : Path
    config : RunConfig
    environment : dict
        Hosts, ranks, MPI library and so on. Versions of the software are added.
    outcome : Outcome
    force : bool
        Whether an earlier run directory may be replaced.
    check : callable
        Called right before that. If it raises an error, nothing is replaced.

    Returns
    -------
    dict
        The table ``result`` of ``run.json``.

    Raises
    ------
    InputError
        If the directory exists and ``force`` is False.
    RunError
        If it cannot be written. An earlier run directory then stays unchanged.
    """
    RUN.check(out, force)
    reference = outcome.reference_loss
    history = [
        {**row, "suboptimality": suboptimality(row["loss"], reference, outcome.loss_optimum)} for row in outcome.history
    ]
    resumed, result = outcome.resumed_from, result_table(config, outcome)
    result["events_sha256"] = None if outcome.events is None else events_checksum(outcome.events)
    if not outcome.is_provisional:  # job scripts judge a run by these entries
        result |= verdict_of(config, result)._asdict()
    if outcome.model is not None:  # it may differ from a guess
        config = replace(config, model=replace(config.model, kind=outcome.model.kind))
    document = {
        "schema_version": SCHEMA_VERSION,
        "config": to_dict(config),
        "environment": {**software(), **environment},
        "result": result,
        **data_identity.entry(outcome.data),
    }
    try:
        with RUN.writing(out) as directory:
            _write_csv(directory / "history.csv", _columns(history[-1]), history)
            ranks = _with_failed_ranks(outcome)
            _write_csv(directory / "ranks.csv", tuple(ranks[0]), ranks)
            np.save(directory / "params.npy", outcome.stacked_params[: 1 if stores_one_row(config) else None])
            for name, tables in (("events", outcome.events), ("timeline", outcome.timeline)):
                if tables is not None:
                    arrays: dict[str, Any] = {f"rank{rank}": table for rank, table in enumerate(tables)}
                    np.savez_compressed(directory / f"{name}.npz", **arrays)
            if outcome.preparation is not None:
                np.savez(directory / PREPARATION, **outcome.preparation.stored())
            if outcome.model_state is not None:
                _write_arrays(directory / MODEL_STATE, outcome.model_state)
            if outcome.first_params is not None:
                np.save(directory / FIRST_PARAMS, outcome.first_params)
            if resumed is not None:
                (directory / START).mkdir()
                for file in resumed.files():
                    shutil.copyfile(file, directory / START / file.name)
            files = sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())
            (directory / "run.json").write_text(json.dumps(document | {"files": files}, indent=2) + "\n")
            check()
    except OSError as error:
        raise RunError(
            f"The run directory {str(out)!r} cannot be written: {error.strerror or error}. Choose another --out."
        ) from None
    return result


def log_loss_text(result: Mapping[str, Any], name: str = "log loss ") -> str:
    """Return the test log loss of a classifier beside that of a constant, after a name; empty if it is not recorded."""
    if (losses := result.get("test_log_loss")) is None:
        return ""
    return f"{name}{losses['model']:.4g} on the test data (baseline of a constant: {losses['baseline']:.4g})"


def _with_failed_ranks(outcome: Outcome) -> TableRows:
    """Return the rows of ``ranks.csv``. If ranks failed, the column ``failed`` says when that was noticed."""
    if not outcome.failures:
        return outcome.ranks
    rows = [{**row, "failed": ""} for row in outcome.ranks]
    empty = dict.fromkeys(rows[0], "")
    rows += [
        {**empty, "rank": failure.rank, "failed": "at the end" if failure.round is None else failure.round}
        for failure in outcome.failures
    ]
    return sorted(rows, key=lambda row: int(row["rank"]))


def _columns(row: Mapping[str, Any]) -> tuple[str, ...]:
    return (*HISTORY, *(name for name in FURTHER_COLUMNS if name in row))


def _write_arrays(path: Path, arrays: Mapping[str, NDArray[Any]]) -> None:
    """Do as `numpy.savez`, which takes some names for its own arguments."""
    import zipfile

    with zipfile.ZipFile(path, "w") as archive:
        for name, array in arrays.items():
            with archive.open(f"{name}.npy", "w", force_zip64=True) as file:
                np.save(file, array, allow_pickle=False)


def _write_csv(path: Path, columns: Sequence[str], rows: TableRows) -> None:
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, columns, extrasaction="ignore")
        writer.writeheader()
        writer.writerows(rows)


def read_run(path: Path) -> RunRecord:
    """Read a run directory.

    Raises
    ------
    InputError
        If it is not a run directory, is damaged, or has another schema version.
    """
    try:
        run = json.loads((path / "run.json").read_text())
        version = run.get("schema_version") if isinstance(run, dict) else None
        if version != SCHEMA_VERSION:
            raise InputError(
                f"The run directory {str(path)!r} has schema version {version}, but this version of goco reads "
                f"{SCHEMA_VERSION}. Read it with the version of goco that wrote it, or run the experiment again."
            )
        for table in ("config", "environment", "result"):
            if not isinstance(run.get(table), dict):
                raise ValueError(f"run.json has no table {table}")
        with (path / "history.csv").open(newline="") as file:
            rows = list(csv.DictReader(file))
        if not rows or not set(HISTORY) <= set(rows[0]) or any(None in row.values() for row in rows):
            raise ValueError("history.csv is incomplete")
        history = {name: np.array([float(row[name] or "nan") for row in rows]) for name in _columns(rows[0])}
        with (path / "ranks.csv").open(newline="") as file:
            ranks = [
                {key: _number(value) for key, value in row.items()}
                for row in csv.DictReader(file)
                if not row.get("failed")
            ]
    except OSError as error:
        raise InputError(f"{str(path)!r} is not a run directory: {error.filename}: {error.strerror}.") from None
    except (ValueError, TypeError) as error:
        raise DamagedRunError(f"{str(path)!r} is damaged: {error}.") from None
    run["environment"] = command.without_arguments_of_programs(run["environment"])
    return RunRecord(path, run, history, ranks)


def read_outcome(run: RunRecord) -> Outcome:
    """Return the outcome of a recorded run, without its events, timeline and failed ranks.

    Raises
    ------
    InputError
        If the parameters are missing or damaged.
    """
    result = run.run["result"]
    stacked_params, left_out = read_params(run.path), result.get("left_out", ())
    if left_out and (len(stacked_params) != len(run.ranks) or all(row["rank"] in left_out for row in run.ranks)):
        raise InputError(f"{str(run.path)!r} is damaged: its ranks, their parameters and left_out do not fit together.")
    return Outcome(
        history=run.history_rows(),
        ranks=run.ranks,
        stacked_params=stacked_params,
        step_size=result["step_size"],
        wall_s=result["wall_s"],
        loss_optimum=result["loss_optimum"],
        stopped_by=result["stopped_by"],
        warning=result.get("warning"),
        converged=result.get("converged"),
        lost=result.get("lost"),
        loss_start=result["loss_start"],
        test_baseline=result.get("test_baseline"),
        refit=result.get("refit"),
        path=result.get("path"),
        left_out=left_out,
        is_biased=result.get("biased", False),
        loss_constant=result.get("loss_reference", math.inf),
        absent=absent_ranks(result),
        unscored=result.get("unscored_test_rows"),
        is_provisional=result.get("provisional", False),
        slow=result.get("slow_ranks"),
        deal=result.get("deal"),
    )


def read_params(path: Path) -> NDArray[np.float64]:
    """Read the parameters of every rank from a run directory, shape (n_ranks, n_params).

    The methods ``lbfgs`` and ``goco_exact`` store only one row, as all their ranks end with the same parameters.

    Raises
    ------
    InputError
        If they are missing or damaged.
    """

    def read(file: BinaryIO) -> NDArray[np.float64]:
        is_large = Path(file.name).stat().st_size > STACKED_BYTES
        return np.asarray(np.load(file.name, mmap_mode="c") if is_large else np.load(file, allow_pickle=False))

    return _load(path / "params.npy", read)


def read_result_params(path: Path) -> NDArray[np.float64]:
    """Read the result of a run: the mean of the parameters, without the ranks that its record leaves out.

    Raises
    ------
    InputError
        If they are missing or damaged.
    """
    stacked_params, file = read_params(path), path / "run.json"

    def read(stream: BinaryIO) -> tuple[object, object]:
        run = json.load(stream)
        return run["result"].get("left_out"), run["config"]["method"]["kind"]

    left_out, kind = _load(file, read) if file.exists() else ((), None)
    if left_out:
        return read_outcome(read_run(path)).params
    return np.array(stacked_params[0]) if kind in EQUAL_ROWS else np.asarray(stacked_params.mean(axis=0))


def read_first_params(path: Path) -> NDArray[np.float64] | None:
    """Read the first parameters of all ranks from a run directory, shape (n_params,); None if they are zero.

    Raises
    ------
    InputError
        If they are damaged.
    """
    file = path / FIRST_PARAMS
    if not file.exists():
        return None
    params: NDArray[np.float64] = _load(file, lambda stream: np.load(stream, allow_pickle=False))
    return params


def read_model_state(path: Path) -> dict[str, NDArray[Any]]:
    """Read the named arrays that a model of the user has stored in a run directory.

    Raises
    ------
    InputError
        If they are missing or damaged.
    """
    if not (path / MODEL_STATE).exists():
        raise InputError(
            f"{str(path)!r} has no {MODEL_STATE}. Only a Classifier, a Regressor or a model with state(x) writes it."
        )

    def read(file: BinaryIO) -> dict[str, NDArray[Any]]:
        with np.load(file, allow_pickle=False) as arrays:
            return dict(arrays)

    return _load(path / MODEL_STATE, read)


def read_tables(path: Path, name: str) -> list[NDArray[Any]]:
    """Read the tables of all ranks from ``events.npz`` or ``timeline.npz`` of a run directory.

    Raises
    ------
    InputError
        If the run did not record them, or they are damaged.
    """
    file = path / f"{name}.npz"
    if not file.exists():
        need = " with record.timeline = true" if name == "timeline" else ""
        raise InputError(
            f"{str(path)!r} has no {name}. Run it again{need}. Simulations, and runs in which a rank failed, have none."
        )

    def read(file: BinaryIO) -> list[NDArray[Any]]:
        with np.load(file, allow_pickle=False) as tables:
            return [tables[f"rank{rank}"] for rank in range(len(tables.files))]

    return _load(file, read)


def _load[T](file: Path, read: Callable[[BinaryIO], T]) -> T:
    try:
        with file.open("rb") as stream:  # numpy leaves a damaged archive open
            return read(stream)
    except OSError as error:
        raise InputError(f"{str(file)!r} cannot be read: {error.strerror or error}.") from None
    except Exception as error:  # numpy raises many types of errors for a damaged archive
        raise InputError(f"{str(file)!r} is damaged: {error}.") from None


def events_checksum(tables: Sequence[NDArray[np.int32]]) -> str:
    """Return the SHA-256 checksum of the event tables of all ranks."""
    digest = hashlib.sha256()
    for table in tables:
        digest.update(repr(table.shape).encode())
        digest.update(np.ascontiguousarray(table, dtype="<i4").tobytes())
    return digest.hexdigest()


def _number(text: str) -> Any:
    try:
        return float(text)
    except ValueError:
        return text
