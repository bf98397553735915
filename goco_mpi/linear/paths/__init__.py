"""Choose the strength of a penalty on held-out rows. `goco_mpi.linear.paths.search` is the algorithm.

The sums of a path are the rounds of a run, so that checkpoints, stops, replay and failures need no code of their own. A
held-out row has the weight 0, so that no rows are copied. Each piece finds its own part of a fold from a few sums. A
fold trains on a class that it lacks with a tiny weight, so that its intercept has an optimum.

A path never ends early, as the held-out loss can have several minima. The short search does, since it is a default and
must cost about as much as one fit.
"""
