"""The method of an experiment that names none."""

from typing import Any

from goco_mpi.config.own_model_keys import has_own_model
from goco_mpi.core.methods import method_class

EXACT, GOSSIP = "lbfgs", "goco"
ONLY_GOSSIP = ("topology", "placement.kind", "stop.gradient_norm", "inject.message_loss")
"""Tables and keys that the first of these does not use."""


def default_method(tables: dict[str, Any]) -> tuple[str, str]:
    """Return the method of an experiment without ``method.kind``, and the reason.

    Examples
    --------
    >>> default_method({"rounds": 50})
    ('lbfgs', 'the loss is smooth')
    >>> default_method({"topology": {"kind": "ring"}})
    ('goco', 'the experiment has topology')
    >>> default_method({"placement": {"replication": 3}})
    ('lbfgs', 'the loss is smooth')
    >>> default_method({"method": {"learning_rate": 0.1}})
    ('goco', 'the experiment has method.learning_rate')
    """
    if has_own_model(tables):
        return GOSSIP, "the model is your own"
    for name in ("l1", "positive"):
        if isinstance(tables.get("model"), dict) and tables["model"].get(name):
            return EXACT, f"the experiment has model.{name}"
    if isinstance(tables.get("path"), dict) and tables["path"].get("penalty"):
        return EXACT, "the experiment has path.penalty"
    options = tables.get("method", {})
    known = method_class(EXACT).options.__struct_fields__
    found = [f"method.{name}" for name in options if name not in known]
    for key in ONLY_GOSSIP:
        table, _, name = key.partition(".")
        if table in tables and (not name or name in tables[table]):
            found.append(key)
    injected = tables.get("inject", {})
    if injected.get("kind") in ("bernoulli", "persistent"):
        found.append("inject.kind")
    return (GOSSIP, f"the experiment has {found[0]}") if found else (EXACT, "the loss is smooth")
