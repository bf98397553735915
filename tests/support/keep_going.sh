#!/bin/sh
# Run pytest under mpiexec. A failed test aborts the job, so start again after that test until none is left.
failures=$(mktemp)
trap 'rm -f "$failures"' EXIT
known=0
code=0
until "$@" --goco-failures="$failures"; do
    code=1
    found=$(wc -l <"$failures")
    [ "$found" -gt "$known" ] || break
    known=$found
done
uniq "$failures" | sed 's/^/FAILED /'
exit $code
