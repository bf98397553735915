"""The rules of one rank's rounds: what it sends, for which neighbours it waits, and what it does when it is late.

Nothing here calls MPI or reads a clock. `goco_mpi.mpi` and `goco_mpi.simulate.timed` transfer the messages and pass the
times.

The tests check these guarantees on a simulated network:

- An agreed value of the exact sums, and a step of a loop, is the same on all living ranks, or the job ends with an
  error. `goco_mpi.protocol.quorum` has the rule.
- The step or round of a rank never decreases. Each piece counts once in a sum, and no gradient counts twice in a loop.
- Gossip mixes only whole vectors that a neighbour has sent, and never an older one after a newer one.
- A rank that runs again counts again: in a loop within seven steps, and in exact sums when it has fetched those that
  it missed. In gossip it takes three rounds, unless it first only receives.
- Checkpoints, requests to stop and the tolerance of gossip do not need an unresponsive rank, also if it is rank 0.

They assume this:

- Messages between two living ranks arrive in order, after any time. Only exact sums on two ranks need a bound on that
  time (`goco_mpi.exact_sums.rules.partner_watch`).
- MPI reports each failure to every rank, and never reports a living rank.
- Ranks send no wrong numbers.
"""
