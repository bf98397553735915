"""The keys that replace ``model.search``, and the experiment of a study, which has a single fit."""

from goco_mpi.config.schema import RunConfig, replace

PENALTIES = ("model.l2", "model.l1", "model.positive")
"""Keys that replace the search with any value, if ``--set`` or a sweep changes them."""


def without_needless_search(config: RunConfig) -> RunConfig:
    """Return an experiment whose ``model.search`` is false if it has another penalty."""
    model = config.model
    has_penalty = model.l2 is not None or model.l1 or model.positive or config.path.penalty
    return replace(config, model=replace(model, search=False)) if has_penalty else config


def with_one_fit(config: RunConfig) -> RunConfig:
    """Return an experiment without a refit and errors, as studies compare one objective."""
    return config.with_keys({"model.refit": False, "model.standard_errors": None})
