"""When runs and simulations write their checkpoints."""

from goco_mpi.config.schema import CheckpointConfig, RunConfig

DEFAULT_PERIOD_S = 300.0


def periods_of(config: RunConfig) -> CheckpointConfig:
    """Return when a run with a directory writes its checkpoints."""
    return CheckpointConfig(every_s=DEFAULT_PERIOD_S) if config.checkpoint == CheckpointConfig() else config.checkpoint
