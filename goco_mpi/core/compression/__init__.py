"""Compressed messages. A lost message only means that the receiver's copy is older.

Each worker has a *public copy* of its vector, and each neighbour keeps the same copy. Neighbours average these copies.
A message is made from the difference between the vector and its public copy (as in CHOCO-SGD). What one message leaves
out stays in the difference and is sent later, so that the error vanishes as the vectors converge. Messages contain
values instead of increments, as a lost increment would be missing for ever:

    random_k    k coordinates with their current values, drawn again for every message; the receiver draws the same ones
    top_k       a quarter of the k drawn in the same way; the others are those that differ most from the public copy
    quantize    one of ``SLICES`` parts of the vector, in turn, with its current values (its new *reference*);
                and for every coordinate the difference to its reference, rounded at random to a few bits

Without lost messages random_k and top_k are exactly CHOCO-SGD with these operators. After a loss, the lost coordinates
stay old until they are sent again. If more than ``max_age`` messages in a row are lost, only coordinates received since
then are used. With quantize, a part without its newest reference cannot be decoded, and is not used until the next
reference.

Acknowledged increments would need further messages and states. top_k draws some coordinates, or it would never repeat a
lost one that has stopped changing. ``SLICES`` is prime, so that a rank that mixes in every other round receives all
parts. The consensus step of the theory is tiny; `Compression.step` derives a larger one, which is not proven for top_k.

References
----------
Koloskova, Stich & Jaggi, "Decentralized stochastic optimization and gossip algorithms with compressed
communication", ICML 2019, arXiv 1902.00340; Alistarh, Grubic, Li, Tomioka & Vojnovic, "QSGD", NeurIPS 2017.
"""

from dataclasses import dataclass

from goco_mpi.core.compression.base import Codec, Copy
from goco_mpi.core.compression.quantize import BITS, QuantizingCodec
from goco_mpi.core.compression.sparse import SparseCodec

KINDS = ("quantize", "top_k", "random_k")
SAFETY = 0.8
"""Default consensus step, as a fraction of the largest stable one."""

__all__ = ["BITS", "KINDS", "Codec", "Compression", "Copy", "QuantizingCodec", "SparseCodec"]


@dataclass(frozen=True)
class Compression:
    """A compression of messages, for any number of parameters.

    Attributes
    ----------
    kind : str
        One of ``KINDS``.
    ratio : float
        top_k, random_k: fraction of the coordinates in a message, in (0, 1].
    bits : int
        quantize: bits of a coordinate, one of ``BITS``.
    seed : int
        For drawing coordinates and for random rounding.
    consensus_step : float or None
        gamma in (0, 1]; None: automatic, see `step`.
    """

    kind: str
    ratio: float = 0.1
    bits: int = 8
    seed: int = 0
    consensus_step: float | None = None

    def codec(self, n_params: int) -> Codec:
        """Return the encoder and decoder for vectors of that length."""
        if self.kind == "quantize":
            return QuantizingCodec(n_params, self.seed, self.bits)
        return SparseCodec(n_params, self.seed, self.ratio, largest=self.kind == "top_k")

    def step(self, n_params: int, norm: float) -> float:
        """Return the consensus step gamma: the given one, or one that is stable with this compression.

        Parameters
        ----------
        n_params : int
        norm : float
            ||I - W||, from `goco_mpi.core.mixing_matrix.laplacian_norm`.

        Returns
        -------
        float
            ``SAFETY`` 2 / (||I - W|| (1 + 2 lag)), at most 1; rounded to six digits, so that all processes get the
            same.

        Notes
        -----
        Take x+ = x - gamma g, g = L (x - e), L = I - W, e the error of the public copies. The disagreement x' L x / 2
        falls in a step by gamma/2 ((1 - gamma ||L||) ||g||^2 + ||L x||^2 - ||L e||^2) at least, where ||L x||^2 is at
        least (1 - theta) ||g||^2 - (1/theta - 1) ||L e||^2. Over all steps sum ||e||^2 <= (lag gamma)^2 sum ||g||^2;
        with theta = lag gamma ||L|| what it falls by is positive for gamma ||L|| (1 + 2 lag) < 2, for any
        contraction. The spectral gap does not enter, unlike in the step that the theory of CHOCO-SGD gives, of the
        order of delta times its square. Without compression this is the exact bound gamma ||L|| < 2.

        Examples
        --------
        >>> Compression("random_k", ratio=0.19).step(100, norm=1.0)
        0.0842105
        >>> Compression("quantize").step(100, norm=1.0)
        1.0
        """
        if self.consensus_step is not None:
            return self.consensus_step
        step = min(1.0, SAFETY * 2.0 / max(norm * (1.0 + 2.0 * self.codec(n_params).lag), 1e-300))
        return float(f"{step:.6g}")
