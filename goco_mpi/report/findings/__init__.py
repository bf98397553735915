"""Find out what limited a run. Each finding has a text with the numbers that support it, and suggestions.

There are two questions. Where did the *seconds* of a round go: waiting, computing, or messages and mixing? What did a
*round* achieve: did the error still fall, or was it limited by ranks that disagree (mixing), by shards that differ
(heterogeneity) or by noise? If the record does not answer a question, the finding says so.
"""

from goco_mpi.report.findings.convergence import progress
from goco_mpi.report.findings.facts import Finding, RunFacts
from goco_mpi.report.findings.time_use import seconds

__all__ = ["Finding", "RunFacts", "find"]


def find(facts: RunFacts) -> list[Finding]:
    """Return the findings about a run: first about its seconds, then about its rounds."""
    return [*seconds(facts), *progress(facts), *facts.engine.differences(facts)]
