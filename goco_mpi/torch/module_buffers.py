"""Give all ranks the buffers of one rank, as `DistributedDataParallel` does before each forward pass."""

from collections.abc import Mapping

import torch

from goco_mpi.torch import tensor_bytes

STATISTICS = "running_mean", "running_var"
"""Names of the buffers of BatchNorm and InstanceNorm. Training does not read them, so they do not travel with steps."""


def take_buffers(module: torch.nn.Module, buffers: Mapping[str, torch.Tensor]) -> None:
    """Overwrite buffers. One outside of ``state_dict`` keeps its size: it is a cache that grows with the inputs."""
    owners = dict(module.named_modules()) if buffers else {}
    for path, new in buffers.items():
        prefix, _, name = path.rpartition(".")
        if (owner := owners.get(prefix)) is None or name not in owner._buffers:
            continue
        own = owner._buffers[name]
        if all(map(tensor_bytes.is_dense, (own, new))) and (own.shape, own.dtype) == (new.shape, new.dtype):
            tensor_bytes.overwrite(own, tensor_bytes.bytes_of(new))
        elif name not in owner._non_persistent_buffers_set:
            setattr(owner, name, new)


class ChangedBuffers:
    """Finds the buffers of ``state_dict`` that this rank has changed, such as a codebook or a counter."""

    def __init__(self, module: torch.nn.Module) -> None:
        self._owners = [(prefix, owner) for prefix, owner in module.named_modules() if owner._buffers]
        self._marks: dict[str, tuple[int, int]] = {}
        self.take(with_statistics=True)

    def take(self, with_statistics: bool) -> dict[str, torch.Tensor]:
        """Return the buffers that have changed since they were last returned."""
        changed = {}
        for prefix, owner in self._owners:
            for name, buffer in owner._buffers.items():
                is_left_out = not with_statistics and name in (*STATISTICS, "num_batches_tracked")
                if is_left_out or name in owner._non_persistent_buffers_set or not tensor_bytes.is_dense(buffer):
                    continue
                path = f"{prefix}.{name}"
                # The version misses changes through `data`, and the fingerprint those of a few entries.
                mark = 0 if buffer.is_inference() else buffer._version, tensor_bytes.fingerprint([buffer], 0)
                if self._marks.get(path) != mark:
                    self._marks[path], changed[path] = mark, buffer.detach()
        return changed
