"""Run the rounds of `goco_mpi.protocol` in simulated time, with an event queue instead of MPI and a real clock.

A model of the rules of waiting would have to be kept equal to them by hand. A rank's messages leave one after the other
(LogGP), or many neighbours would cost as little as few. A rank notices a message at once, which saves events.
"""

from goco_mpi.simulate.timed.network import Network, Pacing, TimedRun

__all__ = ["Network", "Pacing", "TimedRun"]
